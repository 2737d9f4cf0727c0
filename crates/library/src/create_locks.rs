//! Orders the creation of a file before other threads' opens of it.
//!
//! A new file comes with its lease. A thread that requests the lease before the creating thread has
//! installed it would take that thread's writes for the remains of an earlier lease. On a mount,
//! the kernel's directory lock prevents this.

use dfs_client::interrupt;
use dfs_core::{Code, FsError, Result};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;

/// Locks that the names are spread over.
const LOCKS: usize = 256;
/// Longest wait for another thread, whose own call fails sooner.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The names that threads are creating.
pub(crate) struct CreateLocks {
    hasher: RandomState,
    locks: Vec<Mutex<()>>,
}

impl CreateLocks {
    pub fn new() -> CreateLocks {
        CreateLocks {
            hasher: RandomState::new(),
            locks: (0..LOCKS).map(|_| Mutex::new(())).collect(),
        }
    }

    /// Waits until no other thread creates a file with this name. Errors: `Interrupted`, `Busy`.
    pub async fn lock(&self, name: &[u8]) -> Result<MutexGuard<'_, ()>> {
        let lock = &self.locks[self.hasher.hash_one(name) as usize % LOCKS];
        let busy = |_| FsError::new(Code::Busy, "another thread is still creating a file");
        interrupt::wait(timeout(WAIT_MAX, lock.lock())).await?.map_err(busy)
    }
}
