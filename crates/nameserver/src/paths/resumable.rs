//! Uploads that send only the blocks that the server lacks (PROTOCOL 6.11).
//!
//! The client compares its file with a base: what interrupted attempts have stored, followed by the
//! rest of the current version. So one mechanism serves both changed files and resumption.

use super::digests::Digests;
use super::fetch::Version;
use super::store::Target;
use super::{Paths, Place, StoreOptions, UploadSource, User};
use crate::nameserver::data::interrupted::{Attempt, Destination, FileStamp, Prefix, QuotaRefusal};
use crate::nameserver::data::stream::{UploadStream, UploadedData};
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::attr::Attr;
use dfs_core::extent::Extent;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use dfs_proto::blocks;
use std::sync::Arc;
use std::time::Duration;

/// The wait for the upload of a killed client to store what it has received.
const SALVAGE_WAIT: Duration = Duration::from_secs(5);

/// The data that an upload may keep.
pub struct Base {
    /// Its length.
    pub len: u64,
    /// The bytes at its start that come from interrupted uploads.
    pub resumed: u64,
    /// The digests of its blocks.
    pub digests: Digests,
}

/// The client of a resumable upload.
pub trait ResumableSource: UploadSource {
    /// Describes the base to the client.
    fn offer(&mut self, base: Base) -> impl Future<Output = Result<()>> + Send;

    /// The bytes of the file without its holes; 0 if unknown.
    fn data_bytes(&self) -> u64 {
        0
    }

    /// Makes the offer ask the client how many bytes differ from the base.
    fn note_space_short(&mut self) {}

    /// The digest of the whole file, as the client has stated it at the end.
    fn file_digest(&self) -> &[u8];
}

impl Paths {
    /// Like [`store`](Paths::store) without a timed lock, for a file of `size` bytes in blocks of
    /// `block`. Also fails with `BadChecksum` if the result is not the client's file.
    pub async fn store_resumable(
        &self,
        (user, place): (&User, &Place),
        how: StoreOptions,
        (size, block): (u64, u64),
        client: &mut impl ResumableSource,
    ) -> Result<Attr> {
        let (interrupted, tasks) = (&self.server.uploads.interrupted, self.server.tasks());
        let file = (size, how.mtime);
        let (destination, mut attempt) = Box::pin(self.begin_attempt(user, place, file)).await;
        // These hold the kept objects. They outlive the session, because a commit can be accepted
        // until that has ended.
        let (prefix, mut current) = (interrupted.get(&destination), None);
        let result = Box::pin(async {
            let session = self.session(user)?;
            let target = tokio::select! {
                target = self.target(&session, user, place, how) => target?,
                () = attempt.superseded() => return Err(superseded()),
            };
            current = self.current_version(&session, &target).await;
            let (resumed, old) = prefix.as_ref().map_or((0, &[][..]), |it| (it.len, &it.extents));
            let rest = current.as_ref().map_or(&[][..], |current| &current.extents);
            let extents: Arc<[Extent]> = followed_by(old, resumed, rest).into();
            let len = current.as_ref().map_or(0, |it| it.attr.size).max(resumed).min(size);
            let mut stream = self.upload_to(&session, &target);
            // The client tries again, and must not send the file each time.
            let refused = prefix.as_ref().and_then(|it| it.refused);
            refused.filter(|it| it.file == file).map_or(Ok(()), |it| stream.precharge(it.bytes))?;
            stream.set_base(len, extents.clone());
            let digests = Digests::new(self, extents, len, block).for_reuse();
            let received = tokio::select! {
                received = receive(client, Base { len, resumed, digests }, &mut stream) => received,
                () = attempt.superseded() => Err(superseded()),
            };
            if let Err(error) = received {
                // Otherwise the next attempt starts over.
                if matches!(error.code, Code::Unavailable | Code::Invalid)
                    && let Ok((len @ 1.., new)) = stream.salvage().await
                {
                    let extents = followed_by(&new, len, old);
                    let (len, _held) = (len.max(resumed), self.hold(&extents));
                    let kept = Prefix { len, extents, _held, refused: None };
                    interrupted.retain(tasks, destination, file, kept);
                } else if error.code == Code::QuotaExceeded {
                    let refused = Some(QuotaRefusal { file, bytes: stream.charged_bytes() });
                    let (extents, _held) = (old.to_vec(), self.hold(old));
                    let kept = Prefix { len: resumed, extents, _held, refused };
                    interrupted.retain(tasks, destination, file, kept);
                }
                return Err(error);
            }
            interrupted.forget(&destination);
            let uploaded = stream.finish().await?;
            if stream.has_kept() {
                self.verify(&uploaded, size, block, client.file_digest()).await?;
            }
            let (len, extents) = (uploaded.size, uploaded.extents.clone());
            let whole = Prefix { len, _held: self.hold(&extents), extents, refused: None };
            let committed = self.commit(&session, target, how, uploaded).await;
            if committed.as_ref().is_err_and(|error| error.code == Code::QuotaExceeded) {
                interrupted.retain(tasks, destination, file, whole);
            }
            committed
        })
        .await;
        self.explain(user, &[place], result).await
    }

