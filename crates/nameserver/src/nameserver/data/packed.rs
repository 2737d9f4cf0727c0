//! Commits that carry the data of their objects, which saves a mount three round trips
//! (`docs/internals/design/window.md`).

use super::uploads::UploadManager;
use super::write::{FileChange, MountCommit, Writer};
use crate::nameserver::Caller;
use crate::nameserver::mutation::Applied;
use crate::nameserver::op::Commit;
use crate::nameserver::state::writers::WriteTarget;
use crate::storage::objects::Objects;
use dfs_core::extent::{self, Extent, Source};
use dfs_core::limits::{INLINE_MAX, PACKED_MAX, STRIPE_UNIT};
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;

/// What such a commit needs.
pub struct Packer {
    pub writer: Arc<Writer>,
    pub uploads: Arc<UploadManager>,
    pub objects: Objects,
}

impl Packer {
    /// Like [`Writer::commit`], after it has moved long inline data into objects.
    pub async fn commit(self, caller: Caller, commit: MountCommit) -> Result<(Applied, bool)> {
        // The upload must outlast the commit, which goes on if its caller is cancelled.
        let task = dfs_threads::spawn(async move {
            let Ok(ver) = self.uploads.reserve_for(&caller).await else {
                // The commit finds the reason too, or the reply of an earlier attempt.
                return self.writer.commit(&caller, commit).await;
            };
            let committed = self.store_and_commit(&caller, commit, ver).await;
            self.uploads.upload_done(caller.sid, ver);
            committed
        });
        task.await.map_err(|_| FsError::new(Code::Unavailable, "the commit was interrupted"))?
    }

    async fn store_and_commit(
        &self,
        caller: &Caller,
        mut commit: MountCommit,
        ver: u64,
    ) -> Result<(Applied, bool)> {
        let content = match &mut commit.change {
            FileChange::Update(content) => content,
            FileChange::Create { make, .. } => {
                self.uploads.record_writer(WriteTarget::Upload(ver), make.who.uid);
                &mut make.commit
            }
        };
        match self.store(content, ver).await {
            Ok(extents) => content.extents = extents,
            // An earlier attempt may have succeeded.
            Err(error) if error.code == Code::NoSpace => {
                return Ok((self.writer.stored_reply(caller)?.ok_or(error)?, false));
            }
            // The commit is valid as it is, and a refusal would be final for a new file.
            Err(error) => tracing::warn!(ino = %content.ino, %error, "cannot write an object"),
        }
        self.writer.commit(caller, MountCommit { upload: ver, ..commit }).await
    }

    /// The extents of the commit, with one object for each stripe that has too many inline bytes.
    async fn store(&self, commit: &Commit, ver: u64) -> Result<Vec<Extent>> {
        let is_whole = |it: &Extent| match &it.source {
            Source::Inline(bytes) => bytes.len() as u64 == it.range.len(),
            _ => true,
        };
        let bytes = |extents: &[Extent]| extents.iter().map(Extent::inline_len).sum::<u64>();
        if bytes(&commit.extents) > PACKED_MAX || !commit.extents.iter().all(is_whole) {
            fail!(Invalid, "the inline data has a wrong length");
        }
        let (mut all, stripe_of) = (Vec::new(), |it: &Extent| it.range.start / STRIPE_UNIT);
        for (count, stripe) in
            (0..).zip(Vec::from_iter(commit.extents.chunk_by(|a, b| stripe_of(a) == stripe_of(b))))
        {
            if bytes(stripe) <= INLINE_MAX {
                all.extend_from_slice(stripe);
                continue;
            }
            let name = self.uploads.object_name(commit.ino, ver, count, stripe[0].range.start)?;
            let (data, packed) = extent::pack(name, stripe);
            let _admission = self.uploads.admit(name, data.len() as u64).await?;
            self.objects.write(name, data).await?;
            let others = stripe.iter().filter(|it| !matches!(it.source, Source::Inline(_)));
            all.extend(others.cloned().chain(packed));
        }
        all.sort_by_key(|extent| extent.range.start);
        Ok(all)
    }
}
