//! Keeps a long listing in the cache together with the attributes of its entries.
//!
//! A long listing needs room that a full cache does not free while the pages arrive. Once cached,
//! it may outlive its attributes, and `ls -l` would then look up the entries one by one.

use super::entries::{Dir, Node};
use super::listing::{Item, LISTING_MAX, Listing};
use super::{EXCESS, NAMES_MAX, NODES_MAX};
use dfs_core::Ino;
use lru::LruCache;

/// Entries whose attributes are checked.
const SAMPLES: usize = 128;
/// With more samples missing, a new listing costs less than the lookups.
const MISSING_MAX: usize = SAMPLES / 16;

const _: () = assert!(LISTING_MAX + EXCESS <= NODES_MAX && 2 * LISTING_MAX <= NAMES_MAX);

/// Room that the next eviction frees below the limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Headroom {
    pub(super) nodes: usize,
    pub(super) weight: usize,
}

/// Follows each attempt to store a listing in `known`. If a long one was refused, returns the room
/// that the next attempt needs.
pub(super) fn after_store(
    nodes: &mut LruCache<Ino, Node>,
    known: Option<&mut Dir>,
    listing: &Listing,
) -> Option<Headroom> {
    let items = &listing.items;
    let weight = known.as_ref().map_or(0, |known| known.weight());
    if let Some(known) =
        known.filter(|known| known.listing.as_ref().is_some_and(|l| l.id == listing.id))
    {
        known.names_only = lacks_attrs(nodes, items);
        return None;
    }
    (EXCESS..=LISTING_MAX).contains(&items.len()).then(|| Headroom {
        nodes: items.len() - promote_attrs(nodes, items),
        weight: (2 * items.len()).saturating_sub(weight),
    })
}

/// The listing of a directory, if it is long and has lost many of its attributes.
pub(super) fn without_attrs<'a>(nodes: &LruCache<Ino, Node>, dir: &'a Dir) -> Option<&'a Listing> {
    dir.listing.as_ref().filter(|listing| !dir.names_only && lacks_attrs(nodes, &listing.items))
}

/// Whether the listing is long and many of its attributes are not cached.
fn lacks_attrs(nodes: &LruCache<Ino, Node>, items: &[Item]) -> bool {
    let is_missing = |item: &&Item| nodes.peek(&item.ino).is_none_or(|node| node.attr.is_none());
    items.len() >= EXCESS
        && items.iter().step_by(items.len() / SAMPLES).filter(is_missing).count() > MISSING_MAX
}

/// Makes the cached entries the last to be evicted, and returns their number.
pub(super) fn promote_attrs(nodes: &mut LruCache<Ino, Node>, items: &[Item]) -> usize {
    items.iter().filter(|item| nodes.get(&item.ino).is_some()).count()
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
