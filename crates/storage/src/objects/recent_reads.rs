//! Tracks recent reads. Clients cache what they read, so only data that is requested a second time
//! is worth keeping in the page cache.

use dfs_core::extent::ObjectName;
use dfs_core::limits::READ_ONCE;
use lru::LruCache;
use parking_lot::Mutex;
use std::num::NonZeroUsize;

/// The last requests, by object and offset.
pub(super) struct RecentReads(Mutex<LruCache<(ObjectName, u64), ()>>);

impl RecentReads {
    pub(super) fn new() -> RecentReads {
        let most = NonZeroUsize::new(READ_ONCE);
        RecentReads(Mutex::new(most.map_or_else(LruCache::unbounded, LruCache::new)))
    }

    /// Records a read of the object at `off`. Returns true if there was no such read recently.
    pub(super) fn is_first(&self, name: ObjectName, off: u64) -> bool {
        self.0.lock().put((name, off), ()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::Ino;

    #[test]
    fn only_recent_reads_are_remembered() {
        let reads = RecentReads::new();
        let name = |n| ObjectName { ino: Ino(1), born: 1, n };
        assert!(reads.is_first(name(0), 0) && reads.is_first(name(0), 1));
        assert!(!reads.is_first(name(0), 0));
        (1..=READ_ONCE as u32).for_each(|n| assert!(reads.is_first(name(n), 0)));
        assert!(reads.is_first(name(0), 0));
    }
}
