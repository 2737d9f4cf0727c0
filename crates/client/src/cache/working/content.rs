//! Reading, filling and changing the bytes of a working file.

use super::check::kept_records;
use super::guard::StateGuard;
use super::state::UploadedRange;
use super::{State, WorkingFile};
use crate::cache::index::SMALL_MAX;
use crate::cache::journal::Record;
use crate::cache::sums::RangeSum;
use crate::cache::write_buffer::RecoveredWrite;
use dfs_core::limits::{CHECKSUM_BLOCK, FILE_SIZE_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};

/// Bytes read under one lock for an upload ahead of a commit.
const AHEAD_STEP: u64 = 1024 * 1024;

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The number of bytes in the buffer; fewer than requested at the end of the file.
    Bytes(usize),
    /// These ranges must be filled first.
    Missing(Vec<Range>),
}

impl WorkingFile {
    /// The ranges to fetch before `range` can be read: its gaps, extended to whole blocks and
    /// clipped to the file size.
    pub fn missing(&self, range: Range) -> Vec<Range> {
        self.lock().map.missing(range)
    }

    /// Stores fetched bytes of version `ver` from offset `start` in the uncached ranges. Returns
    /// false, storing nothing, if the file's version has changed.
    ///
    /// Errors: `NoSpace` for any failure of the cache's file system; the bytes stay missing.
    pub fn fill(&self, ver: u64, start: u64, bytes: &[u8]) -> Result<bool> {
        self.fill_pieces(ver, start, &[bytes])
    }

    /// Like [`fill`](WorkingFile::fill), for consecutive buffers.
    pub fn fill_pieces(&self, ver: u64, start: u64, pieces: &[&[u8]]) -> Result<bool> {
        self.store_fetched(ver, start, pieces).map_err(|error| self.shared.not_cached(error))
    }

    fn store_fetched(&self, ver: u64, start: u64, pieces: &[&[u8]]) -> Result<bool> {
        let mut state = self.lock();
        if ver != state.map.base_ver {
            return Ok(false);
        }
        let len = pieces.iter().map(|piece| piece.len() as u64).sum();
        let range = Range::of_len(start, len).intersect(state.map.extent());
        if state.map.size > SMALL_MAX || !self.shared.may_hold(range.len()) {
            self.to_disk(&mut state)?;
        }
        let filled = state.fill_gaps(range, start, pieces);
        self.account(&state)?;
        filled.map(|()| true)
    }

    /// Records the uncached parts of `range` as a hole of version `ver`. Returns false as
    /// [`fill`](WorkingFile::fill) does.
    pub fn fill_hole(&self, ver: u64, range: Range) -> Result<bool> {
        self.store_hole(ver, range).map_err(|error| self.shared.not_cached(error))
    }

    fn store_hole(&self, ver: u64, range: Range) -> Result<bool> {
        let mut state = self.lock();
        if ver != state.map.base_ver {
            return Ok(false);
        }
        let range = range.intersect(state.map.extent());
        for gap in state.map.present.gaps(range) {
            state.file.punch(gap).map_err(|e| state.err("punch a hole in", &e))?;
            state.extend_to(gap.end)?;
            state.map.filled_hole(gap);
            state.passthrough.mark_verified(gap);
            state.row_changed = true;
        }
        self.account(&state)?;
        Ok(true)
    }

    /// Reads atomically into `buf`, replacing its contents. Bytes that fail their checksum are not
    /// served but become missing.
    ///
    /// Memory: `range` and up to two more blocks.
    pub fn read(&self, range: Range, buf: &mut Vec<u8>) -> Result<ReadOutcome> {
        buf.clear();
        let mut state = self.lock_applied()?;
        let want = range.intersect(state.map.extent());
        if !state.map.present.covers(want) {
            return Ok(ReadOutcome::Missing(state.map.missing(want)));
        }
        if want.is_empty() {
            return Ok(ReadOutcome::Bytes(0));
        }
        let uncut = state.map.uncut(want);
        if let Err(e) = state.file.read(uncut, buf) {
            // Clean bytes are read from the server instead.
            let error = state.err("read", &e);
            self.shared.suspect(&error);
            state.map.forget(want);
            state.row_changed = true;
            buf.clear();
            let missing = state.map.missing(want);
            return if missing.is_empty() { Err(error) } else { Ok(ReadOutcome::Missing(missing)) };
        }
        if state.drop_corrupt(uncut.start, buf) {
            let missing = state.map.missing(want);
            if !missing.is_empty() {
                buf.clear();
                return Ok(ReadOutcome::Missing(missing));
            }
        }
        state.verify_unsaved(uncut.start, buf)?;
        state.mark_read_verified(uncut);
        buf.truncate((want.end - uncut.start) as usize);
        buf.drain(..(want.start - uncut.start) as usize);
        state.clear_holes(want, buf);
        state.read_at = want.end;
        Ok(ReadOutcome::Bytes(buf.len()))
    }