    /// If space is short, earlier attempts must not take what this one needs.
    async fn begin_attempt(
        &self,
        user: &User,
        place: &Place,
        file @ (size, _): FileStamp,
    ) -> (Destination, Attempt) {
        let (uploads, uid, root) = (&self.server.uploads, user.who.uid, user.who.reach.root);
        let destination = Destination { uid, root, place: place.clone() };
        let attempt = uploads.interrupted.begin(&destination, &user.client).await;
        if uploads.displaces_history(size) {
            let ended = uploads.interrupted.await_others(&destination, &user.client);
            // An upload that continues keeps its reservation.
            let _ = tokio::time::timeout(SALVAGE_WAIT, ended).await;
            // The base takes its space until the commit, even if none of it matches.
            uploads.interrupted.forget_outdated(&destination, file);
        }
        (destination, attempt)
    }

    /// The version to be replaced, unless the file is new or cannot be read.
    async fn current_version(
        &self,
        session: &EphemeralSession,
        target: &Target<'_>,
    ) -> Option<Version> {
        if target.new.is_some() {
            return None;
        }
        let attr = self.reread(session, target.lease.grant().ino).await.ok()?;
        self.version(session, attr, |_| Range::ALL).await.ok()
    }

    /// Checks the assembled file against the client's digest.
    async fn verify(
        &self,
        uploaded: &UploadedData<'_>,
        size: u64,
        block: u64,
        wanted: &[u8],
    ) -> Result<()> {
        let mut digests = Digests::new(self, uploaded.extents[..].into(), size, block);
        let mut all = Vec::new();
        while let Some(page) = digests.next_page().await? {
            all.extend(page);
        }
        if uploaded.size != size || blocks::file_digest(&all) != wanted {
            fail!(BadChecksum, "the assembled file differs from the client's; nothing was changed");
        }
        Ok(())
    }
}

async fn receive(
    client: &mut impl ResumableSource,
    base: Base,
    stream: &mut UploadStream<'_>,
) -> Result<()> {
    if !stream.reserve_replacement(client.data_bytes(), base.len).await? {
        client.note_space_short();
    }
    Box::pin(client.offer(base)).await?;
    while Box::pin(client.feed(stream)).await? {}
    Ok(())
}

/// The extents of `first`, which end by `len`, and those of `second` from there on.
fn followed_by(first: &[Extent], len: u64, second: &[Extent]) -> Vec<Extent> {
    let rest = second.iter().filter_map(|extent| extent.part(Range::new(len, u64::MAX)));
    first.iter().cloned().chain(rest).collect()
}

fn superseded() -> FsError {
    FsError::new(Code::Unavailable, "the client has started the upload again")
}
