//! Decides when to list a directory whose names are being looked up one by one. Does no I/O.
//!
//! A lookup costs a round trip, a listing entry only a fraction of one. A listing that costs at
//! most a few times the lookups so far wastes little if it is useless, and otherwise saves all
//! further lookups. Each listing resets the count.

use dfs_core::Ino;
use lru::LruCache;
use std::num::NonZeroUsize;

/// Lookups before a directory is listed.
const LOOKUPS_MIN: u64 = 4;
/// Entries that one lookup pays for.
pub(crate) const ENTRIES_PER_LOOKUP: u64 = 32;
/// Larger directories are not listed, because their entries would evict too much.
pub const ENTRIES_MAX: u64 = 16_384;
/// Directories whose lookups are counted.
const DIRS_MAX: usize = 1024;
/// Maximum concurrent listings.
const CONCURRENCY_MAX: usize = 4;

/// Lookup misses per directory.
#[derive(Debug)]
pub(in crate::metadata) struct Prefetch {
    stamp: LruCache<Ino, u64>,
    /// Directories being listed.
    listed: Vec<Ino>,
}

impl Prefetch {
    pub(in crate::metadata) fn new() -> Prefetch {
        let stamp = NonZeroUsize::new(DIRS_MAX).map_or_else(LruCache::unbounded, LruCache::new);
        Prefetch { stamp, listed: Vec::new() }
    }

    /// Records a lookup miss in `dir`, which has `entries` entries. Returns true if it should be
    /// listed now; call [`listed`](Prefetch::listed) afterwards.
    pub(in crate::metadata) fn stamp(&mut self, dir: Ino, entries: u64) -> bool {
        let stamp = self.stamp.get_or_insert_mut(dir, || 0);
        *stamp = stamp.saturating_add(1);
        let due = *stamp >= LOOKUPS_MIN
            && entries <= stamp.saturating_mul(ENTRIES_PER_LOOKUP).min(ENTRIES_MAX);
        if !due || self.listed.len() >= CONCURRENCY_MAX || self.listed.contains(&dir) {
            return false;
        }
        *stamp = 0;
        self.listed.push(dir);
        true
    }

    /// The listing has ended, successfully or not. Lookups during it do not count.
    pub(in crate::metadata) fn listed(&mut self, dir: Ino) {
        self.listed.retain(|other| *other != dir);
        if let Some(stamp) = self.stamp.peek_mut(&dir) {
            *stamp = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookups_until_listed(prefetch: &mut Prefetch, dir: Ino, entries: u64) -> Option<usize> {
        (1..=10_000).find(|_| prefetch.stamp(dir, entries))
    }

    #[test]
    fn directory_is_listed_when_its_lookups_cost_as_much() {
        let mut prefetch = Prefetch::new();
        for (dir, entries, want) in
            [(1, 0, Some(4)), (2, 128, Some(4)), (3, 129, Some(5)), (4, 16_384, Some(512))]
        {
            assert_eq!(lookups_until_listed(&mut prefetch, Ino(dir), entries), want);
            prefetch.listed(Ino(dir));
            // The count restarts for the next listing.
            assert_eq!(lookups_until_listed(&mut prefetch, Ino(dir), entries), want);
            prefetch.listed(Ino(dir));
        }
        assert_eq!(lookups_until_listed(&mut prefetch, Ino(5), ENTRIES_MAX + 1), None);
    }

    /// A lookup reply may arrive just as the listing has cached all names.
    #[test]
    fn regression_lookups_during_a_listing_do_not_start_the_next() {
        let mut prefetch = Prefetch::new();
        assert_eq!(lookups_until_listed(&mut prefetch, Ino(1), 128), Some(4));
        assert!((0..100).all(|_| !prefetch.stamp(Ino(1), 128)));
        prefetch.listed(Ino(1));
        assert_eq!(lookups_until_listed(&mut prefetch, Ino(1), 128), Some(4));
    }

    #[test]
    fn few_directories_are_listed_at_once_and_each_once() {
        let mut prefetch = Prefetch::new();
        for dir in 1..=CONCURRENCY_MAX as u64 {
            assert!(lookups_until_listed(&mut prefetch, Ino(dir), 10).is_some());
        }
        assert_eq!(lookups_until_listed(&mut prefetch, Ino(1), 10), None);
        assert_eq!(lookups_until_listed(&mut prefetch, Ino(99), 10), None);
        prefetch.listed(Ino(1));
        assert!(prefetch.stamp(Ino(99), 10));
    }
}
