//! Extent maps: which stored bytes make up a file (PROTOCOL 1 "Manifest", 4.2).
//!
//! A file is a sorted list of disjoint extents, grouped by stripe. Gaps between extents are holes.
//! Maps are immutable values: every function here returns a new map.

pub mod compaction;
mod compare;
mod compat;
mod map;
mod patch;
mod read;
mod segment;
/// The object that has the bytes of the inline `pieces` back to back, and their extents in it.
pub fn pack(name: ObjectName, pieces: &[Extent]) -> (Bytes, Vec<Extent>) {
    let (mut parts, mut extents, mut off) = (Vec::new(), Vec::new(), 0);
    for Extent { range, source } in pieces {
        let Source::Inline(bytes) = source else { continue };
        parts.push(bytes.clone());
        extents.push(Extent { range: *range, source: Source::Object(name, off) });
        off += range.len();
    }
    let bytes = if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() };
    (bytes, merge(extents))
}

#[cfg(test)]
mod tests;

pub use map::{blocks, cut, merge, overlay, share, split_at_stripes};
pub use patch::Patch;
pub use read::{plan, seek_data, seek_hole};
pub use segment::{Segment, Segmenter};

use crate::id::Ino;
use crate::range::Range;
use bytes::Bytes;

/// Name of an immutable stored piece of content: `ino.born.n`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// Inode it was written for.
    pub ino: Ino,
    /// Version number at creation, so that two contents never share a name.
    pub born: u64,
    /// Number within that version.
    pub n: u32,
}

/// Where the bytes of an extent are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// In an object, starting at this offset of it.
    Object(ObjectName, u64),
    /// Inline in the metadata record. Clones share the buffer.
    Inline(Bytes),
    /// A hole, which reads as zeros. Only in requests and plans; a stored map omits holes.
    Hole,
}

/// `range` of the file is made of the bytes at `source`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Bytes of the file; never empty and, unless a hole, never across a stripe boundary.
    pub range: Range,
    /// Where the bytes are stored.
    pub source: Source,
}

impl Extent {
    /// The part of it inside `range`, `None` if there is none: objects by moving the offset in the
    /// object, inline bytes by slicing.
    pub fn part(&self, range: Range) -> Option<Extent> {
        let range = self.range.intersect(range);
        if range.is_empty() {
            return None;
        }
        let skip = range.start - self.range.start;
        let source = match &self.source {
            Source::Object(name, offset) => Source::Object(*name, offset + skip),
            Source::Inline(bytes) => {
                let from = skip as usize;
                Source::Inline(bytes.slice(from..from + range.len() as usize))
            }
            Source::Hole => Source::Hole,
        };
        Some(Extent { range, source })
    }

    /// The same bytes at another file offset.
    pub fn moved_to(&self, start: u64) -> Extent {
        Extent { range: Range::of_len(start, self.range.len()), source: self.source.clone() }
    }

    /// Number of inline bytes.
    pub fn inline_len(&self) -> u64 {
        match &self.source {
            Source::Inline(bytes) => bytes.len() as u64,
            Source::Object(..) | Source::Hole => 0,
        }
    }
}

// Items of earlier releases.
#[allow(deprecated)]
#[doc(hidden)]
pub use compat::{needs_compaction, part_to_compact, replace};
