//! Verifying bytes against their checksums.
//!
//! Corrupt clean bytes are dropped and fetched again. Corrupt unsaved bytes have no other copy:
//! they are neither served nor committed.

use super::partial_blocks::left_of;
use super::{State, WorkingFile};
use crate::cache::sums::Known;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};

impl WorkingFile {
    /// Verifies the clean bytes of `range`. Returns how many there are and how many were corrupt.
    pub fn check(&self, range: Range) -> Result<(u64, u64)> {
        let pieces = self.lock().map.sums.overlapping(range);
        let (mut bytes, mut damaged) = (0, 0);
        for piece in pieces {
            // Locks per piece, so that readers and writers can proceed.
            let mut state = self.settled()?;
            if !state.map.sums.overlapping(piece).contains(&piece) {
                continue;
            }
            bytes += piece.len();
            let found = state.bytes_of(piece)?;
            if state.drop_corrupt(piece.start, &found) {
                damaged += piece.len();
            } else {
                state.passthrough.mark_verified(piece);
            }
        }
        Ok((bytes, damaged))
    }

    /// Whether unsaved bytes were found to be corrupt, so that the work must not be committed.
    pub fn is_corrupt(&self) -> bool {
        self.lock_unloaded().corrupt
    }
}

impl State {
    /// Drops the corrupt clean bytes among `bytes`, which were read at `start`. Returns whether
    /// there were any.
    pub(super) fn drop_corrupt(&mut self, start: u64, bytes: &[u8]) -> bool {
        let mut corrupt = self.map.clean_mismatches(start, bytes);
        corrupt.retain(|_| !self.may_have_stores());
        corrupt.iter().for_each(|mismatch| self.forget_broken(mismatch.range));
        !corrupt.is_empty()
    }

    /// Fails if unsaved bytes among `bytes`, which were read at `start`, are corrupt.
    pub(super) fn verify_unsaved(&self, start: u64, bytes: &[u8]) -> Result<()> {
        let mut mismatches = self.map.fresh.mismatches(start, bytes).into_iter();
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
        for piece in self.map.fresh.partly(range) {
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
        sums: Vec<Known>,
    ) -> Result<Vec<Known>> {
        let cut = self.map.fresh.partly(range);
        if cut.is_empty() {
            return Ok(sums);
        }
        let new = |part: Range| &data[(part.start - range.start) as usize..][..part.len() as usize];
        let (mut all, mut rest) = (Vec::new(), range);
        for piece in cut {
            let part = piece.intersect(range);
            let old = self.bytes_of(part)?;
            all.push(self.map.fresh.known(piece).patched(part.start, &old, new(part)));
            match part.start == rest.start {
                true => rest.start = part.end,
                false => rest.end = part.start,
            }
        }
        all.extend(Known::of(rest.start, new(rest), CHECKSUM_BLOCK));
        Ok(all)
    }

    /// The checksums of what remains of the unsaved pieces that `range` cuts when it is removed.
    /// The remainder of a piece that does not match its checksum does not match the new one either.
    pub(super) fn sums_after_removal(&self, range: Range) -> Result<Vec<Known>> {
        let mut all = Vec::new();
        for piece in self.map.fresh.partly(range) {
            let bytes = self.bytes_of(piece)?;
            let wrong = u32::from(!self.map.fresh.broken(piece.start, &bytes).is_empty());
            let parts = left_of(piece, &bytes, range).into_iter();
            all.extend(parts.map(|known| Known { crc: known.crc ^ wrong, ..known }));
        }
        Ok(all)
    }
}
