//! Reads one consistent version of a file, or of each of many small files.

use super::{Paths, Piece, Place, User};
use crate::nameserver::data::content::{ContentRequest, HeldObjects};
use crate::nameserver::replies::{REREADS, busy};
use crate::nameserver::resolve;
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::access::READ;
use dfs_core::attr::Attr;
use dfs_core::extent::{Extent, ObjectName, Source, plan};
use dfs_core::file_lock::Token;
use dfs_core::limits::{BATCH_BYTES, CHUNK, INLINE_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// The interval between the permission checks of a download.
#[doc(hidden)]
pub const RECHECK_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of pieces queued for the network.
const QUEUE: usize = 4;
/// Maximum number of extents in a page, not counting holes.
const PAGE_EXTENTS: usize = 1024;
/// A page ends when it has this many inline bytes.
const PAGE_INLINE: u64 = 1 << 20;

/// A file that is being read.
pub struct Fetched {
    /// Its attributes; the size is that of the whole file.
    pub attr: Attr,
    /// The requested bytes in order, or the error that ended the read.
    pub pieces: mpsc::Receiver<Result<Piece>>,
}

/// The extents of a range of one version.
pub(super) struct Version {
    pub(super) attr: Attr,
    range: Range,
    pub(super) extents: Vec<Extent>,
    /// Protects its objects while other clients overwrite the file.
    held: HeldObjects,
}

/// A version of a file whose objects are kept until this is dropped.
pub struct HeldVersion {
    pub(super) version: Version,
    session: EphemeralSession,
    /// When the permissions were last checked.
    checked: Mutex<Instant>,
}

impl HeldVersion {
    fn new(version: Version, session: EphemeralSession) -> HeldVersion {
        HeldVersion { version, session, checked: Mutex::new(Instant::now()) }
    }

    /// Its attributes.
    pub fn attr(&self) -> &Attr {
        &self.version.attr
    }

    /// The number of its bytes that are in objects.
    pub fn object_bytes(&self) -> u64 {
        let stored = self.version.extents.iter();
        let stored = stored.filter(|extent| matches!(extent.source, Source::Object(..)));
        stored.map(|extent| extent.range.len()).sum()
    }

    /// The extents and holes from `off` on that fit one message, with at most `objects_max`
    /// objects, which must not be 0. It is empty only at the end of the file.
    pub fn page(&self, off: u64, objects_max: usize) -> Vec<Extent> {
        let Version { extents, range, .. } = &self.version;
        let rest = &extents[extents.partition_point(|extent| extent.range.end <= off)..];
        let (mut objects, mut inline, mut end) = (0, 0, range.end);
        for (count, extent) in rest.iter().enumerate() {
            objects += usize::from(matches!(extent.source, Source::Object(..)));
            if objects > objects_max || inline >= PAGE_INLINE || count == PAGE_EXTENTS {
                end = extent.range.start;
                break;
            }
            if matches!(extent.source, Source::Inline(_)) {
                inline += extent.range.len();
            }
        }
        plan(rest, Range::new(off.min(end), end))
    }
}

type ExtentRead = JoinHandle<Result<Vec<Piece>>>;

/// The reads of later extents of a download, which overlap with the current one.
#[derive(Default)]
struct ReadAhead {
    /// The reads in order, each with the index of its extent.
    reads: VecDeque<(usize, ExtentRead, OwnedSemaphorePermit)>,
    /// The index of the first extent that was not considered yet.
    next: usize,
}

impl ReadAhead {
    /// Begins as many reads of the extents after `current` as are permitted.
    fn fill(&mut self, paths: &Paths, extents: &[Extent], current: usize) {
        self.next = self.next.max(current + 1);
        while let Some(extent) = extents.get(self.next) {
            if let Source::Object(name, off) = extent.source {
                let Some(permit) = paths.server.objects.overlap(self.reads.len() + 1) else {
                    return;
                };
                let (paths, len) = (paths.clone(), extent.range.len());
                let read = async move { paths.part_of_object(name, off, len).await };
                self.reads.push_back((self.next, dfs_threads::spawn(read), permit));
            }
            self.next += 1;
        }
    }

    /// The result for the extent `current`, if it was read ahead.
    async fn take(&mut self, current: usize) -> Option<Result<Vec<Piece>>> {
        let (_, read, _) = self.reads.front_mut().filter(|(index, ..)| *index == current)?;
        let result = read.await.ok();
        self.reads.pop_front();
        result
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.reads.iter().for_each(|(_, read, _)| read.abort());
    }
}

impl Paths {
    /// Holds the current version of a file. Errors: those of [`fetch`](Paths::fetch).
    pub async fn hold_version(&self, user: &User, place: &Place) -> Result<HeldVersion> {
        let result = async {
            let session = self.session(user)?;
            let attr = self.find(&session, place).await?;
            let version = self.version(&session, attr, |_| Range::ALL).await?;
            Ok(HeldVersion::new(version, session))
        };
        self.explain(user, &[place], result.await).await
    }

    /// Fails with `AccessDenied` if the caller has lost the permission to read the file of a running
    /// download. A file that was removed or replaced stays readable.
    #[doc(hidden)]
    pub async fn recheck(&self, held: &HeldVersion) -> Result<()> {
        {
            let mut checked = held.checked.lock().expect("no panic under this lock");
            if checked.elapsed() < RECHECK_EVERY {
                return Ok(());
            }
            *checked = Instant::now();
        }
        let (caller, ino) = (held.session.caller(), held.attr().ino);
        let checked = async {
            self.server.reader.access(&caller, ino, READ)?;
            let attr = resolve::attr(&*self.server.store, ino)?;
            self.server.access.demand_path(&caller, &attr).await
        };
        match Box::pin(checked).await {
            Err(error) if error.code == Code::AccessDenied => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads a held version from `off` to its end.
    pub fn send_version(&self, mut held: HeldVersion, off: u64) -> Fetched {
        held.version.range.start = off.min(held.version.range.end);
        self.spawn_sender(held, None)
    }

    /// Reads the range of a file that `part` selects. Errors: `NotFound`, `IsDirectory`,
    /// `AccessDenied`. Disk errors are delivered in place of a piece.
    pub async fn fetch(
        &self,
        user: &User,
        place: &Place,
        part: impl Fn(&Attr) -> Range,
    ) -> Result<Fetched> {
        self.explain(user, &[place], self.fetch_under(None, user, place, part).await).await
    }

    /// Like [`fetch`](Paths::fetch), and renews `lock` for as long as the client reads.
    pub(super) async fn fetch_under(
        &self,
        lock: Option<Token>,
        user: &User,
        place: &Place,
        part: impl Fn(&Attr) -> Range,
    ) -> Result<Fetched> {
        let session = self.session(user)?;
        let attr = match (lock, place) {
            // The holder of a lock has the file open.
            (Some(_), Place::File(ino)) => self.reread(&session, *ino).await?,
            _ => self.find(&session, place).await?,
        };
        let version = self.version(&session, attr, part).await?;
        let lock = lock.map(|lock| (lock, user.clone()));
        Ok(self.spawn_sender(HeldVersion::new(version, session), lock))
    }

    fn spawn_sender(&self, held: HeldVersion, lock: Option<(Token, User)>) -> Fetched {
        let (attr, (send, pieces), paths) =
            (held.attr().clone(), mpsc::channel(QUEUE), self.clone());
        // The task ends at the end of the file or when the receiver is dropped.
        dfs_threads::spawn(async move {
            if let Err(error) = paths.send(&held, &send, lock).await {
                // The receiver may be gone.
                let _ = send.send(Err(error)).await;
            }
            drop((held.version.held, held.session));
        });
        Fetched { attr, pieces }
    }

    /// The attributes of a file and its extents from `off`. Errors: `NotFound`, `IsDirectory`.
    pub async fn layout(
        &self,
        user: &User,
        place: &Place,
        off: u64,
    ) -> Result<(Attr, Vec<Extent>)> {
        let result = async {
            let session = self.session(user)?;
            let attr = self.find(&session, place).await?;
            let version =
                self.version(&session, attr, |attr| Range::new(off.min(attr.size), attr.size));
            let Version { attr, extents, .. } = version.await?;
            Ok((attr, extents))
        };
        self.explain(user, &[place], result.await).await
    }

    pub(super) async fn version(
        &self,
        session: &EphemeralSession,
        mut attr: Attr,
        part: impl Fn(&Attr) -> Range,
    ) -> Result<Version> {
        for _ in 0..REREADS {
            let range = part(&attr).intersect(Range::new(0, attr.size));
            let extents = self.extents(session, &attr, range).await?;
            let held = self.hold(extents.as_deref().unwrap_or_default());
            let now = self.reread(session, attr.ino).await?;
            match extents {
                // The version is still current, so its objects existed when they were held.
                Some(extents) if now.content_ver == attr.content_ver => {
                    return Ok(Version { attr, range, extents, held });
                }
                _ => attr = now,
            }
        }
        Err(busy("file"))
    }

    /// Protects the objects of these extents from garbage collection.
    pub(super) fn hold(&self, extents: &[Extent]) -> HeldObjects {
        let objects = extents.iter().filter_map(|extent| match extent.source {
            Source::Object(name, _) => Some(name),
            Source::Inline(_) | Source::Hole => None,
        });
        self.server.files.hold_objects(objects.collect())
    }

    /// All extents of a range of this version; `None`: there is a newer one.
    async fn extents(
        &self,
        session: &EphemeralSession,
        attr: &Attr,
        mut range: Range,
    ) -> Result<Option<Vec<Extent>>> {
        let mut extents = Vec::new();
        loop {
            let wanted =
                ContentRequest { have_ver: 0, data_max: 0, range, opened: !extents.is_empty() };
            let found = session.retry(|caller| async move {
                self.server.files.content(&caller, attr.ino, wanted).await
            });
            let found = found.await?;
            if found.attr.content_ver != attr.content_ver {
                return Ok(None);
            }
            let missing = || FsError::new(Code::Io, "the reply has no extents");
            let content = found.content.ok_or_else(missing)?;
            extents.extend(content.extents);
            match extents.last() {
                Some(last) if content.more => range.start = last.range.end,
                _ => return Ok(Some(extents)),
            }
        }
    }

    /// Sends the range, with holes between the extents, until the receiver is dropped.
    async fn send(
        &self,
        held: &HeldVersion,
        to: &mpsc::Sender<Result<Piece>>,
        lock: Option<(Token, User)>,
    ) -> Result<()> {
        let extents = plan(&held.version.extents, held.version.range);
        let mut ahead = ReadAhead::default();
        for (index, extent) in extents.iter().enumerate() {
            ahead.fill(self, &extents, index);
            let len = extent.range.len();
            let pieces = match &extent.source {
                Source::Hole => vec![Piece::Hole(len)],
                Source::Inline(bytes) => {
                    let piece = |piece| Piece::Data(bytes.slice_ref(piece), None);
                    bytes.chunks(CHUNK).map(piece).collect()
                }
                Source::Object(name, off) => match ahead.take(index).await {
                    Some(pieces) => pieces?,
                    None => self.part_of_object(*name, *off, len).await?,
                },
            };
            for piece in pieces {
                // The holder of a lock has the file open.
                if lock.is_none() {
                    self.recheck(held).await?;
                }
                if to.send(Ok(piece)).await.is_err() {
                    return Ok(());
                }
                if let Some((token, user)) = &lock {
                    // If the lock has expired, the client finds out at its next use.
                    let _ = self.lease_of(*token, user, None);
                }
            }
        }
        Ok(())
    }

    /// Buffers part of an object (at most a stripe), so that a slow client holds no disk thread.
    pub(super) async fn part_of_object(
        &self,
        name: ObjectName,
        off: u64,
        len: u64,
    ) -> Result<Vec<Piece>> {
        let objects = &self.server.objects;
        let chunks = loop {
            match objects.read_chunks(name, off, len).await {
                // Another read is still fetching the object over a slow link.
                Err(FsError { code: Code::Retry(pause), .. })
                    if objects.bucket().is_some_and(|bucket| bucket.is_working()) =>
                {
                    sleep(pause).await
                }
                chunks => break chunks,
            }
        };
        // The object is held, so it was not collected. `NotFound` would say that the file is gone.
        let chunks = chunks.map_err(|error| match error.code {
            Code::NotFound => FsError::new(Code::Io, "part of its data is lost; run `dfs health`"),
            _ => error,
        })?;
        Ok(chunks.into_iter().map(|(bytes, crc)| Piece::Data(bytes, Some(crc))).collect())
    }

    /// The attributes of each place and, `with_data`, the data of one version. Errors of a place:
    /// those of [`fetch`](Paths::fetch); `FileTooBig` if it does not fit into the batch.
    pub async fn fetch_files(
        &self,
        user: &User,
        places: &[Place],
        with_data: bool,
    ) -> Result<Vec<Result<(Attr, Vec<u8>)>>> {
        let (session, mut room, mut files) = (self.session(user)?, BATCH_BYTES, Vec::new());
        for place in places {
            let file = match self.find(&session, place).await {
                Ok(attr) if with_data => self.small_file(&session, attr, room).await,
                found => found.map(|attr| (attr, Vec::new())),
            };
            room -= file.as_ref().map_or(0, |(_, data)| data.len() as u64);
            files.push(file);
            tokio::task::consume_budget().await;
        }
        Ok(files)
    }

    async fn small_file(
        &self,
        session: &EphemeralSession,
        attr: Attr,
        room: u64,
    ) -> Result<(Attr, Vec<u8>)> {
        let version = self.version(session, attr, |_| Range::new(0, INLINE_MAX)).await?;
        if version.attr.size > room.min(INLINE_MAX) {
            fail!(FileTooBig, "the file is too large for the batch");
        }
        let all = Range::new(0, version.attr.size);
        let data = Box::pin(self.server.objects.read_extents(&version.extents, all)).await?;
        Ok((version.attr.clone(), data))
    }
}
