//! Keeps a long listing in the cache together with the attributes of its entries.
//!
//! A long listing needs room that a full cache does not free while the pages arrive. Once cached,
//! it may outlive its attributes, and `ls -l` would then look up the entries one by one.

use super::cache::{Cache, Headroom};
use super::listing::{Item, LISTING_MAX, Listing};
use super::{EXCESS, NAMES_MAX, NODES_MAX};
use dfs_core::Ino;

/// Entries whose attributes are checked.
const SAMPLES: usize = 128;
/// With more samples missing, a new listing costs less than the lookups.
const MISSING_MAX: usize = SAMPLES / 16;

const _: () = assert!(LISTING_MAX + EXCESS <= NODES_MAX && 2 * LISTING_MAX <= NAMES_MAX);

impl Cache {
    /// Follows each attempt to store a listing. If a long one was refused, makes room for the next
    /// attempt.
    pub(super) fn after_listing(&mut self, dir: Ino, listing: &Listing) {
        let items = &listing.items;
        let names_only = self.lacks_attrs(items);
        let known = self.dirs.peek_mut(&dir);
        let weight = known.as_ref().map_or(0, |known| known.weight());
        match known.filter(|known| known.listing.as_ref().is_some_and(|l| l.id == listing.id)) {
            Some(known) => known.names_only = names_only,
            None if (EXCESS..=LISTING_MAX).contains(&items.len()) => {
                let nodes = items.len() - self.promote_attrs(items);
                self.headroom =
                    Headroom { nodes, weight: (2 * items.len()).saturating_sub(weight) };
            }
            None => {}
        }
    }

    /// Drops a long listing that has lost many of its attributes, so that both are fetched again.
    pub(super) fn drop_listing_without_attrs(&mut self, dir: Ino) {
        let known = self.dirs.peek(&dir).filter(|known| !known.names_only);
        let listing = known.and_then(|known| known.listing.as_ref());
        if let Some(listing) = listing.filter(|l| self.lacks_attrs(&l.items)).cloned() {
            self.promote_attrs(&listing.items);
            self.drop_listing(dir);
        }
    }

    /// Whether the listing is long and many of its attributes are not cached.
    fn lacks_attrs(&self, items: &[Item]) -> bool {
        let is_missing =
            |item: &&Item| self.nodes.peek(&item.ino).is_none_or(|node| node.attr.is_none());
        items.len() >= EXCESS
            && items.iter().step_by(items.len() / SAMPLES).filter(is_missing).count() > MISSING_MAX
    }

    /// Makes the cached entries the last to be evicted, and returns their number.
    fn promote_attrs(&mut self, items: &[Item]) -> usize {
        items.iter().filter(|item| self.nodes.get(&item.ino).is_some()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{name, promised};
    use super::super::{FIRST_COOKIE, Metadata, plain_attr};
    use super::*;
    use crate::clock::ManualClock;
    use dfs_core::Seq;
    use dfs_core::attr::Kind;
    use std::ops::Range;
    use std::sync::Arc;
    use std::time::Duration;

    const DIR: Ino = Ino(5);
    const ENTRIES: Range<u64> = 1_000_000..1_100_000;

    fn new_cache() -> Metadata {
        Metadata::new(Arc::new(ManualClock::new(Duration::ZERO)))
    }

    /// The periodic eviction, which the server confirms.
    fn evict(metadata: &Metadata) {
        let released = metadata.release_promises(0);
        if !released.is_empty() {
            metadata.release_confirmed(&released.attrs, &released.dirs);
        }
    }

    fn stat(metadata: &Metadata, inos: Range<u64>) {
        for ino in inos {
            metadata.store_attr(metadata.stamp(), &promised(1), plain_attr(Ino(ino), Kind::File));
            if ino.is_multiple_of(4096) {
                evict(metadata);
            }
        }
        evict(metadata);
    }

    /// Receives a listing, with an eviction before its last page and another afterwards.
    fn list(metadata: &Metadata, inos: Range<u64>, with_attrs: bool) {
        let stamp = metadata.stamp();
        for ino in inos.clone().filter(|_| with_attrs) {
            metadata.store_attr(stamp, &promised(1), plain_attr(Ino(ino), Kind::File));
        }
        evict(metadata);
        let item =
            |n| Item { name: name(n), ino: Ino(n), kind: Kind::File, cookie: FIRST_COOKIE + n };
        let listing = Listing::new(0, Arc::new(inos.map(item).collect()));
        metadata.store_listing(stamp, Seq(1), DIR, listing);
        evict(metadata);
    }

    fn is_complete(metadata: &Metadata, mut inos: Range<u64>) -> bool {
        metadata.listing(DIR).is_some() && inos.all(|ino| metadata.attr(Ino(ino)).is_some())
    }

    #[test]
    fn long_listing_is_cached_until_its_attributes_are_evicted() {
        let metadata = new_cache();
        list(&metadata, ENTRIES, true);
        assert!(is_complete(&metadata, ENTRIES));
        stat(&metadata, 10..32_000);
        assert!(metadata.listing(DIR).is_some(), "few attributes are missing");
        stat(&metadata, 32_000..50_000);
        assert!(metadata.listing(DIR).is_none());
    }

    #[test]
    fn long_listing_enters_a_full_cache_at_the_second_attempt() {
        let (metadata, entries) = (new_cache(), ENTRIES.start..ENTRIES.start + 30_000);
        stat(&metadata, 10..10 + NODES_MAX as u64);
        for _ in 0..2 {
            list(&metadata, entries.clone(), true);
            assert!(metadata.cache().nodes.len() <= NODES_MAX);
        }
        assert!(is_complete(&metadata, entries));
    }

    #[test]
    fn long_listing_without_attributes_stays_cached() {
        let metadata = new_cache();
        list(&metadata, 10..10 + EXCESS as u64, false);
        assert!(metadata.listing(DIR).is_some());
    }
}