    /// Overlays the unsaved changes on `base`, which holds `range` of version `ver`, and resizes it
    /// to the part of `range` inside the file. Returns false if the file's version has changed.
    pub fn overlay(&self, ver: u64, range: Range, base: &mut Vec<u8>) -> Result<bool> {
        let state = self.lock_applied()?;
        if ver != state.map.base_ver {
            return Ok(false);
        }
        let want = range.intersect(state.map.extent());
        base.resize(want.len() as usize, 0);
        let place =
            |part: Range| (part.start - want.start) as usize..(part.end - want.start) as usize;
        let behind = want.intersect(Range::new(state.map.min_size, u64::MAX));
        if !behind.is_empty() {
            base[place(behind)].fill(0);
        }
        let mut bytes = Vec::new();
        for part in state.map.dirty.within(want) {
            state.file.read(part, &mut bytes).map_err(|e| state.err("read", &e))?;
            state.verify_unsaved(part.start, &bytes)?;
            base[place(part)].copy_from_slice(&bytes);
        }
        if !want.is_empty() {
            state.clear_holes(want, base);
        }
        Ok(true)
    }

    /// Writes `data` at `off`; a gap past the old end reads as zeros.
    ///
    /// Errors: `FileTooBig`; `NoSpace` and others of the cache's file system: what was unsaved
    /// before stays unsaved, and the size stays.
    pub fn write(&self, off: u64, data: &[u8]) -> Result<()> {
        let range = Range::of_len(off, data.len() as u64);
        if range.is_empty() {
            return Ok(());
        }
        if range.end > FILE_SIZE_MAX {
            return Err(FsError::from(Code::FileTooBig));
        }
        self.write_locked(&mut *self.lock_applied()?, off, data)
    }

    /// Like [`write`](WorkingFile::write), for non-empty data and with the lock held.
    pub(super) fn write_locked(&self, state: &mut State, off: u64, data: &[u8]) -> Result<()> {
        let range = Range::of_len(off, data.len() as u64);
        let sums = RangeSum::of(off, data, CHECKSUM_BLOCK);
        self.take_stores_at_edges(state, range)?;
        let left = state.verify_cut(range)?;
        let after = state.sums_after_write(range, data, sums.clone())?;
        let known = self.record_write(state, range, data, &sums, &left)?;
        let has_room = state.has_room(range);
        if let Err(e) = state.file.write_all_at(data, off) {
            let e = state.err("write", &e);
            state.write_failed(range, known)?;
            self.account(state)?;
            return Err(e);
        }
        state.map.wrote_known(range, &after, left);
        state.passthrough.mark_verified(range);
        state.changed(range);
        if has_room {
            self.count_unsaved(state);
            return Ok(());
        }
        self.account(state)
    }

    /// Journals a write in advance. Returns true if no record was needed: the range is unsaved.
    pub(super) fn record_write(
        &self,
        state: &mut State,
        range: Range,
        data: &[u8],
        sums: &[RangeSum],
        left: &[RangeSum],
    ) -> Result<bool> {
        let crc = RangeSum::of_all(sums);
        let mut records = kept_records(left);
        if self.can_write_in_memory(state, range)? {
            records.push(Record::Bytes(range, crc));
            self.record(state, &records, data)?;
            return Ok(false);
        }
        if state.map.dirty.covers(range) && !state.map.holes.overlaps(range) {
            state.journal.as_mut().map_or(Ok(()), |journal| journal.confirm())?;
            return Ok(true);
        }
        records.push(Record::Write(range, crc));
        self.record(state, &records, &[])?;
        Ok(false)
    }

