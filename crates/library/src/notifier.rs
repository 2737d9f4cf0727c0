//! Change notifications from the server, which wake up watches.

use dfs_client::kernel::{KernelCache, StaleEntry};
use dfs_core::Ino;
use dfs_core::range::Range;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

/// Counts invalidations. It takes the place of a mount's kernel cache but caches nothing.
#[derive(Default)]
pub(crate) struct ChangeNotifier {
    count: Mutex<u64>,
    changed: Condvar,
}

impl ChangeNotifier {
    /// The number of invalidations so far.
    pub fn count(&self) -> u64 {
        *self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits at most `time` for the count to exceed `known`.
    pub fn wait(&self, known: u64, time: Duration) {
        let count = self.count.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.changed.wait_timeout_while(count, time, |count| *count == known);
        drop(waited);
    }

    fn notify(&self) {
        *self.count.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        self.changed.notify_all();
    }
}

impl KernelCache for ChangeNotifier {
    fn forget_attr(&self, _: Ino) {
        self.notify();
    }

    fn forget_entries(&self, _: Vec<StaleEntry>, _: Vec<Ino>, done: Box<dyn FnOnce() + Send>) {
        self.notify();
        done();
    }

    fn forget_pages(&self, _: Ino, _: Range, done: Box<dyn FnOnce() + Send>) {
        self.notify();
        done();
    }

    fn bump_epoch(&self) {
        self.notify();
    }
}
