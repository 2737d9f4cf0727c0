//! What the server tells of changes, for those who wait for one.

use dfs_client::kernel::{KernelCache, StaleEntry};
use dfs_core::Ino;
use dfs_core::range::Range;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

/// Counts the messages that something has changed. It stands where a mount has the kernel, and keeps nothing.
#[derive(Default)]
pub(crate) struct News {
    count: Mutex<u64>,
    more: Condvar,
}

impl News {
    /// How many there were.
    pub fn count(&self) -> u64 {
        *self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until there were more than `known`, for at most `time`.
    pub fn wait(&self, known: u64, time: Duration) {
        let count = self.count.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.more.wait_timeout_while(count, time, |count| *count == known);
        drop(waited);
    }

    fn tell(&self) {
        *self.count.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        self.more.notify_all();
    }
}

impl KernelCache for News {
    fn forget_attr(&self, _: Ino) {
        self.tell();
    }

    fn forget_entries(&self, _: Vec<StaleEntry>, _: Vec<Ino>, done: Box<dyn FnOnce() + Send>) {
        self.tell();
        done();
    }

    fn forget_pages(&self, _: Ino, _: Range, done: Box<dyn FnOnce() + Send>) {
        self.tell();
        done();
    }

    fn bump_epoch(&self) {
        self.tell();
    }
}
