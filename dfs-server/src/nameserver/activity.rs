//! Tells the garbage collector when there is work, so that an idle server stays asleep.

use crate::metastore::Batch;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// Flags that the commit path sets and the collector clears.
#[derive(Debug, Default)]
pub struct Activity {
    /// The tree has changed since the last checkpoint.
    changed: AtomicBool,
    /// Objects may have become garbage since the last collection.
    garbage: AtomicBool,
    wake: Notify,
}

impl Activity {
    /// Records a committed batch.
    pub(super) fn committed(&self, batch: &Batch) {
        if !batch.inodes.is_empty() || !batch.stripes.is_empty() {
            self.set(&self.changed);
        }
        if batch.counts.values().flatten().any(|count| count.is_garbage()) {
            self.expect_garbage();
        }
    }

    /// Requests a collection.
    pub fn expect_garbage(&self) {
        self.set(&self.garbage);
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
