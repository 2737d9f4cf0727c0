//! Changing the extents of a stripe.

use super::{Extent, Source, plan};
use crate::range::Range;
use bytes::{Bytes, BytesMut};

/// Unit of `st_blocks` in bytes (POSIX `<sys/stat.h>`, Linux stat(2)).
const BLOCK: u64 = 512;

/// The stripe after `changes`, in order and none over another, were written over it: what they cover
/// is cut away, a hole leaves nothing in its place.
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

/// Appends what of `extents` is in `range`; answers those that reach behind its start.
pub(super) fn keep<'a>(extents: &'a [Extent], range: Range, out: &mut Vec<Extent>) -> &'a [Extent] {
    let before = extents.iter().take_while(|extent| extent.range.end <= range.start).count();
    let rest = &extents[before..];
    let inside = rest.iter().take_while(|extent| extent.range.start < range.end);
    out.extend(inside.filter_map(|extent| extent.part(range)));
    rest
}

/// The stripe of a file cut to `size` bytes.
pub fn cut(stripe: &[Extent], size: u64) -> Vec<Extent> {
    stripe.iter().filter_map(|extent| extent.part(Range::new(0, size))).collect()
}

/// Joins neighbours whose bytes follow each other where they are stored.
pub fn merge(extents: Vec<Extent>) -> Vec<Extent> {
    let mut out: Vec<Extent> = Vec::with_capacity(extents.len());
    for extent in extents {
        let joined = out.last_mut().is_some_and(|last| join(last, &extent));
        if !joined {
            out.push(extent);
        }
    }
    out
}

/// Appends `next` to `last` if one extent can say both.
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
        (Source::Inline(a), Source::Inline(b)) => *a = joined(std::mem::take(a), b),
        (Source::Hole, Source::Hole) => {}
        _ => return false,
    }
    last.range.end = next.range.end;
    true
}

/// `first` and `next`, in the memory of `first` if nobody else has that.
fn joined(first: Bytes, next: &[u8]) -> Bytes {
    let mut both = first.try_into_mut().unwrap_or_else(|shared| {
        let mut copy = BytesMut::with_capacity(shared.len() + next.len());
        copy.extend_from_slice(&shared);
        copy
    });
    both.extend_from_slice(next);
    both.freeze()
}

/// The pieces of `extent` by index of the stripe they lie in. Lazy, because a hole may reach over
/// more stripes than anyone wants to see.
pub fn split_at_stripes(extent: &Extent, unit: u64) -> impl Iterator<Item = (u64, Extent)> + '_ {
    assert!(unit > 0, "a stripe has bytes");
    let first = extent.range.start / unit;
    (first..)
        .map(move |index| {
            let start = index.saturating_mul(unit);
            (index, extent.part(Range::of_len(start, unit)))
        })
        .map_while(|(index, piece)| piece.map(|piece| (index, piece)))
}

/// What `range` of a file with these extents consists of, cut for stripes of `unit` bytes in a file where it
/// begins at `to`.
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

/// Space a stripe uses, in units of 512 bytes, rounded up once per stripe: so the blocks of a file
/// are the sum over its stripes and can be kept up to date stripe by stripe.
pub fn blocks(stripe: &[Extent]) -> u64 {
    let bytes: u64 = stripe.iter().map(|extent| extent.range.len()).sum();
    bytes.div_ceil(BLOCK)
}
