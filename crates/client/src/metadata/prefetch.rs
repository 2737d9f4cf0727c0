//! Decides when to list a directory whose names are being looked up one by one. Does no I/O.
//!
//! A lookup costs a round trip, a listing entry only a fraction of one. A listing that costs at
//! most a few times the lookups so far wastes little if it is useless, and otherwise saves all
//! further lookups. Each listing resets the count.

use dfs_core::Ino;

/// Lookups before a directory is listed.
const LOOKUPS_MIN: u64 = 4;
/// Entries that one lookup pays for.
pub(crate) const ENTRIES_PER_LOOKUP: u64 = 32;
/// Maximum concurrent listings.
const CONCURRENCY_MAX: usize = 4;

/// Maximum repetitions of listings that other clients' changes keep out of the cache.
const RELISTINGS_MAX: u8 = 6;
/// Entries up to which a listing costs one round trip.
const RELISTED_ENTRIES_MAX: u64 = 1000;

/// Whether to repeat a listing of `entries` entries that has overlapped another client's change.
/// Clients that wait for each other fall into step, so the next lookup would overlap one too.
pub(super) fn may_relist(relistings: &mut u8, entries: u64) -> bool {
    let may = *relistings < RELISTINGS_MAX && entries <= RELISTED_ENTRIES_MAX;
    *relistings += u8::from(may);
    may
}

/// The directories that are being listed.
#[derive(Debug, Default)]
pub(super) struct Prefetch {
    listed: Vec<Ino>,
}

impl Prefetch {
    /// Adds a lookup to the `misses` of `dir`, which has `entries` entries. Returns true if it should
    /// be listed now; call [`listed`](Prefetch::listed) afterwards. Lookups until then do not count.
    pub(super) fn missed(&mut self, dir: Ino, misses: &mut u64, entries: u64) -> bool {
        if self.listed.contains(&dir) {
            return false;
        }
        *misses += 1;
        let due = *misses >= LOOKUPS_MIN && entries <= misses.saturating_mul(ENTRIES_PER_LOOKUP);
        if !due || self.listed.len() >= CONCURRENCY_MAX {
            return false;
        }
        *misses = 0;
        self.listed.push(dir);
        true
    }

    /// The listing has ended, successfully or not.
    pub(super) fn listed(&mut self, dir: Ino) {
        self.listed.retain(|other| *other != dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;

    #[derive(Default)]
    struct Fixture(Prefetch, HashMap<Ino, u64>);

    impl Fixture {
        fn missed(&mut self, dir: Ino, entries: u64) -> bool {
            self.0.missed(dir, self.1.entry(dir).or_default(), entries)
        }
    }

    fn lookups_until_listed(prefetch: &mut Fixture, dir: Ino, entries: u64) -> Option<usize> {
        (1..=10_000).find(|_| prefetch.missed(dir, entries))
    }

    #[test]
    fn directory_is_listed_when_its_lookups_cost_as_much() {
        let mut prefetch = Fixture::default();
        for (dir, entries, want) in
            [(1, 0, Some(4)), (2, 128, Some(4)), (3, 129, Some(5)), (4, 16_384, Some(512))]
        {
            assert_eq!(lookups_until_listed(&mut prefetch, Ino(dir), entries), want);
            prefetch.0.listed(Ino(dir));
            // The count restarts for the next listing.
            assert_eq!(lookups_until_listed(&mut prefetch, Ino(dir), entries), want);
            prefetch.0.listed(Ino(dir));
        }
    }

    /// A lookup reply may arrive just as the listing has cached all names.
    #[test]
    fn regression_lookups_during_a_listing_do_not_start_the_next() {
        let mut prefetch = Fixture::default();
        assert_eq!(lookups_until_listed(&mut prefetch, Ino(1), 128), Some(4));
        assert!((0..100).all(|_| !prefetch.missed(Ino(1), 128)));
        prefetch.0.listed(Ino(1));
        assert_eq!(lookups_until_listed(&mut prefetch, Ino(1), 128), Some(4));
    }

    #[test]
    fn only_short_listings_are_repeated_and_only_a_few_times() {
        let mut relistings = 0;
        assert!(!may_relist(&mut relistings, RELISTED_ENTRIES_MAX + 1));
        let repeated = (0..1000).filter(|_| may_relist(&mut relistings, 10)).count();
        assert_eq!(repeated, usize::from(RELISTINGS_MAX));
    }

    #[test]
    fn few_directories_are_listed_at_once_and_each_once() {
        let mut prefetch = Fixture::default();
        for dir in 1..=CONCURRENCY_MAX as u64 {
            assert!(lookups_until_listed(&mut prefetch, Ino(dir), 10).is_some());
        }
        assert_eq!(lookups_until_listed(&mut prefetch, Ino(1), 10), None);
        assert_eq!(lookups_until_listed(&mut prefetch, Ino(99), 10), None);
        prefetch.0.listed(Ino(1));
        assert!(prefetch.missed(Ino(99), 10));
    }
}
