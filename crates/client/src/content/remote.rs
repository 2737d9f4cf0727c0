//! The content layer's requests for file data and leases, in `dfs_core` types.
//!
//! The attributes in every reply enter the metadata cache. No state of a file changes here.

use crate::client::Client;
use crate::content::file::manifest::Manifest;
use crate::metadata::RequestStamp;
use bytes::Bytes;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::extent::{Extent, Source};
use dfs_core::inode_state::HeldLease;
use dfs_core::limits::REPLY_DATA_MAX;
use dfs_core::range::Range;
use dfs_core::{Code, Fence, FsError, GrantId, Ino, Result};
use dfs_proto::call::Reply;
use dfs_proto::{convert, v1};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of leases that one call releases.
const RELEASES_MAX: usize = 1024;

/// The server's atomic description of a file's data.
#[derive(Debug)]
pub(crate) struct Update {
    /// Attributes; version and size are those of the content.
    pub(crate) attr: Attr,
    /// The extents of a range; `None` if the cached version is current, or without read access.
    pub(crate) page: Option<(Range, Vec<Extent>)>,
    /// The whole content.
    pub(crate) data: Option<Bytes>,
    /// Lower versions were created by earlier runs of the server that replied.
    pub(crate) first_version: u64,
    /// `Grant.file_bytes_max`, in the reply to a lease request.
    pub(crate) bytes_max: Option<u64>,
}

/// The options of a `GetContent` request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ContentRequest {
    /// The cached version, or 0. Nothing is sent if it is current.
    pub(crate) have_ver: u64,
    /// Send the bytes of a file up to this size.
    pub(crate) data_max: u32,
    /// Extents from this offset on.
    pub(crate) from: u64,
    /// Permission was checked at open.
    pub(crate) opened: bool,
}

impl Update {
    /// The extents in the reply, as a manifest.
    pub(crate) fn manifest(&self) -> Manifest {
        let mut manifest = Manifest::new(self.attr.content_ver, self.attr.size);
        if let Some((part, extents)) = &self.page {
            manifest.record_extents(*part, extents.clone());
        }
        manifest
    }

    /// Whether this version replaces `here`, which is older or was rolled back.
    pub(crate) fn replaces(&self, here: u64) -> bool {
        let there = self.attr.content_ver;
        there > here || there < here && here < self.first_version
    }

    fn from_wire(
        reply: v1::ContentRep,
        from: u64,
        first_version: u64,
        kept: Attr,
    ) -> Result<Update> {
        let mut attr = convert::need_attr(reply.attr)?;
        let page = match reply.manifest {
            None => None,
            Some(manifest) => {
                // The extents are of this version, whatever else changed since.
                (attr.content_ver, attr.size) = (manifest.ver, manifest.size);
                let extents = convert::extents_from(manifest.extents)?;
                let end = match (manifest.more, extents.last()) {
                    (true, Some(last)) => last.range.end,
                    _ => u64::MAX,
                };
                Some((Range::new(from, end), extents))
            }
        };
        if page.is_none() && kept.content_ver == attr.content_ver {
            attr = kept;
        }
        let data = reply.data.or_else(|| whole(attr.size, page.as_ref()?));
        Ok(Update { attr, page, data, first_version, bytes_max: None })
    }
}

/// The whole content of a small file, if its extents have it.
fn whole(size: u64, (part, extents): &(Range, Vec<Extent>)) -> Option<Bytes> {
    if *part != Range::ALL || size > u64::from(REPLY_DATA_MAX) {
        return None;
    }
    if let [Extent { range, source: Source::Inline(bytes) }] = extents.as_slice()
        && *range == Range::new(0, size)
    {
        return Some(bytes.clone());
    }
    let mut content = vec![0; size as usize];
    for Extent { range, source } in extents {
        match source {
            Source::Inline(bytes) => {
                content.get_mut(range.start as usize..range.end as usize)?.copy_from_slice(bytes);
            }
            Source::Hole => {}
            Source::Object(..) => return None,
        }
    }
    Some(content.into())
}

/// State captured before a request is sent, against which its reply is validated.
#[derive(Clone, Copy)]
struct RequestContext {
    stamp: RequestStamp,
    /// [`Session::first_version`](crate::session::Session::first_version) at that time. The reply
    /// comes from that run of the server or a later one.
    first_version: u64,
}

/// Credentials for calls that a lease or an open handle already authorizes.
pub(crate) fn system() -> Credentials {
    Credentials::root()
}

/// Sends requests and decodes their replies.
pub(crate) struct Remote {
    client: Arc<Client>,
}

impl Remote {
    pub(crate) fn new(client: &Arc<Client>) -> Arc<Remote> {
        Arc::new(Remote { client: Arc::clone(client) })
    }

    /// Requests the current content.
    pub(crate) async fn get_content(
        &self,
        creds: &Credentials,
        ino: Ino,
        wanted: ContentRequest,
    ) -> Result<Update> {
        let context = self.request_context();
        let request = v1::GetContentReq {
            caller: None,
            ino: ino.0,
            have_ver: wanted.have_ver,
            data_max_bytes: wanted.data_max,
            range: (wanted.from > 0).then_some(v1::Range { off: wanted.from, len: 0 }),
            opened: wanted.opened,
            under_token: false,
        };
        let reply = self.client.call_about(&[ino], creds, request).await?;
        self.cache_reply(context, reply, wanted.from)
    }

