//! Reads a file's extents and, for small files, its data; holds the objects that they refer to.

use crate::nameserver::Caller;
use crate::nameserver::coherence::Coherence;
use crate::nameserver::coherence::promises::Promised;
use crate::nameserver::locks::leases::Leases;
use crate::nameserver::locks::request::LeaseRequest;
use crate::nameserver::namespace::access::Access;
use crate::nameserver::replies::{REREADS, busy};
use crate::nameserver::resolve::{self, Content, Context};
use crate::nameserver::state::State;
use crate::nameserver::state::recall_pause::RecallPause;
use crate::storage::metadata::Read;
use dfs_core::attr::Attr;
use dfs_core::extent::{ObjectName, Source};
use dfs_core::grant::Grant;
use dfs_core::limits::{CONTENTS_MAX, INLINE_MAX, REPLY_DATA_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, Ino, Result};
use std::sync::Arc;

/// The parameters of a content request.
#[derive(Clone, Copy, Debug)]
pub struct ContentRequest {
    /// The version that the client has fully cached; 0 if none.
    pub have_ver: u64,
    /// Send the bytes of a file up to this size.
    pub data_max: u64,
    /// Return the extents in this range.
    pub range: Range,
    /// Permission was checked when the handle was opened.
    pub opened: bool,
}

/// The content of one version.
#[derive(Clone, Debug)]
pub struct Found {
    /// Attributes of that version.
    pub attr: Attr,
    /// The extents; `None` if the client already has them, or may only write the file.
    pub content: Option<Content>,
    /// The whole file, if requested, small enough, and not already inline in the extents.
    pub data: Option<Vec<u8>>,
    /// The callback promises that were granted.
    pub promised: Promised,
}

/// Protects objects from garbage collection until it is dropped.
pub struct HeldObjects {
    state: Arc<State>,
    reader: u64,
}

impl Drop for HeldObjects {
    fn drop(&mut self) {
        self.state.lock().uploads.release(self.reader);
    }
}

/// Reads the extents and data of files.
pub struct FileReader {
    state: Arc<State>,
    coherence: Arc<Coherence>,
    access: Arc<Access>,
    leases: Arc<Leases>,
}

impl FileReader {
    constructor!(state: State, coherence: Coherence, access: Access, leases: Leases);

    /// Holds the objects of a version that is about to be read, even if the version is replaced.
    /// Objects that were already collected are not restored.
    pub fn hold_objects(&self, objects: Vec<ObjectName>) -> HeldObjects {
        let mut machines = self.state.lock();
        let reader = machines.number();
        machines.uploads.hold(reader, objects);
        HeldObjects { state: self.state.clone(), reader }
    }

    /// Reads extents and, if they are small, bytes of exactly one version (PROTOCOL 0.1 G4).
    pub async fn content(
        &self,
        caller: &Caller,
        ino: Ino,
        wanted: ContentRequest,
    ) -> Result<Found> {
        self.state.may_read(caller)?;
        if !wanted.opened {
            self.leases.publish(caller, ino).await;
        }
        self.found(caller, ino, wanted).await
    }

    async fn found(&self, caller: &Caller, ino: Ino, wanted: ContentRequest) -> Result<Found> {
        self.access.check_scope_undelegated(caller, ino).await?;
        for _ in 0..REREADS {
            let promised = self.coherence.promise_attr(caller, ino);
            if promised.delegated.is_some() {
                self.coherence.end_delegations(&[ino]).await?;
                continue;
            }
            let (cx, store) = (self.state.context(caller), &*self.state.store);
            let Some(content) = consistent(&cx, store, ino, wanted)? else { continue };
            let attr = content.attr.clone();
            if wanted.have_ver != 0 && wanted.have_ver == attr.content_ver
                || wanted.opened && !resolve::may_have_data(&cx, store, &attr)?
            {
                return Ok(Found { attr, content: None, data: None, promised });
            }
            // Larger data is not relayed from file stores: the client reads it there.
            let limit = if self.state.objects.is_shared() { INLINE_MAX } else { u64::MAX };
            let is_asked = attr.size <= wanted.data_max.min(limit) && wanted.range == Range::ALL;
            if !is_asked || content.more || !names_objects(&content) {
                return Ok(Found { attr, content: Some(content), data: None, promised });
            }
            let all = Range::new(0, attr.size);
            let data = match self.state.objects.read_extents(&content.extents, all).await {
                Err(error) if error.code == Code::NotFound => {
                    if resolve::attr(&*self.state.store, ino)?.content_ver != attr.content_ver {
                        // The version was replaced and its objects collected while they were read.
                        continue;
                    }
                    // The objects are lost. The client's own read will report which.
                    None
                }
                bytes => Some(bytes?),
            };
            return Ok(Found { attr, content: Some(content), data, promised });
        }
        Err(busy("file"))
    }