    /// Sets the size; bytes past the old end read as zeros.
    ///
    /// Errors: `FileTooBig`, and those of the cache's file system.
    pub fn truncate(&self, size: u64) -> Result<()> {
        let mut state = self.lock_applied()?;
        if size == state.map.size {
            return Ok(());
        }
        self.resize(&mut state, size)?;
        self.account(&state)
    }

    /// Zeroes `range` and frees its space. With `keep_size` the range is clipped to the file;
    /// otherwise the file grows to contain it.
    ///
    /// Errors: as for [`truncate`](WorkingFile::truncate).
    pub fn punch(&self, range: Range, keep_size: bool) -> Result<()> {
        let mut state = self.lock_applied()?;
        if !keep_size && range.end > state.map.size && !range.is_empty() {
            self.resize(&mut state, range.end)?;
        }
        let range = range.intersect(state.map.extent());
        if !range.is_empty() {
            self.take_stores_at_edges(&mut state, range)?;
            let left = state.verify_cut(range)?;
            let remaining = state.sums_after_removal(range)?;
            let mut records = kept_records(&left);
            records.push(Record::Zero(range));
            self.record(&mut state, &records, &[])?;
            if let Err(e) = state.file.punch(range) {
                let e = state.err("punch a hole in", &e);
                state.write_failed(range, false)?;
                return Err(e);
            }
            state.map.zeroed(range);
            state.map.dirty_sums.add_known(&remaining);
            state.passthrough.mark_verified(range);
            state.map.add_remainder_sums(left);
            state.changed(range);
        }
        self.account(&state)
    }

    /// fallocate(2) without flags: extends the file to contain `range`. No space is reserved,
    /// because it is needed on the servers rather than here.
    pub fn allocate(&self, range: Range, keep_size: bool) -> Result<()> {
        let mut state = self.lock_applied()?;
        if !keep_size && range.end > state.map.size && !range.is_empty() {
            self.resize(&mut state, range.end)?;
        }
        self.account(&state)
    }

    /// Reads the current bytes for an upload, with zeros in holes and past the end. The ranges must
    /// be cached, as those of a snapshot are unless the file was truncated.
    ///
    /// Errors: `Io` if they are corrupt, which sets [`is_corrupt`](WorkingFile::is_corrupt).
    pub fn read_dirty(&self, ranges: &[Range]) -> Result<Vec<u8>> {
        let len: u64 = ranges.iter().map(|range| range.len()).sum();
        let mut all = Vec::with_capacity(usize::try_from(len).unwrap_or(0));
        for &range in ranges {
            let mut state = self.lock_applied()?;
            let from = all.len();
            state.file.append(range, &mut all).map_err(|e| state.err("read", &e))?;
            let bytes = &mut all[from..];
            state.verify_upload(range, bytes)?;
            let inside = range.intersect(state.map.extent());
            bytes[inside.len() as usize..].fill(0);
            state.clear_holes(range, bytes);
        }
        Ok(all)
    }

    /// Reads bytes for an upload ahead of their commit; the snapshot lists those still unchanged.
    /// `None` if `range` is not entirely unsaved or changes during the read.
    pub fn read_ahead(&self, range: Range) -> Result<Option<(u64, Vec<u8>)>> {
        let id = {
            let mut state = self.lock_applied()?;
            if !state.map.dirty.covers(range) || state.map.holes.overlaps(range) {
                return Ok(None);
            }
            state.last_ahead += 1;
            let id = state.last_ahead;
            state.ahead.push(UploadedRange { range, id });
            id
        };
        let mut bytes = Vec::with_capacity(usize::try_from(range.len()).unwrap_or(0));
        for at in (range.start..range.end).step_by(AHEAD_STEP as usize) {
            // Locks per step, so that writers can proceed.
            let mut state = self.lock_applied()?;
            if !state.ahead.iter().any(|sent| sent.id == id) {
                return Ok(None);
            }
            let part = Range::of_len(at, AHEAD_STEP).intersect(range);
            let from = bytes.len();
            state.file.append(part, &mut bytes).map_err(|e| state.err("read", &e))?;
            if state.verify_unsaved(part.start, &bytes[from..]).is_err() {
                // The commit reads these bytes again and reports the corruption.
                state.invalidate_uploads(range);
                return Ok(None);
            }
        }
        Ok(Some((id, bytes)))
    }

