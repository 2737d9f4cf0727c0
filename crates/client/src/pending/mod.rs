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
//! | [`backlog`] | the amount of closed data in flight |
//! | [`queue`] | the changes in flight: their order, and those that a refusal cancels |
//! | [`queue::fences`] | past refusals, for changes that reach the queue later |
//! | [`holders`] | the programs whose changes rely on exclusive locks |
//! | [`journal`] | all of these on disk; [`replay`] completes them after a crash |
//! | [`checkpoint`] | the part of the journal that survives a power loss |
//! | [`unflushed`] | acknowledged changes that may not survive a power loss of the server |
//!
//! Namespace changes other than file creation enter through `client/early.rs`.

mod backlog;
mod checkpoint;
pub(crate) mod compat;
pub(crate) mod creates;
pub(crate) mod holders;
pub(crate) mod journal;
pub(crate) mod queue;
pub(crate) mod replay;
pub(crate) mod unflushed;

use crate::handover::{Key, Kind, Table};
use dfs_core::refusals::Refusals;
use dfs_core::{BootTime, FsError, Ino, Result};
use dfs_proto::{fail, v1};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// All state about changes that the server has not confirmed or flushed.
pub(crate) struct Pending {
    pub(crate) backlog: Mutex<backlog::Backlog>,
    pub(crate) creates: creates::Creates,
    pub(crate) holders: holders::Holders,
    pub(crate) queue: Arc<queue::Queue>,
    /// The errors of undone changes, for the next `fsync`.
    refusals: Mutex<Refusals>,
    pub(crate) unflushed: unflushed::Unflushed,
    /// The mount has the option `sync` or `dirsync`.
    is_synchronous: AtomicBool,
}

impl Pending {
    /// The state that `table` lists.
    pub(crate) fn new(table: Table) -> Pending {
        let mut refusals = Refusals::default();
        for (Key(_, ino, _), cause) in table.all::<v1::Fail>(Kind::Refusal) {
            refusals.add(&[Ino(ino)], &fail::from_wire(&cause));
        }
        let is_synchronous = table.get::<()>(Kind::Dirsync.only()).is_some().into();
        let queue = Arc::new(queue::Queue::new(table));
        Pending {
            backlog: Mutex::default(),
            creates: creates::Creates::new(&queue),
            holders: holders::Holders::new(&queue),
            queue,
            refusals: Mutex::new(refusals),
            unflushed: unflushed::Unflushed::default(),
            is_synchronous,
        }
    }

    /// See [`backlog::Backlog::admits`].
    pub(crate) fn admits_early_close(&self, now: BootTime, bytes: u64) -> bool {
        bytes == 0 || self.backlog.lock().admits(now, bytes)
    }

    /// Records that an acknowledged change of these inodes was undone.
    pub(crate) fn refuse(&self, inos: &[Ino], cause: &FsError) {
        for ino in inos {
            self.queue.table.put(Kind::Refusal.of(ino.0), || fail::to_wire(cause));
        }
        self.refusals.lock().add(inos, cause);
    }

    /// See [`Refusals::report`].
    pub(crate) fn report(&self, ino: Ino, handle: u64, newest: u64) -> Result<()> {
        let reported = self.refusals.lock().report(ino, handle, newest);
        // Later, because a kill may prevent this report.
        reported.inspect_err(|_| self.queue.table.remove_later(Kind::Refusal.of(ino.0)))
    }

    /// See [`Refusals::report_all`].
    pub(crate) fn report_all(&self) -> Result<()> {
        let table = &self.queue.table;
        table.all::<()>(Kind::Refusal).into_iter().for_each(|(key, ())| table.remove_later(key));
        self.refusals.lock().report_all()
    }

    /// Whether every change waits until the server has made it durable.
    pub(crate) fn is_synchronous(&self) -> bool {
        self.is_synchronous.load(Ordering::Relaxed)
    }

    pub(crate) fn set_synchronous(&self) {
        self.queue.table.put(Kind::Dirsync.only(), || ());
        self.is_synchronous.store(true, Ordering::Relaxed);
    }
}
