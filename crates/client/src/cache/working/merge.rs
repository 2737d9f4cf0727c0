//! Merges a newer version into a file that programs modify through a passthrough mapping.
//!
//! A fill would overwrite stores that are not committed yet. That needs no conflicting write: a
//! range also counts as changed if the server has compacted it, or if its extents are unknown. The
//! affected pieces therefore become *outdated*. They are missing from the map, but keep their old
//! checksum, which reveals stores when the new bytes arrive. Only a merge makes them present again.

use super::{State, WorkingFile};
use crate::cache::sums::Known;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::{Range, RangeSet};
use dfs_core::{Result, checksum};
use std::collections::BTreeMap;

/// The outdated pieces of a file by offset. None overlaps another or crosses a block boundary.
#[derive(Debug, Default)]
pub(super) struct OutdatedPieces(BTreeMap<u64, Piece>);

#[derive(Clone, Debug)]
struct Piece {
    range: Range,
    /// The checksum in the old version; `None` once the piece was truncated.
    old_crc: Option<u32>,
    /// The parts that may differ in the current version.
    changed: RangeSet,
}

impl Piece {
    fn old_sum(&self) -> Option<Known> {
        self.old_crc.map(|crc| Known { range: self.range, crc })
    }

    /// The position of `part` among the bytes of the piece.
    fn indices(&self, part: Range) -> std::ops::Range<usize> {
        (part.start - self.range.start) as usize..(part.end - self.range.start) as usize
    }
}

impl OutdatedPieces {
    fn overlapping(&self, range: Range) -> impl Iterator<Item = &Piece> {
        let candidates = self.0.range(offsets(range)).map(|(_, piece)| piece);
        candidates.filter(move |piece| piece.range.overlaps(range))
    }

    fn overlapping_mut(&mut self, range: Range) -> impl Iterator<Item = &mut Piece> {
        let candidates = self.0.range_mut(offsets(range)).map(|(_, piece)| piece);
        candidates.filter(move |piece| piece.range.overlaps(range))
    }

    fn ranges(&self, range: Range) -> RangeSet {
        self.overlapping(range).map(|piece| piece.range).collect()
    }

    /// Drops everything past `size`.
    pub(super) fn truncate(&mut self, size: u64) {
        self.0.split_off(&size);
        for piece in self.overlapping_mut(Range::of_len(size, 1)) {
            (piece.range.end, piece.old_crc) = (size, None);
        }
    }

    /// Leaves the pieces that overlap `range` to an ordinary fill.
    pub(super) fn remove(&mut self, range: Range) {
        self.0.retain(|_, piece| !piece.range.overlaps(range));
    }
}

impl WorkingFile {
    /// The outdated pieces that overlap `range`.
    pub(crate) fn outdated(&self, range: Range) -> RangeSet {
        self.lock_unloaded().passthrough.outdated.ranges(range)
    }

    /// Updates the outdated pieces that lie entirely in `bytes`, which are those of version `ver`
    /// from offset `start`. Does nothing if the file's version has changed.
    ///
    /// Errors: as for [`fill`](WorkingFile::fill).
    pub(crate) fn merge(&self, ver: u64, start: u64, bytes: &[u8]) -> Result<()> {
        let mut state = self.lock();
        if ver != state.map.base_ver {
            return Ok(());
        }
        let fetched = Range::of_len(start, bytes.len() as u64);
        let pieces = state.passthrough.outdated.overlapping(fetched);
        let pieces: Vec<Piece> = pieces.filter(|one| fetched.covers(one.range)).cloned().collect();
        let merged = pieces.iter().try_for_each(|piece| {
            let new = &bytes[(piece.range.start - start) as usize..][..piece.range.len() as usize];
            self.merge_piece(&mut state, piece, new)
        });
        let merged = merged.and(self.account(&state));
        drop(state);
        merged.map_err(|error| self.shared.not_cached(error))
    }

