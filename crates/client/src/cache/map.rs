//! Tracks which ranges of a working file are cached and which are unsaved.
//!
//! Pure bookkeeping, shared by the live file and journal replay. Invariants: `present` is the
//! disjoint union of unsaved data, holes, unsummed bytes and checksummed pieces; nothing lies past
//! `size`; every byte from `min_size` to `size` is present, because the base version lacks it.

use super::sums::{Mismatch, RangeSum, Sums};
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::{Range, RangeSet};
use std::collections::BTreeMap;

/// The state of the bytes of one file.
#[derive(Clone, Debug, Default)]
pub struct FileMap {
    /// The committed version that the data is based on.
    pub base_ver: u64,
    /// Size of that version.
    pub base_size: u64,
    /// Smallest size since then. Data of the base past this offset was truncated.
    pub min_size: u64,
    /// Size now.
    pub size: u64,
    /// Bytes that need no fetch.
    pub present: RangeSet,
    /// Bytes that differ from the base, a part of `present`.
    pub dirty: RangeSet,
    /// Bytes known to be zero; they are never read from disk.
    pub holes: RangeSet,
    /// Clean bytes adjacent to unsaved ones, which have no entry in `sums` until the next commit.
    pub unsummed: RangeSet,
    /// Checksums of unsummed remainders, computed at the write that left them and keyed by offset.
    /// They are never merged, so that the next write invalidates few.
    pub remainder_sums: BTreeMap<u64, RangeSum>,
    /// Checksums of the other clean bytes.
    pub sums: Sums,
    /// Checksums of unsaved bytes, as far as they are known. They are verified before a commit.
    pub dirty_sums: Sums,
    /// Number of bytes in `dirty` that are not holes.
    pub dirty_bytes: u64,
}

impl FileMap {
    /// A file with no cached data.
    pub fn new(ver: u64, size: u64) -> FileMap {
        FileMap { base_ver: ver, base_size: size, min_size: size, size, ..FileMap::default() }
    }

    /// A map of stored clean data, clipped to the version's size.
    pub fn with_content(ver: u64, size: u64, holes: RangeSet, sums: Sums) -> FileMap {
        let mut map = FileMap { holes, sums, ..FileMap::new(ver, size) };
        map.holes.remove(Range::new(size, u64::MAX));
        map.sums.remove(Range::new(size, u64::MAX));
        map.present = map.holes.iter().collect();
        for piece in map.sums.iter() {
            map.present.insert(piece);
            map.holes.remove(piece);
        }
        map
    }

    /// Whether anything differs from the base.
    pub fn has_work(&self) -> bool {
        !self.dirty.is_empty() || self.size != self.base_size || self.min_size < self.base_size
    }

    /// The bytes of the file.
    pub fn extent(&self) -> Range {
        Range::new(0, self.size)
    }

    /// What must be fetched before `range` can be read, in whole blocks where possible.
    pub fn missing(&self, range: Range) -> Vec<Range> {
        let range = range.intersect(self.extent());
        let gaps = self.present.gaps(range).into_iter();
        let grown: RangeSet = gaps.map(|gap| gap.align_out(CHECKSUM_BLOCK)).collect();
        grown.iter().flat_map(|r| self.present.gaps(r.intersect(self.extent()))).collect()
    }

    /// Extends `range` to checksum boundaries.
    pub fn uncut(&self, range: Range) -> Range {
        let remainders = self.remainder_sums_in(range).into_iter().map(|known| known.range);
        remainders
            .chain([self.dirty_sums.uncut(range)])
            .fold(self.sums.uncut(range), |all, part| {
                Range::new(all.start.min(part.start), all.end.max(part.end))
            })
    }

    /// The clean bytes among `bytes`, which begin at `start`, that do not match their checksums.
    pub fn clean_mismatches(&self, start: u64, bytes: &[u8]) -> Vec<Mismatch> {
        let remainders =
            self.remainder_sums_in(Range::of_len(start, bytes.len() as u64)).into_iter();
        let mut all = self.sums.mismatches(start, bytes);
        all.extend(remainders.filter_map(|known| known.mismatch(start, bytes)));
        all
    }

