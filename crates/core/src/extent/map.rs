//! Changing the extents of a stripe.

use super::{Extent, Source, plan};
use crate::range::Range;
use bytes::{Bytes, BytesMut};

/// Unit of `st_blocks` in bytes (POSIX `<sys/stat.h>`, Linux stat(2)).
const BLOCK: u64 = 512;

/// The stripe after writing `changes`, which are sorted and disjoint. They replace the extents that
/// they cover; a hole only removes them.
pub fn overlay(stripe: &[Extent], changes: &[Extent]) -> Vec<Extent> {
    let mut out = Vec::with_capacity(stripe.len() + 2 * changes.len());
    let (mut rest, mut at) = (stripe, 0);
    for change in changes {
        rest = keep(rest, Range::new(at, change.range.start), &mut out);
        if change.source != Source::Hole && !change.range.is_empty() {
            out.push(change.clone());
        }
        at = change.range.end;
    }
    keep(rest, Range::new(at, u64::MAX), &mut out);
    merge(out)
}

/// Appends the parts of `extents` inside `range` to `out`. Returns the extents that end after the
/// start of `range`.
pub(super) fn keep<'a>(extents: &'a [Extent], range: Range, out: &mut Vec<Extent>) -> &'a [Extent] {
    let before = extents.iter().take_while(|extent| extent.range.end <= range.start).count();
    let rest = &extents[before..];
    let inside = rest.iter().take_while(|extent| extent.range.start < range.end);
    out.extend(inside.filter_map(|extent| extent.part(range)));
    rest
}

/// The stripe after truncating the file to `size` bytes.
pub fn cut(stripe: &[Extent], size: u64) -> Vec<Extent> {
    stripe.iter().filter_map(|extent| extent.part(Range::new(0, size))).collect()
}

/// Merges adjacent extents whose stored bytes are contiguous.
pub fn merge(extents: Vec<Extent>) -> Vec<Extent> {
    let mut out: Vec<Extent> = Vec::with_capacity(extents.len());
    for extent in extents {
        let concat = out.last_mut().is_some_and(|last| join(last, &extent));
        if !concat {
            out.push(extent);
        }
    }
    out
}

/// Appends `next` to `last` if one extent can describe both.
fn join(last: &mut Extent, next: &Extent) -> bool {
    if last.range.end != next.range.start {
        return false;
    }
    match (&mut last.source, &next.source) {
        (Source::Object(a, a_off), Source::Object(b, b_off)) => {
            if a != b || *a_off + last.range.len() != *b_off {
                return false;
            }
        }
        (Source::Inline(a), Source::Inline(b)) => *a = concat(std::mem::take(a), b),
        (Source::Hole, Source::Hole) => {}
        _ => return false,
    }
    last.range.end = next.range.end;
    true
}

/// Concatenates `first` and `next`, reusing the buffer of `first` if it is not shared.
fn concat(first: Bytes, next: &[u8]) -> Bytes {
    let mut both = first.try_into_mut().unwrap_or_else(|shared| {
        let mut copy = BytesMut::with_capacity(shared.len() + next.len());
        copy.extend_from_slice(&shared);
        copy
    });
    both.extend_from_slice(next);
    both.freeze()
}

/// Splits `extent` at stripe boundaries and yields each piece with its stripe index. Lazy, because
/// a hole can span a huge number of stripes.
pub fn split_at_stripes(extent: &Extent, unit: u64) -> impl Iterator<Item = (u64, Extent)> + '_ {
    assert!(unit > 0, "the stripe unit must not be zero");
    let first = extent.range.start / unit;
    (first..)
        .map(move |index| {
            let start = index.saturating_mul(unit);
            (index, extent.part(Range::of_len(start, unit)))
        })
        .map_while(|(index, piece)| piece.map(|piece| (index, piece)))
}

/// The extents of `range`, moved to offset `to` of another file and split at its stripe `unit`.
pub fn share(extents: &[Extent], range: Range, to: u64, unit: u64) -> Vec<Extent> {
    let mut pieces = Vec::new();
    for piece in plan(extents, range) {
        let piece = piece.moved_to(to + (piece.range.start - range.start));
        match piece.source {
            Source::Hole => pieces.push(piece),
            _ => pieces.extend(split_at_stripes(&piece, unit).map(|cut| cut.1)),
        }
    }
    pieces
}

/// Space used by a stripe, in 512-byte units. Rounding per stripe makes the block count of a file
/// the sum over its stripes, so it can be updated incrementally.
pub fn blocks(stripe: &[Extent]) -> u64 {
    let bytes: u64 = stripe.iter().map(|extent| extent.range.len()).sum();
    bytes.div_ceil(BLOCK)
}
