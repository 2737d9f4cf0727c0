//! Verifying bytes against their checksums.
//!
//! Corrupt clean bytes are dropped and fetched again. Corrupt unsaved bytes have no other copy:
//! they are neither served nor committed.
//!
//! When a change overwrites a part of a checksum block, the remaining clean bytes are verified
//! before the block's checksum is dropped, and get their own checksums.

use super::State;
use crate::cache::journal::Record;
use crate::cache::sums::RangeSum;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};

/// Number of bytes per checksum in the remainder of a block.
const LEFT_PART: u64 = 4096;

impl State {
    /// Drops the corrupt clean bytes among `bytes`, which were read at `start`. Returns whether
    /// there were any.
    pub(super) fn drop_corrupt(&mut self, start: u64, bytes: &[u8]) -> bool {
        let mut corrupt = self.map.clean_mismatches(start, bytes);
        corrupt.retain(|_| !self.may_have_stores());
        corrupt.iter().for_each(|mismatch| self.forget_corrupt(mismatch.range));
        !corrupt.is_empty()
    }

    /// Fails if unsaved bytes among `bytes`, which were read at `start`, are corrupt.
    pub(super) fn verify_unsaved(&self, start: u64, bytes: &[u8]) -> Result<()> {
        let mut mismatches = self.map.dirty_sums.mismatches(start, bytes).into_iter();
        let Some(corrupt) = mismatches.find(|_| !self.may_have_stores()) else {
            return Ok(());
        };
        let (Range { start, end }, path) = (corrupt.range, self.path.display());
        let text = format!("unsaved bytes {start} to {end} of {path} do not match their checksum");
        Err(FsError::new(Code::Io, text))
    }

    /// As [`verify_unsaved`](State::verify_unsaved) for an upload of `range`, including the bytes
    /// that share a checksum with its ends. A failure marks the work as corrupt.
    pub(super) fn verify_upload(&mut self, range: Range, bytes: &[u8]) -> Result<()> {
        let mut verified = self.verify_unsaved(range.start, bytes);
        for piece in self.map.dirty_sums.partly(range) {
            verified = verified.and(self.verify_unsaved(piece.start, &self.bytes_of(piece)?));
        }
        self.corrupt |= verified.is_err();
        verified
    }

    /// The checksums of unsaved bytes after `data` is written to `range`: `sums`, which are those
    /// of `data`, extended to the unsaved pieces that the write cuts.
    pub(super) fn sums_after_write(
        &self,
        range: Range,
        data: &[u8],
        sums: Vec<RangeSum>,
    ) -> Result<Vec<RangeSum>> {
        let cut = self.map.dirty_sums.partly(range);
        if cut.is_empty() {
            return Ok(sums);
        }
        let new = |part: Range| &data[(part.start - range.start) as usize..][..part.len() as usize];
        let (mut all, mut rest) = (Vec::new(), range);
        for piece in cut {
            let part = piece.intersect(range);
            let old = self.bytes_of(part)?;
            all.push(self.map.dirty_sums.known(piece).patched(part.start, &old, new(part)));
            match part.start == rest.start {
                true => rest.start = part.end,
                false => rest.end = part.start,
            }
        }
        all.extend(RangeSum::of(rest.start, new(rest), CHECKSUM_BLOCK));
        Ok(all)
    }

    /// The checksums of what remains of the unsaved pieces that `range` cuts when it is removed.
    /// The remainder of a piece that does not match its checksum does not match the new one either.
    pub(super) fn sums_after_removal(&self, range: Range) -> Result<Vec<RangeSum>> {
        let mut all = Vec::new();
        for piece in self.map.dirty_sums.partly(range) {
            let bytes = self.bytes_of(piece)?;
            let wrong = u32::from(!self.map.dirty_sums.broken(piece.start, &bytes).is_empty());
            let parts = left_of(piece, &bytes, range).into_iter();
            all.extend(parts.map(|known| RangeSum { crc: known.crc ^ wrong, ..known }));
        }
        Ok(all)
    }

    /// Returns the bytes of a piece if they match its checksum; otherwise drops the piece.
    pub(super) fn verify(&mut self, piece: Range) -> Result<Option<Vec<u8>>> {
        let bytes = self.bytes_of(piece)?;
        if self.map.sums.broken(piece.start, &bytes).is_empty() {
            self.passthrough.mark_verified(piece);
            return Ok(Some(bytes));
        }
        self.forget_corrupt(piece);
        Ok(None)
    }

    pub(super) fn forget_corrupt(&mut self, piece: Range) {
        tracing::warn!(path = %self.path.display(), ?piece,
            "cached bytes do not match their checksum: fetching them again");
        self.map.forget(piece);
        self.row_changed = true;
    }

    /// Verifies the clean pieces that a change of `range` splits, and checksums their remainders in
    /// small parts, so that the next change has little to verify.
    pub(super) fn verify_cut(&mut self, range: Range) -> Result<Vec<RangeSum>> {
        let mut left = Vec::new();
        let whole = self.map.sums.partly(range);
        let parts = self.map.remainder_sums_in(range);
        for piece in whole {
            if let Some(bytes) = self.verify(piece)? {
                left.extend(left_of(piece, &bytes, range));
            }
        }
        for known in parts.into_iter().filter(|known| !range.covers(known.range)) {
            let bytes = self.bytes_of(known.range)?;
            match crc32c::crc32c(&bytes) == known.crc {
                true => left.extend(left_of(known.range, &bytes, range)),
                false => self.forget_corrupt(known.range),
            }
        }
        Ok(left)
    }

    pub(super) fn bytes_of(&self, range: Range) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.file.read(range, &mut bytes).map_err(|e| self.err("read", &e))?;
        Ok(bytes)
    }

    /// A `Kept` record for the clean bytes of `range`.
    pub(super) fn kept(&self, range: Range) -> Result<Record> {
        Ok(Record::Kept(range, crc32c::crc32c(&self.bytes_of(range)?)))
    }

    /// `Kept` records for all unsummed bytes, one per block.
    pub(super) fn all_kept_records(&self) -> Result<Vec<Record>> {
        let mut records = Vec::new();
        for unsummed in self.map.unsummed.iter() {
            let mut at = unsummed.start;
            while at < unsummed.end {
                let block = Range::of_len(at, 1).align_out(CHECKSUM_BLOCK).intersect(unsummed);
                records.push(self.kept(Range::new(at, block.end))?);
                at = block.end;
            }
        }
        Ok(records)
    }
}

/// The checksums of what a change of `range` leaves of `piece`.
fn left_of(piece: Range, bytes: &[u8], range: Range) -> Vec<RangeSum> {
    let before = piece.intersect(Range::new(0, range.start));
    let behind = piece.intersect(Range::new(range.end, u64::MAX));
    let place =
        |part: Range| (part.start - piece.start) as usize..(part.end - piece.start) as usize;
    let sums = |part: Range| RangeSum::of(part.start, &bytes[place(part)], LEFT_PART);
    [before, behind].into_iter().filter(|part| !part.is_empty()).flat_map(sums).collect()
}

/// `Kept` records for these remainders.
pub(super) fn kept_records(left: &[RangeSum]) -> Vec<Record> {
    left.iter().map(|known| Record::Kept(known.range, known.crc)).collect()
}