    /// `range` was written. Pieces it cuts must have been verified: their rest becomes unsummed.
    pub fn wrote(&mut self, range: Range) {
        if range.end > self.size {
            self.resized(self.size.max(range.start));
            self.size = self.size.max(range.end);
        }
        self.remove_sums(range);
        self.dirty_sums.remove(range);
        self.dirty_bytes += range.len() - self.dirty_data(range);
        self.holes.remove(range);
        self.present.insert(range);
        self.dirty.insert(range);
    }

    /// Like [`wrote`](FileMap::wrote), with checksums of the data and of the unsummed remainders.
    pub fn wrote_known(&mut self, range: Range, bytes: &[RangeSum], remainders: Vec<RangeSum>) {
        self.wrote(range);
        self.dirty_sums.add_known(bytes);
        self.add_remainder_sums(remainders);
    }

    /// Checksums of unsummed bytes that a change has left over.
    pub fn add_remainder_sums(&mut self, remainders: Vec<RangeSum>) {
        self.remainder_sums.extend(remainders.into_iter().map(|known| (known.range.start, known)));
    }

    /// `range` was set to zero; it lies inside the file. Cut pieces as for `wrote`.
    pub fn zeroed(&mut self, range: Range) {
        self.wrote(range);
        self.holes.insert(range);
        self.dirty_bytes -= range.len();
    }

    /// The size was set. Pieces it cuts must have been verified: their rest becomes unsummed.
    pub fn resized(&mut self, size: u64) {
        if size < self.size {
            let gone = Range::new(size, u64::MAX);
            self.remove_sums(gone);
            self.dirty_sums.remove(gone);
            self.dirty_bytes -= self.dirty_data(gone);
            for set in [&mut self.present, &mut self.dirty, &mut self.holes, &mut self.unsummed] {
                set.remove(gone);
            }
            self.min_size = self.min_size.min(size);
        } else {
            self.holes.insert(Range::new(self.size, size));
            self.present.insert(Range::new(self.size, size));
        }
        self.size = size;
    }

    /// Clean `bytes` of the base arrived for a gap at `start`.
    pub fn filled(&mut self, start: u64, bytes: &[u8]) {
        self.present.insert(Range::of_len(start, bytes.len() as u64));
        self.sums.add(start, bytes);
    }

    /// A gap is known to be a hole of the base.
    pub fn filled_hole(&mut self, gap: Range) {
        self.present.insert(gap);
        self.holes.insert(gap);
    }

    /// Unsummed bytes at `start` were read and get their checksum.
    pub fn summed(&mut self, start: u64, bytes: &[u8]) {
        self.forget_unsummed(Range::of_len(start, bytes.len() as u64));
        self.sums.add(start, bytes);
    }

    /// Moves the known checksums of unsummed bytes into `sums`.
    pub fn sum_add_remainder_sums(&mut self) {
        for known in std::mem::take(&mut self.remainder_sums).into_values() {
            self.unsummed.remove(known.range);
            self.sums.add_known(&[known]);
        }
    }

    /// Drops the clean bytes of `range` and the rest of their pieces. Unsaved bytes and holes past
    /// `min_size` stay.
    pub fn forget(&mut self, range: Range) {
        let base = range.intersect(Range::new(0, self.min_size));
        for part in self.dirty.gaps(base) {
            for piece in self.sums.overlapping(part) {
                self.present.remove(piece);
            }
            self.sums.remove(part);
            self.forget_unsummed(part);
            for set in [&mut self.present, &mut self.holes] {
                set.remove(part);
            }
        }
    }

    /// Drops the pieces that `range` overlaps partly, which cannot be verified before the write.
    pub fn forget_cut(&mut self, range: Range) {
        for piece in self.sums.partly(range) {
            self.forget(piece);
        }
    }

    /// `cleaned` became part of version `ver` of `base_size` bytes; `min_size` is the smallest size
    /// since its snapshot was taken.
    pub fn committed(&mut self, cleaned: &RangeSet, ver: u64, base_size: u64, min_size: u64) {
        for range in cleaned.iter() {
            self.dirty.remove(range);
            for part in self.holes.gaps(range) {
                self.unsummed.insert(part);
                for known in self.dirty_sums.take(part) {
                    self.unsummed.remove(known.range);
                    self.sums.add_known(&[known]);
                }
            }
        }
        self.dirty_bytes = self.dirty_data(Range::ALL);
        self.base_ver = ver;
        self.base_size = base_size;
        self.min_size = min_size;
    }

