//! Objects uploaded ahead of the commit that will reference them.

use super::State;
use super::view::View;
use crate::cache::{Snapshot, UploadedRange};
use crate::wait;
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::inode_state::HeldLease;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Notify, OnceCell};

/// Objects of one file for the next commit.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) held: HeldLease,
    pub(crate) view: Arc<View>,
    /// Their version number, requested with the first upload.
    pub(crate) ver: OnceCell<u64>,
    /// Bytes uploaded, for progress reports during a recall.
    pub(crate) sent: Arc<AtomicU64>,
    pub(crate) progress: Mutex<Progress>,
    pub(crate) ended: Notify,
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) running: usize,
    pub(crate) next: u32,
    pub(crate) done: Vec<UploadedObject>,
    /// The version number may be unknown to the server.
    pub(crate) void: bool,
}

/// An object of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UploadedObject {
    /// The range it holds.
    pub(crate) sent: UploadedRange,
    /// Its name.
    pub(crate) name: ObjectName,
}

/// The part of a batch that a commit takes over.
#[derive(Debug)]
pub(crate) struct FinishedUploads {
    /// The lease they were written under.
    pub(crate) held: HeldLease,
    /// The version number of the objects, also valid for further ones.
    pub(crate) ver: u64,
    /// The number of the next object.
    pub(crate) next: u32,
    /// The completed uploads.
    pub(crate) done: Vec<UploadedObject>,
    /// The running count of uploaded bytes.
    pub(crate) sent: Arc<AtomicU64>,
}

impl Batch {
    pub(crate) fn new(held: HeldLease, view: Arc<View>) -> Batch {
        Batch {
            held,
            view,
            ver: OnceCell::new(),
            sent: Arc::default(),
            progress: Mutex::default(),
            ended: Notify::new(),
        }
    }

    /// Returns when no upload is in flight.
    pub(crate) async fn wait(&self) {
        wait::until(&self.ended, || (self.progress.lock().running == 0).then_some(())).await;
    }
}

impl FinishedUploads {
    /// The extents of the uploads that are unchanged in `snapshot`.
    pub(crate) fn unchanged(&self, snapshot: &Snapshot) -> Vec<Extent> {
        let same = self.done.iter().filter(|uploaded| snapshot.ahead.contains(&uploaded.sent));
        same.map(|uploaded| Extent {
            range: uploaded.sent.range,
            source: Source::Object(uploaded.name, 0),
        })
        .collect()
    }
}

impl State {
    /// A commit has taken its snapshot, so further uploads belong to the next commit.
    pub(crate) fn snapshot_taken(&mut self, unit: u64) {
        self.committing = false;
        self.ahead.committed(unit);
    }

    /// Drops the batch after its lease is lost, since its objects can no longer be committed.
    pub(crate) fn forget_batch(&mut self) {
        if let Some(ver) = self.batch.take().and_then(|batch| batch.ver.get().copied()) {
            self.uploading.remove(&ver);
        }
    }

    /// Abandons uploads that no commit will reference.
    pub(crate) fn abandon_uploads(
        &mut self,
        taken: Option<FinishedUploads>,
    ) -> Option<FinishedUploads> {
        if let Some(taken) = taken {
            self.uploading.remove(&taken.ver);
        }
        None
    }
}
