//! The compaction of one contiguous range, for programs written against release 6834e99.

use super::{Extent, ObjectName, compaction, merge, plan};
use crate::limits::COMPACT_EXTENTS;
use crate::range::Range;

/// Whether a stripe has more than [`COMPACT_EXTENTS`] extents or `COMPACT_INLINE` inline bytes.
#[deprecated = "use `compaction::pack_inline` and `compaction::rewrite`"]
pub fn needs_compaction(stripe: &[Extent]) -> bool {
    stripe.len() > COMPACT_EXTENTS || compaction::pack_inline(stripe).is_some()
}

/// The part of a stripe to copy into an object: all of it if it has many extents, and otherwise
/// the extents from the first inline one to the last.
#[deprecated = "use `compaction::pack_inline` and `compaction::rewrite`"]
pub fn part_to_compact(stripe: &[Extent]) -> &[Extent] {
    let is_inline = |extent: &Extent| extent.inline_len() > 0;
    match (stripe.iter().position(is_inline), stripe.iter().rposition(is_inline)) {
        (Some(first), Some(last)) if stripe.len() <= COMPACT_EXTENTS => &stripe[first..=last],
        _ => stripe,
    }
}

/// The stripe after `read`, a part of an earlier state of it, was copied into `object`, with the
/// holes between its extents as zeros. Bytes that changed since then stay where they are.
#[deprecated = "use `compaction::replace`, which does not fill holes"]
pub fn replace(stripe: &[Extent], read: &[Extent], object: ObjectName) -> Vec<Extent> {
    let (Some(first), Some(last)) = (read.first(), read.last()) else { return stripe.to_vec() };
    let with_holes = plan(read, Range::new(first.range.start, last.range.end));
    merge(compaction::replace(stripe, &with_holes, object))
}