    /// Whether an absent range of the base can be adopted next to unsaved data.
    pub fn may_keep(&self, range: Range) -> bool {
        self.has_work() && range.end <= self.min_size && !self.present.overlaps(range)
    }

    /// Adopts a range of the base that [`may_keep`](FileMap::may_keep) allows.
    pub fn kept(&mut self, known: RangeSum) {
        self.present.insert(known.range);
        self.unsummed.insert(known.range);
        self.add_remainder_sums(vec![known]);
    }

    /// The evictable clean ranges, in order.
    pub fn clean(&self) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        for piece in self.sums.iter() {
            match ranges.last_mut() {
                Some(last) if last.end == piece.start => last.end = piece.end,
                _ => ranges.push(piece),
            }
        }
        ranges
    }

    /// The holes of the base version, for storing in the index.
    pub fn base_holes(&self) -> RangeSet {
        let inside = Range::new(0, self.min_size);
        let holes = self.holes.within(inside);
        holes.flat_map(|hole| self.dirty.gaps(hole)).collect()
    }

    /// Unsaved bytes that are known to be zero.
    pub fn dirty_holes(&self) -> Vec<Range> {
        self.dirty.iter().flat_map(|r| self.holes.within(r)).collect()
    }

    /// Number of unsaved bytes in `range` that are not holes.
    fn dirty_data(&self, range: Range) -> u64 {
        let holes = |part| self.holes.within(part).map(Range::len).sum::<u64>();
        self.dirty.within(range).map(|part| part.len() - holes(part)).sum()
    }

    /// Removes the checksummed pieces that overlap `range`; their parts outside it become unsummed.
    fn remove_sums(&mut self, range: Range) {
        for piece in self.sums.partly(range) {
            self.unsummed.insert(piece);
        }
        self.forget_unsummed(range);
        self.sums.remove(range);
    }

    /// `range` is not unsummed any more.
    fn forget_unsummed(&mut self, range: Range) {
        self.unsummed.remove(range);
        for known in self.remainder_sums_in(range) {
            self.remainder_sums.remove(&known.range.start);
        }
    }

    /// The checksums of unsummed bytes with a byte in `range`.
    pub fn remainder_sums_in(&self, range: Range) -> Vec<RangeSum> {
        let mut all = Vec::new();
        for known in self.remainder_sums.range(..range.end).rev().map(|(_, known)| known) {
            if known.range.end <= range.start {
                break;
            }
            all.push(*known);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl FileMap {
        /// Panics if an invariant of the module does not hold.
        pub fn check(&self) {
            let mut all = RangeSet::new();
            let unsaved = self.dirty.iter().flat_map(|r| self.holes.gaps(r));
            let parts = unsaved.chain(self.holes.iter()).chain(self.unsummed.iter());
            for part in parts.chain(self.sums.iter()) {
                assert!(!all.overlaps(part), "{part:?} is in two categories: {self:?}");
                all.insert(part);
            }
            assert_eq!(all, self.present, "{self:?}");
            assert_eq!(self.dirty_data(Range::ALL), self.dirty_bytes);
            assert!(self.present.covers(Range::new(self.min_size, self.size)), "{self:?}");
            assert!(!self.present.overlaps(Range::new(self.size, u64::MAX)), "{self:?}");
            assert!(self.min_size <= self.base_size && self.min_size <= self.size, "{self:?}");
            assert!(self.sums.iter().all(|piece| piece.end <= self.min_size), "{self:?}");
            let unsaved = |piece: Range| self.dirty.covers(piece) && !self.holes.overlaps(piece);
            assert!(self.dirty_sums.iter().all(unsaved), "{self:?}");
            assert!(
                self.remainder_sums.values().all(|known| self.unsummed.covers(known.range)),
                "{self:?}"
            );
            assert!(self.has_work() || self.unsummed.is_empty(), "{self:?}");
        }
    }
}
