//! Scattered bytes of a file in memory.

use crate::range::{Range, RangeSet};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Longest segment. It bounds the copying when a part of one is overwritten.
const SEGMENT_MAX: usize = 64 * 1024;
/// The memory that a segment takes besides its bytes. Counting it also bounds their number.
const SEGMENT_COST: u64 = 256;

/// Consecutive bytes, and their offset in the file.
pub type Run = (u64, Bytes);

/// Disjoint segments by their offset. Each has its own allocation, so `memory` is accurate.
#[derive(Debug, Default)]
pub struct ByteMap {
    segments: BTreeMap<u64, Bytes>,
    memory: u64,
}

impl ByteMap {
    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// The memory in use, in bytes.
    pub fn memory(&self) -> u64 {
        self.memory
    }

    /// The offset after the last byte; 0 if there is none.
    pub fn end(&self) -> u64 {
        self.segments.last_key_value().map_or(0, |(off, bytes)| off + bytes.len() as u64)
    }

    /// All bytes, in order.
    pub fn runs(&self) -> Vec<Run> {
        self.segments.iter().map(|(off, bytes)| (*off, bytes.clone())).collect()
    }

    /// Stores `data` at `off`, replacing what was there.
    pub(super) fn insert(&mut self, off: u64, data: &[u8]) {
        self.remove(Range::of_len(off, data.len() as u64));
        self.add(off, data);
    }

    /// Moves the segments of a disjoint map into this one.
    pub(super) fn absorb(&mut self, other: ByteMap) {
        self.memory += other.memory;
        self.segments.extend(other.segments);
    }

    /// Removes the bytes in `range`.
    pub(super) fn remove(&mut self, range: Range) {
        let overlapping: Vec<Range> = self.overlapping(range).map(|(span, _)| span).collect();
        for span in overlapping {
            let bytes = self.segments.remove(&span.start).expect("just found");
            self.memory -= span.len() + SEGMENT_COST;
            let cut = span.intersect(range);
            self.add(span.start, &bytes[..(cut.start - span.start) as usize]);
            self.add(cut.end, &bytes[(cut.end - span.start) as usize..]);
        }
    }

    /// Copies the bytes at `off` into `buffer`, and adds their ranges to `found`.
    pub(super) fn copy_to(&self, off: u64, buffer: &mut [u8], found: &mut RangeSet) {
        let range = Range::of_len(off, buffer.len() as u64);
        for (span, bytes) in self.overlapping(range) {
            let part = span.intersect(range);
            let (from, to) = ((part.start - span.start) as usize, (part.start - off) as usize);
            buffer[to..][..part.len() as usize]
                .copy_from_slice(&bytes[from..][..part.len() as usize]);
            found.insert(part);
        }
    }

    fn add(&mut self, off: u64, data: &[u8]) {
        for (at, segment) in (off..).step_by(SEGMENT_MAX).zip(data.chunks(SEGMENT_MAX)) {
            self.segments.insert(at, Bytes::copy_from_slice(segment));
            self.memory += segment.len() as u64 + SEGMENT_COST;
        }
    }

    pub(super) fn overlapping(&self, range: Range) -> impl Iterator<Item = (Range, &Bytes)> {
        let first = self.segments.range(..=range.start).next_back();
        let first = first.map_or(range.start, |(off, _)| *off);
        let segments = self.segments.range(first..range.end.max(first));
        let spans = segments.map(|(off, bytes)| (Range::of_len(*off, bytes.len() as u64), bytes));
        spans.filter(move |(span, _)| span.overlaps(range))
    }
}
