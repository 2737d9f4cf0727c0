//! Changes acknowledged to programs before the server has replied
//! (`docs/internals/design/delegated-directories.md`).
//!
//! Invariant: *a change in a delegated directory is acknowledged once it is sent, and reaches the
//! server before anyone else can observe the directory.* Its effect is overlaid on the cached
//! metadata (`metadata/overlay`). Every other request waits for all such changes
//! (`Client::send_pending_changes`), and so does the release of the delegation.
//!
//! | Module | State |
//! |---|---|
//! | [`creates`] | deferred creates |
//! | [`queue`] | the changes in flight: their order, and those that a refusal cancels |
//! | [`queue::fences`] | past refusals, for changes that reach the queue later |
//! | [`journal`] | all of these on disk; [`replay`] completes them after a crash |
//! | [`unflushed`] | acknowledged changes that may not survive a power loss of the server |
//!
//! Namespace changes other than file creation enter through `client/early.rs`.

pub(crate) mod compat;
pub(crate) mod creates;
pub(crate) mod journal;
pub(crate) mod queue;
pub(crate) mod replay;
pub(crate) mod unflushed;

use dfs_core::refusals::Refusals;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// All state about changes that the server has not confirmed or flushed.
pub(crate) struct Pending {
    pub(crate) creates: creates::Creates,
    pub(crate) queue: Arc<queue::Queue>,
    /// The errors of undone changes, for the next `fsync`.
    pub(crate) refusals: Mutex<Refusals>,
    pub(crate) unflushed: unflushed::Unflushed,
    /// The mount has the option `sync` or `dirsync`.
    is_synchronous: AtomicBool,
}

impl Default for Pending {
    fn default() -> Pending {
        let queue = Arc::new(queue::Queue::default());
        Pending {
            creates: creates::Creates::new(&queue),
            queue,
            refusals: Mutex::default(),
            unflushed: unflushed::Unflushed::default(),
            is_synchronous: AtomicBool::new(false),
        }
    }
}

impl Pending {
    /// Whether every change waits until the server has made it durable.
    pub(crate) fn is_synchronous(&self) -> bool {
        self.is_synchronous.load(Ordering::Relaxed)
    }

    pub(crate) fn set_synchronous(&self) {
        self.is_synchronous.store(true, Ordering::Relaxed);
    }
}