    fn merge_piece(&self, state: &mut State, piece: &Piece, new: &[u8]) -> Result<()> {
        let local = state.bytes_of(piece.range)?;
        let parts = state.parts_to_replace(piece, &local, new)?;
        // After a failed write, an ordinary fill replaces the piece.
        state.passthrough.outdated.0.remove(&piece.range.start);
        for part in parts {
            // Writing equal bytes could undo a store that was made since they were read.
            let mut differing = piece.indices(part).filter(|at| local[*at] != new[*at]);
            let Some(first) = differing.next() else { continue };
            let bytes = &new[first..=differing.next_back().unwrap_or(first)];
            let off = piece.range.start + first as u64;
            state.expect_bytes(off, bytes);
            let written = self.own_write(state, |state| state.file.write_all_at(bytes, off));
            written.map_err(|e| state.err("fill", &e))?;
        }
        // The stores differ from these checksums, so the next comparison finds them.
        for gap in state.map.present.gaps(piece.range) {
            state.map.filled(gap.start, &new[piece.indices(gap)]);
        }
        state.row_changed = true;
        Ok(())
    }
}

impl State {
    /// Drops `range`, which may differ in a newer version. In a mapped file, its pieces become
    /// outdated.
    pub(super) fn outdate(&mut self, range: Range) {
        if self.passthrough.mapped {
            let (sums, outdated) = (&self.map.sums, &mut self.passthrough.outdated);
            let data = sums.overlapping(range).into_iter().map(|piece| sums.known(piece));
            let holes = self.map.holes.within(range).flat_map(|hole| hole.cut(CHECKSUM_BLOCK));
            let holes = holes.map(|range| Known { range, crc: checksum::of_zeros(range.len()) });
            for Known { range, crc } in data.chain(holes) {
                if outdated.overlapping(range).next().is_none() {
                    let (old_crc, changed) = (Some(crc), RangeSet::new());
                    outdated.0.insert(range.start, Piece { range, old_crc, changed });
                }
            }
            for piece in outdated.overlapping_mut(range) {
                piece.changed.insert(range.intersect(piece.range));
            }
        }
        self.map.forget(range);
    }

    /// The missing parts of `range` that a fill may overwrite.
    pub(super) fn fillable(&self, range: Range) -> Vec<Range> {
        let others = self.passthrough.outdated.ranges(range).gaps(range);
        others.into_iter().flat_map(|part| self.map.present.gaps(part)).collect()
    }

    /// The outdated pieces in `range` that may contain stores.
    pub(super) fn outdated_with_stores(&self, range: Range) -> Result<Vec<Range>> {
        let mut found = Vec::new();
        for piece in self.passthrough.outdated.overlapping(range) {
            let has_old_crc = piece.old_crc == Some(crc32c::crc32c(&self.bytes_of(piece.range)?));
            if !has_old_crc || !self.unexpected_pages(piece.range)?.is_empty() {
                found.push(piece.range);
            }
        }
        Ok(found)
    }

    /// The parts of a piece in which the `new` bytes replace the `local` ones.
    fn parts_to_replace(&self, piece: &Piece, local: &[u8], new: &[u8]) -> Result<Vec<Range>> {
        let gaps = self.map.present.gaps(piece.range);
        let changed: Vec<Range> = gaps.iter().flat_map(|gap| piece.changed.within(*gap)).collect();
        let mismatch = |bytes: &[u8]| piece.old_sum()?.mismatch(piece.range.start, bytes);
        let difference = mismatch(local);
        if let Some(difference) = difference {
            if !self.is_store(difference) {
                return Ok(gaps);
            }
            // The versions are equal outside the changed parts. So this is the old version if all
            // stores are outside those parts.
            let mut rebuilt = new.to_vec();
            for part in &changed {
                rebuilt[piece.indices(*part)].copy_from_slice(&local[piece.indices(*part)]);
            }
            if mismatch(&rebuilt).is_none() {
                return Ok(changed);
            }
        }
        let stored = self.unexpected_pages(piece.range)?;
        if !stored.is_empty() && self.was_modified() {
            return Ok(changed.iter().flat_map(|part| stored.gaps(*part)).collect());
        }
        // A store from before a crash, or one that may be corruption, yields to a remote change.
        let is_only_local = difference.is_some() && mismatch(new).is_none();
        Ok(if is_only_local { Vec::new() } else { changed })
    }
}

/// The offsets at which a piece that overlaps `range` can start.
fn offsets(range: Range) -> std::ops::Range<u64> {
    range.start - range.start % CHECKSUM_BLOCK..range.end.max(range.start)
}