    /// Like [`content`](FileReader::content), for several whole files: as many as fit into one
    /// reply, but at least one. `opened` is that of [`ContentRequest`].
    pub async fn contents(
        &self,
        caller: &Caller,
        inos: Vec<Ino>,
        opened: bool,
    ) -> Result<Vec<Result<Found>>> {
        self.state.may_read(caller)?;
        let data_max = REPLY_DATA_MAX.into();
        let wanted = ContentRequest { have_ver: 0, data_max, range: Range::ALL, opened };
        let (mut contents, mut bytes) = (Vec::new(), 0);
        if self.state.settings.followed {
            // The read of each file reports its own error.
            let _ = self.preload(&inos[..inos.len().min(CONTENTS_MAX)]);
        }
        for ino in inos.into_iter().take(CONTENTS_MAX) {
            let found = self.found(caller, ino, wanted).await;
            bytes += found.as_ref().map_or(0, |found| found.attr.size);
            contents.push(found);
            if bytes >= data_max {
                break;
            }
        }
        Ok(contents)
    }

    /// Caches the rows of the files that fit into one reply, in two round trips to the database.
    fn preload(&self, inos: &[Ino]) -> Result<()> {
        let (mut files, mut bytes) = (Vec::new(), 0);
        for row in self.state.store.inode_batch(inos)?.into_iter().flatten() {
            files.extend((1..=INLINE_MAX).contains(&row.attr.size).then_some(row.attr.ino));
            bytes += row.attr.size;
            if bytes >= REPLY_DATA_MAX.into() {
                break;
            }
        }
        self.state.store.first_stripes(&files).map(drop)
    }

    /// Reads the size, and the extents of a range that the caller's tokens keep from changing.
    /// Commits of other ranges do not disturb this, and need not invalidate the caller later.
    pub fn content_under_token(&self, caller: &Caller, ino: Ino, range: Range) -> Result<Found> {
        self.state.may_read(caller)?;
        self.access.check_scope(caller, ino)?;
        let cx = self.state.context(caller);
        let content = resolve::content(&cx, &*self.state.store, ino, range, true)?;
        if !range.is_empty() {
            resolve::demand_data(&cx, &*self.state.store, &content.attr)?;
        }
        let (attr, promised) = (content.attr.clone(), Promised::default());
        Ok(Found { attr, content: Some(content), data: None, promised })
    }

    /// Takes a grant together with the content it is based on.
    pub async fn acquire_with_content(
        &self,
        caller: &Caller,
        request: LeaseRequest,
        wanted: ContentRequest,
    ) -> Result<(Grant, Found)> {
        let grant = self.leases.acquire(caller, request).await?;
        if request.token {
            return Ok((grant, self.content_under_token(caller, request.ino, wanted.range)?));
        }
        let _paused = RecallPause::begin(&self.state, caller.sid, [grant.id]);
        let found =
            self.content(caller, request.ino, ContentRequest { opened: true, ..wanted }).await?;
        Ok((grant, found))
    }
}

/// Whether any data is in objects rather than inline.
fn names_objects(content: &Content) -> bool {
    content.extents.iter().any(|extent| matches!(extent.source, Source::Object(..)))
}

/// Extents and attributes of one version; `None`: a commit came between the reads.
fn consistent(
    cx: &Context<'_>,
    view: &dyn Read,
    ino: Ino,
    wanted: ContentRequest,
) -> Result<Option<Content>> {
    let content = resolve::content(cx, view, ino, wanted.range, wanted.opened)?;
    let after = resolve::attr(view, ino)?;
    Ok((after.content_ver == content.attr.content_ver).then_some(content))
}
