//! Detects a long listing that has outlived the attributes of its entries, for example after another
//! client's `chmod -R`. `ls -l` would look those entries up one by one.

use super::entries::{Dir, Node};
use super::listing::Item;
use super::table::Table;

/// The entries of a long listing. A shorter one is fetched again after a few lookups.
pub(super) const LONG: usize = 8192;
/// Entries whose attributes are checked.
const SAMPLES: usize = 128;
/// With more samples missing, a new listing costs less than the lookups.
const MISSING_MAX: usize = SAMPLES / 16;

/// Whether the listing of a directory is long and has lost many of its attributes.
pub(super) fn has_lost_attrs(nodes: &Table<Node>, dir: &Dir) -> bool {
    !dir.names_only && dir.listing.as_ref().is_some_and(|it| lacks_attrs(nodes, &it.items))
}

/// Whether the listing is long and many of its attributes are not cached.
pub(super) fn lacks_attrs(nodes: &Table<Node>, items: &[Item]) -> bool {
    let is_missing = |item: &&Item| nodes.peek(&item.ino).is_none_or(|node| node.attr.is_none());
    items.len() >= LONG
        && items.iter().step_by(items.len() / SAMPLES).filter(is_missing).count() > MISSING_MAX
}
