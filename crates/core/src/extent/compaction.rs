//! Decides which extents of a stripe to copy into a new object (PROTOCOL 4.2 "Compaction").
//!
//! The copy holds the selected extents back to back, so holes take no space. A stripe is rewritten
//! only when the benefit is proportional to the bytes copied.

use super::compare::{prefix, suffix};
use super::{Extent, ObjectName, Source, overlay, plan};
use crate::limits::{CHECKSUM_BLOCK, COMPACT_EXTENTS, COMPACT_INLINE};
use crate::range::Range;
use std::collections::{BTreeMap, BTreeSet};

/// Upper bound for the extents of a stripe. Writes aligned to [`PAGE`] cannot reach it.
const EXTENTS_MAX: usize = 2048;
/// Holes shorter than this are filled to enforce [`EXTENTS_MAX`]; local file systems store them too.
const PAGE: u64 = 4096;
/// Fewer overwritten bytes than this are not worth a rewrite.
const DEAD_MIN: u64 = 16 * 1024;
/// Number of copied bytes that the removal of one extent is worth.
const EXTENT_COST: u64 = 16 * 1024;
/// The same for one object: a reader needs a request for it, and verifies whole blocks.
const OBJECT_COST: u64 = CHECKSUM_BLOCK;

/// The reason for a compaction, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The stripe exceeds the bound on extents.
    TooManyExtents,
    /// Its objects hold more than one overwritten byte for every two live bytes.
    DeadBytes,
    /// Reading it takes many requests.
    Fragmented,
    /// Its metadata row holds too much file data.
    InlineBytes,
}

/// A compaction that is worth its cost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// Why.
    pub reason: Reason,
    /// The content of the new object, in order. A hole is copied as zeros.
    pub extents: Vec<Extent>,
}

/// What is known about an object that a stripe refers to.
#[derive(Clone, Copy, Debug, Default)]
pub struct ObjectUsage {
    /// Its length in bytes; 0 if unknown.
    pub len: u64,
    /// Another stripe refers to it too, so copying its extents would free no space.
    pub shared: bool,
}

/// Moves the inline bytes of a stripe into an object, if there are too many. Copies nothing else.
pub fn pack_inline(stripe: &[Extent]) -> Option<Compaction> {
    let inline = || stripe.iter().filter(|extent| extent.inline_len() > 0);
    (inline().map(Extent::inline_len).sum::<u64>() > COMPACT_INLINE)
        .then(|| Compaction { reason: Reason::InlineBytes, extents: inline().cloned().collect() })
}

/// Rewrites a stripe as one object, if that pays. `usage` describes its objects.
pub fn rewrite(stripe: &[Extent], usage: &BTreeMap<ObjectName, ObjectUsage>) -> Option<Compaction> {
    if stripe.len() > EXTENTS_MAX {
        let extents = with_small_holes(stripe);
        return Some(Compaction { reason: Reason::TooManyExtents, extents });
    }
    let usage = |name: &ObjectName| usage.get(name).copied().unwrap_or_default();
    let is_shared =
        |e: &&Extent| matches!(&e.source, Source::Object(name, _) if usage(name).shared);
    let extents: Vec<Extent> = stripe.iter().filter(|e| !is_shared(e)).cloned().collect();
    let live: u64 = extents.iter().map(|extent| extent.range.len()).sum();
    let inline: u64 = extents.iter().map(Extent::inline_len).sum();
    let spans = spans(&extents);
    let stored: u64 = spans.iter().map(|(name, span)| usage(name).len.max(span.end)).sum();
    let dead = (stored + inline).saturating_sub(live);
    if dead >= DEAD_MIN && dead > live / 2 {
        return Some(Compaction { reason: Reason::DeadBytes, extents });
    }
    let saved = extents.windows(2).filter(|two| two[0].range.end == two[1].range.start).count();
    let benefit = saved as u64 * EXTENT_COST + spans.len().saturating_sub(1) as u64 * OBJECT_COST;
    (saved > COMPACT_EXTENTS && benefit >= live)
        .then_some(Compaction { reason: Reason::Fragmented, extents })
}

/// The objects that `extents` refer to.
pub fn objects(extents: &[Extent]) -> BTreeSet<ObjectName> {
    spans(extents).into_keys().collect()
}

/// For each object, the smallest range of it that contains all bytes that `extents` use.
pub fn spans(extents: &[Extent]) -> BTreeMap<ObjectName, Range> {
    let mut spans = BTreeMap::new();
    for extent in extents {
        if let Source::Object(name, offset) = extent.source {
            let used = Range::of_len(offset, extent.range.len());
            let span = spans.entry(name).or_insert(used);
            *span = Range::new(span.start.min(used.start), span.end.max(used.end));
        }
    }
    spans
}

/// The extents of a stripe and the holes between them that are shorter than a page.
fn with_small_holes(stripe: &[Extent]) -> Vec<Extent> {
    let (Some(first), Some(last)) = (stripe.first(), stripe.last()) else { return Vec::new() };
    let mut pieces = plan(stripe, Range::new(first.range.start, last.range.end));
    pieces.retain(|piece| piece.source != Source::Hole || piece.range.len() < PAGE);
    pieces
}

/// The stripe after `copied`, extents of an earlier state of it, were written back to back into
/// `object`. Bytes that changed since then stay where they are.
pub fn replace(stripe: &[Extent], copied: &[Extent], object: ObjectName) -> Vec<Extent> {
    let (mut unchanged, mut offset) = (Vec::new(), 0);
    for old in copied {
        let copy = Extent { range: old.range, source: Source::Object(object, offset) };
        for now in plan(stripe, old.range) {
            let changed = old.part(now.range).map_or(now.range, |old| difference(&old, &now));
            unchanged.extend(copy.part(Range::new(now.range.start, changed.start)));
            unchanged.extend(copy.part(Range::new(changed.end, now.range.end)));
        }
        offset += old.range.len();
    }
    overlay(stripe, &unchanged)
}

/// A range of `now` that holds all bytes in which it differs from `old`, an extent of the same range.
fn difference(old: &Extent, now: &Extent) -> Range {
    let Range { start, end } = now.range;
    match (&old.source, &now.source) {
        (Source::Inline(old), Source::Inline(now)) => {
            let before = prefix(old, now);
            let (old, now) = (&old[before as usize..], &now[before as usize..]);
            Range::new(start + before, end - suffix(old, now))
        }
        (old, now) if old == now => Range::new(end, end),
        _ => Range::new(start, end),
    }
}

#[cfg(test)]
mod tests;