    /// Requests the current content of several small files in one call. The results are in order;
    /// the server may reply for only a prefix. It refuses those that the cache's user may not read.
    pub(crate) async fn get_contents(&self, inos: &[Ino]) -> Result<Vec<Result<Update>>> {
        let context = self.request_context();
        let numbers = inos.iter().map(|ino| ino.0).collect();
        let user = self.client.cache_user();
        let request =
            v1::GetContentsReq { caller: None, inos: numbers, check_read: user.is_some() };
        let reply = self.client.call_about(inos, &user.unwrap_or_else(system), request).await?;
        let learn = |content: v1::ContentRep| self.cache_reply(context, content.into_result()?, 0);
        Ok(reply.contents.into_iter().map(learn).collect())
    }

    /// Requests a lease. The reply includes the content that it is based on.
    pub(crate) async fn acquire(
        &self,
        creds: &Credentials,
        request: v1::AcquireReq,
    ) -> Result<(HeldLease, Update)> {
        let context = self.request_context();
        let reply = self.client.call_about(&[Ino(request.ino)], creds, request).await?;
        self.granted(context, reply)
    }

    /// Requests a lost lease on the same base.
    pub(crate) async fn request_rescue(
        &self,
        ino: Ino,
        base_ver: u64,
        fence: Fence,
    ) -> Result<(HeldLease, Update)> {
        let context = self.request_context();
        let request = v1::RescueReq { caller: None, ino: ino.0, base_ver, fence: fence.0 };
        let reply = self.client.call_about(&[ino], &system(), request).await?;
        self.granted(context, reply)
    }

    fn granted(
        &self,
        context: RequestContext,
        reply: v1::AcquireRep,
    ) -> Result<(HeldLease, Update)> {
        let grant = reply.grant.ok_or_else(|| missing("a grant"))?;
        let content = reply.content.ok_or_else(|| missing("content"))?;
        let update = self.cache_reply(context, content, 0)?;
        Ok((held(&grant), Update { bytes_max: grant.file_bytes_max, ..update }))
    }

    fn request_context(&self) -> RequestContext {
        let first_version = self.client.session.first_version();
        RequestContext { stamp: self.client.metadata.stamp(), first_version }
    }

    /// Caches the attributes of a reply and decodes it. `from` is the requested offset.
    fn cache_reply(
        &self,
        context: RequestContext,
        reply: v1::ContentRep,
        from: u64,
    ) -> Result<Update> {
        let attr = convert::need_attr(reply.attr.clone())?;
        let mark = reply.mark.unwrap_or_default();
        let kept = self.client.metadata.store_attr(context.stamp, &mark, attr);
        Update::from_wire(reply, from, context.first_version, kept)
    }

    /// Releases a grant that is no longer used. An already expired grant is not an error.
    pub(crate) async fn release_grant(&self, ino: Ino, grant: GrantId, fence: Fence) {
        self.release(ino, grant, fence, &[]).await;
    }

    /// The number of leases that [`release_leases`](Self::release_leases) accepts.
    pub(crate) fn releases_per_call(&self) -> usize {
        if self.client.session.batched_releases() { RELEASES_MAX } else { 1 }
    }

    /// Like [`release_grant`](Self::release_grant), for several leases in one call.
    pub(crate) async fn release_leases(&self, leases: &[(Ino, HeldLease)]) {
        if let Some(((ino, held), more)) = leases.split_first() {
            self.release(*ino, held.grant, held.fence, more).await;
        }
    }

    async fn release(&self, ino: Ino, grant: GrantId, fence: Fence, more: &[(Ino, HeldLease)]) {
        let inos: Vec<Ino> = more.iter().map(|(ino, _)| *ino).chain([ino]).collect();
        let to_wire = |(ino, held): &(Ino, HeldLease)| v1::ReleasedLease {
            ino: ino.0,
            grant: held.grant.0,
            fence: held.fence.0,
        };
        let request = v1::ReleaseReq {
            ino: ino.0,
            grant: grant.0,
            fence: fence.0,
            more: more.iter().map(to_wire).collect(),
            ..Default::default()
        };
        match self.client.call_about(&inos, &system(), request).await {
            Ok(_) => {}
            Err(e) if e.code == Code::Fenced => {}
            // The server eventually revokes it.
            Err(error) => tracing::warn!(%ino, %grant, %error, "cannot release a grant"),
        }
    }

    /// The bytes of adjacent extents, read without the cache.
    pub(crate) async fn read_extents(&self, ino: Ino, extents: Vec<Extent>) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for extent in extents {
            match extent.source {
                Source::Hole => bytes.resize(bytes.len() + extent.range.len() as usize, 0),
                Source::Inline(part) => bytes.extend(part),
                Source::Object(name, off) => {
                    let len = extent.range.len();
                    let rpc = &self.client.rpc;
                    bytes.extend(rpc.read_object_range(&system(), ino, name, off, len).await?);
                }
            }
        }
        Ok(bytes)
    }
}

/// The core's view of a grant.
pub(crate) fn held(grant: &v1::Grant) -> HeldLease {
    HeldLease {
        grant: GrantId(grant.id),
        fence: Fence(grant.fence),
        hold: Duration::from_millis(grant.min_hold_ms.into()),
    }
}

fn missing(what: &str) -> FsError {
    FsError::new(Code::Invalid, format!("reply without {what}"))
}
