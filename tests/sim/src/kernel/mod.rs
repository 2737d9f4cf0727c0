//! A model of the Linux kernel above a mount: what it caches and for how long, which locks a system
//! call holds while it waits for the file system, and how it handles notifications (`fs/fuse/` of
//! Linux 6.16).
//!
//! | here | in Linux |
//! |---|---|
//! | `Locks::inode` | `i_rwsem`: changes of a directory's names, writes; shared by lookups |
//! | `Locks::pages` | the locks of its pages: shared by reads and writes through them |
//! | `Locks::written` | `PG_writeback`: a flush waits for the writeback in flight |

mod cache;
mod calls;
mod files;
mod listing;
mod names;
mod sink;

pub use cache::Stat;
pub use calls::Outcome;
pub use files::{MODE, Open};
pub use names::DIR_MODE;
pub use sink::KernelHandle;

use crate::machine;
use cache::Cache;
use dfs_client::vfs::{Entry, Vfs};
use dfs_core::Ino;
use dfs_fuse::notifier::RecentInodes;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, RwLock};

/// A program that was woken runs within this time.
const WOKEN: Duration = Duration::from_millis(5);

/// The kernel of one machine with one mount.
pub struct Kernel {
    vfs: Arc<Vfs>,
    arriving: Arc<RecentInodes>,
    cache: Mutex<Cache>,
    locks: Mutex<BTreeMap<Ino, Locks>>,
}

#[derive(Clone, Default)]
struct Locks {
    inode: Arc<RwLock<()>>,
    pages: Arc<RwLock<()>>,
    written: Arc<AsyncMutex<()>>,
    /// The number of failed write-backs, which msync(2) reports to every open file.
    failures: Arc<AtomicU64>,
}

impl Kernel {
    /// A kernel with empty caches.
    pub fn new(vfs: Arc<Vfs>) -> Arc<Kernel> {
        let (arriving, locks) = Default::default();
        let cache = Mutex::new(Cache::of(vfs.root()));
        Arc::new(Kernel { vfs, arriving, cache, locks })
    }

    /// The mount, for handles in strict mode, of which the kernel caches nothing.
    pub fn vfs(&self) -> &Vfs {
        &self.vfs
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The locks of an inode. The inode is not evicted while a clone of them exists.
    fn locks(&self, ino: Ino) -> Locks {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        locks.entry(ino).or_default().clone()
    }

    /// Simulates memory pressure.
    pub fn shrink(&self) {
        let locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        let is_used =
            |ino| locks.get(&ino).is_some_and(|locks| Arc::strong_count(&locks.inode) > 1);
        for ino in self.cache().shrink(is_used) {
            self.arriving.left(ino);
            self.vfs.forget(ino, 1);
        }
    }

    /// The driver replies with an entry, through which the kernel learns of an inode.
    async fn record_entry(&self, entry: &Entry) {
        self.arriving.record_sent(entry.attr.ino);
        woken().await;
    }
}

/// The scheduling delay between a reply and the program running again.
async fn woken() {
    tokio::time::sleep(machine::turn().min(WOKEN)).await;
}
