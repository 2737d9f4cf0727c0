//! Tells the garbage collector when there is work, so that an idle server stays asleep.

use super::change_log::ChangeLog;
use super::changed_groups::ChangedGroups;
use super::copy_progress::CopyProgress;
use super::feed::Feed;
use crate::outcomes::Outcomes;
use crate::storage::metadata::Batch;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Longest time that a write waits for the collector.
const RECLAIM_WAIT: Duration = Duration::from_secs(8);
/// Most changes of reference counts that are remembered.
const RECOUNTED_MAX: usize = 500_000;

/// The garbage that a request for space deletes.
#[derive(Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub enum Garbage {
    /// That whose delay has passed.
    Due,
    /// Also that which a rollback of an external database would need.
    All,
}

/// Flags that the commit path sets and the collector clears.
#[derive(Debug, Default)]
pub struct Activity {
    /// The tree has changed since the last checkpoint.
    changed: AtomicBool,
    /// Objects may have become garbage since the last collection.
    garbage: AtomicBool,
    /// An audit is wanted soon.
    audit: AtomicBool,
    /// The number of requests for space; the collector is the only receiver.
    requested: watch::Sender<u64>,
    /// The number of those requests that the collector has served.
    served: watch::Sender<u64>,
    /// The number of the last request for [`Garbage::All`].
    requested_all: AtomicU64,
    /// The result of the last pass that has covered each kind of [`Garbage`].
    collected: Mutex<[Option<Result<u64>>; 2]>,
    /// The objects whose reference counts have changed; `None` if that is not known.
    recounted: Mutex<Option<Vec<ObjectName>>>,
    wake: Notify,
    /// The rows for the copy of the metadata in a bucket or in the file stores.
    pub changes: ChangeLog,
    /// How far that copy has come.
    pub copy: CopyProgress,
    /// What the file stores need a new record of.
    pub groups: ChangedGroups,
    /// How commits and background tasks have fared.
    #[doc(hidden)]
    pub outcomes: Outcomes,
    /// The changes for mounts that raise events.
    pub(crate) feed: Arc<Feed>,
}

impl Activity {
    /// Records a committed batch.
    pub(crate) fn committed(&self, batch: &Batch) {
        self.changes.record(batch);
        self.groups.committed(batch);
        if !batch.inodes.is_empty() || !batch.stripes.is_empty() {
            self.set(&self.changed);
        }
        if batch.counts.values().flatten().any(|count| count.is_garbage()) {
            self.expect_garbage();
        }
        if !batch.counts.is_empty() {
            let mut recounted = self.recounted.lock();
            recounted.take_if(|objects| objects.len() + batch.counts.len() > RECOUNTED_MAX);
            if let Some(objects) = &mut *recounted {
                objects.extend(batch.counts.keys());
            }
        }
    }

    /// The objects whose reference counts have changed since the last call; `None` at the first
    /// call and after too many changes.
    pub fn take_recounted(&self) -> Option<Vec<ObjectName>> {
        self.recounted.lock().replace(Vec::new())
    }

    /// Requests a collection.
    pub fn expect_garbage(&self) {
        self.set(&self.garbage);
    }

    /// Requests an audit.
    pub fn request_audit(&self) {
        self.set(&self.audit);
    }

    /// Has the collector delete all garbage now, whatever its age, and waits for that.
    pub async fn reclaim_space(&self) {
        // The collector logs its failures.
        let _ = self.collect(Garbage::All).await;
    }

    /// Has the collector delete garbage now, and fails unless it has. Returns the bytes that only
    /// their delay keeps, or with [`Garbage::All`] those that are held; `None` if no collector runs.
    pub(crate) async fn collect(&self, garbage: Garbage) -> Result<Option<u64>> {
        if self.requested.receiver_count() == 0 {
            return Ok(None);
        }
        let (mut request, mut served) = (0, self.served.subscribe());
        self.requested.send_modify(|count| {
            *count += 1;
            request = *count;
            if garbage == Garbage::All {
                self.requested_all.store(request, Ordering::Release);
            }
        });
        tokio::time::timeout(RECLAIM_WAIT, served.wait_for(|n| *n >= request))
            .await
            .map(drop)
            .map_err(|_| FsError::new(Code::Unavailable, "the collection has not finished"))?;
        self.collected.lock()[garbage as usize].clone().transpose()
    }

    /// What the first `count` requests for space still wait for.
    #[doc(hidden)]
    pub fn wanted_by(&self, count: u64) -> Option<Garbage> {
        let served = *self.served.borrow();
        let is_all = self.requested_all.load(Ordering::Acquire) > served;
        (count > served).then_some(if is_all { Garbage::All } else { Garbage::Due })
    }

    /// Sets the result of [`collect`](Self::collect) for the requests that are served next.
    #[doc(hidden)]
    pub fn note_collected(&self, garbage: Garbage, result: Result<u64>) {
        self.collected.lock()[garbage as usize] = Some(result);
    }

    /// Receives the number of requests for space.
    pub fn space_requests(&self) -> watch::Receiver<u64> {
        self.requested.subscribe()
    }

    /// Ends the wait of the first `count` requests for space.
    pub fn serve_space_requests(&self, count: u64) {
        self.served.send_replace(count);
    }

    /// Whether an audit was requested since the last call.
    pub fn take_audit(&self) -> bool {
        self.audit.swap(false, Ordering::AcqRel)
    }

    fn set(&self, flag: &AtomicBool) {
        if !flag.swap(true, Ordering::AcqRel) {
            self.wake.notify_one();
        }
    }

    /// Waits until a flag has been set.
    pub async fn wait(&self) {
        self.wake.notified().await;
    }

    /// Whether the tree has changed since the last call.
    pub fn take_changed(&self) -> bool {
        self.changed.swap(false, Ordering::AcqRel)
    }

    /// Whether a collection was requested since the last call.
    pub fn take_garbage(&self) -> bool {
        self.garbage.swap(false, Ordering::AcqRel)
    }
}
