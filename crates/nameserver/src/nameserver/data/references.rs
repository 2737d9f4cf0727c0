//! The name server's part of garbage collection: the reference counts and holds of objects.

use super::uploads::UploadManager;
use crate::nameserver::coherence::Coherence;
use crate::nameserver::committer::{CountEdit, Work};
use crate::nameserver::state::State;
use crate::storage::metadata::number_names::COUNTED_EPOCH;
use dfs_core::collect::Usage;
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Most objects in one commit or one query of the metadata.
pub const COUNTS_MAX: usize = 2048;

/// What holds an object.
#[derive(Clone, Copy, Debug)]
pub struct Holds {
    /// Uploads, readers and backups.
    pub usage: Usage,
    /// Its row in the metadata.
    pub count: Option<RefCount>,
}

impl Holds {
    /// Whether a file refers to the object.
    pub fn is_referenced(&self) -> bool {
        self.count.is_some_and(|count| !count.is_garbage())
    }
}

/// Reports and edits what holds an object.
pub struct References {
    state: Arc<State>,
    coherence: Arc<Coherence>,
    uploads: Arc<UploadManager>,
    /// Whether the reference counts cover all stripes; false until the first recount.
    counted: AtomicBool,
}

impl References {
    pub(in crate::nameserver) fn new(
        state: &Arc<State>,
        coherence: &Arc<Coherence>,
        uploads: &Arc<UploadManager>,
        counted: bool,
    ) -> References {
        References {
            state: state.clone(),
            coherence: coherence.clone(),
            uploads: uploads.clone(),
            counted: counted.into(),
        }
    }

    /// What holds each of these objects, in the same order.
    pub async fn holds(self: &Arc<Self>, names: Vec<ObjectName>) -> Result<Vec<Holds>> {
        let this = self.clone();
        let read = self.state.spawn_blocking(async move {
            let mut holds = Vec::with_capacity(names.len());
            for names in names.chunks(COUNTS_MAX) {
                // In this order, an upload that is committed in between is seen at least once.
                let usage: Vec<_> = {
                    let machines = this.state.lock();
                    names.iter().map(|name| machines.uploads.usage(*name)).collect()
                };
                let counts = this.state.store.counts(names)?;
                holds.extend(
                    usage.into_iter().zip(counts).map(|(usage, count)| Holds { usage, count }),
                );
            }
            Ok(holds)
        });
        read.await.map_err(|_| FsError::new(Code::Io, "the disk task was interrupted"))?
    }

    /// Whether it is certain that nothing refers to any of these objects or holds them.
    pub async fn are_collected(self: &Arc<Self>, names: Vec<ObjectName>) -> Result<bool> {
        let is_free = |holds: &Holds| !holds.is_referenced() && holds.usage != Usage::Held;
        let is_known = self.is_counted() && self.uploads.knows_uploads().is_ok();
        Ok(is_known && self.holds(names).await?.iter().all(is_free))
    }

    /// Commits a change of at most [`COUNTS_MAX`] reference counts, after all changes that were
    /// queued before.
    pub async fn edit_counts(&self, edit: CountEdit) -> Result<()> {
        self.state.commit_work(Work::Counts(edit)).await.map(drop)
    }

    /// Whether the reference counts cover all stripes.
    pub fn is_counted(&self) -> bool {
        self.counted.load(Ordering::Acquire)
    }

    /// Records that a recount has completed the reference counts.
    pub async fn set_counted(&self) -> Result<()> {
        self.state.commit_numbers([(COUNTED_EPOCH.into(), self.state.leader_epoch.into())]).await?;
        self.counted.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether the metadata is in a database server, which can roll back.
    pub fn has_external_metadata(&self) -> bool {
        self.state.settings.followed
    }

    /// Whether an inode has leaked: it is unlinked and not open, but not scheduled to be freed.
    pub async fn is_forgotten(&self, ino: Ino) -> Result<bool> {
        if self.state.lock().hub.is_orphan(ino) {
            return Ok(false);
        }
        // An in-flight unlink registers the orphan when it completes.
        self.coherence.settled(ino).await?;
        if self.state.lock().hub.is_orphan(ino) {
            return Ok(false);
        }
        // Wait for a removal that may already be queued.
        self.state.flush().await?;
        Ok(!self.state.is_postponed(ino)
            && self.state.store.inode(ino)?.is_some_and(|row| row.attr.nlink == 0))
    }
}