    fn resize(&self, state: &mut State, size: u64) -> Result<()> {
        if size > FILE_SIZE_MAX {
            return Err(FsError::from(Code::FileTooBig));
        }
        self.spill_if_large(state, size)?;
        let cut = Range::new(size, state.map.size);
        self.take_stores_at_edges(state, cut)?;
        let left = state.verify_cut(cut)?;
        let remaining = state.sums_after_removal(cut)?;
        let mut records = kept_records(&left);
        records.push(Record::Resize(size));
        self.record(state, &records, &[])?;
        if let Err(e) = state.file.set_len(size) {
            let e = state.err("set the size of", &e);
            state.undo()?;
            return Err(e);
        }
        state.map.resized(size);
        state.map.dirty_sums.add_known(&remaining);
        state.map.add_remainder_sums(left);
        state.invalidate_uploads(Range::new(size, u64::MAX));
        state.rewritten.remove(Range::new(size, u64::MAX));
        state.min_since = state.min_since.min(size);
        match state.map.has_work() {
            true => Ok(()),
            // The only unsaved change was the size, which is restored, so no bytes stay unsummed.
            false => state.sum_unsummed(),
        }
    }

    /// Verifies the clean bytes of `range`. Returns how many there are and how many were corrupt.
    pub fn check(&self, range: Range) -> Result<(u64, u64)> {
        let pieces = self.lock().map.sums.overlapping(range);
        let (mut bytes, mut corrupt_bytes) = (0, 0);
        for piece in pieces {
            // Locks per piece, so that readers and writers can proceed.
            let mut state = self.lock_applied()?;
            if !state.map.sums.overlapping(piece).contains(&piece) {
                continue;
            }
            bytes += piece.len();
            let found = state.bytes_of(piece)?;
            if state.drop_corrupt(piece.start, &found) {
                corrupt_bytes += piece.len();
            } else {
                state.passthrough.mark_verified(piece);
            }
        }
        Ok((bytes, corrupt_bytes))
    }

    /// Whether unsaved bytes were found to be corrupt, so that the work must not be committed.
    pub fn is_corrupt(&self) -> bool {
        self.lock_unloaded().corrupt
    }

    /// Like [`write`](WorkingFile::write), but may only queue the write, so the caller must call
    /// [`apply_buffered`](WorkingFile::apply_buffered) afterwards. A queued write survives this
    /// process, counts as unsaved and is visible to all readers.
    pub fn write_buffered(&self, off: u64, data: &[u8]) -> Result<()> {
        let range = Range::of_len(off, data.len() as u64);
        let slots = &self.shared.slots;
        match !self.can_write_directly(range)
            && self.buffered.try_enqueue(slots, self.ino, range, data)
        {
            true => Ok(()),
            false => self.write(off, data),
        }
    }

    /// Whether a direct write needs neither a journal record nor a wait for the lock.
    fn can_write_directly(&self, range: Range) -> bool {
        !self.buffered.is_waiting()
            && self.state.try_lock().is_some_and(|state| state.map.dirty.covers(range))
    }

    /// Applies the queued writes, unless another thread holds the lock.
    ///
    /// Errors: that of the failed write. It stays queued, and reads and commits of the file fail
    /// until it succeeds.
    pub fn apply_buffered(&self) -> Result<()> {
        while self.buffered.is_waiting()
            && let Some(state) = self.state.try_lock()
        {
            drop(StateGuard::new(self, state));
            self.buffered.check()?;
        }
        Ok(())
    }

    /// Queues a write of an earlier daemon. Returns it if it does not belong to the current work.
    pub(in crate::cache) fn replay_acknowledged(
        &self,
        acknowledged: RecoveredWrite,
    ) -> Option<RecoveredWrite> {
        let state = self.lock_unloaded();
        if !state.map.has_work() || state.map.base_ver != acknowledged.base_ver {
            return Some(acknowledged);
        }
        self.buffered.push_recovered(acknowledged.slot);
        None
    }
}
