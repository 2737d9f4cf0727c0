//! Compatibility: stores through a shared mapping of a file in passthrough mode.
//!
//! Releases up to aa3fa6a let programs write to a working file without the daemon, and marked such
//! a file in `mapped/`. This module finds those stores in an older cache, and keeps that release's
//! public methods. A store shows as bytes that differ from their checksum, and so does corruption.
//! Only a store moves the modification time of the working file.

use super::{State, WorkingFile};
use crate::cache::disk::{self, DISK_BLOCK};
use crate::cache::exclusive::is_exclusively_open;
use crate::cache::journal::Record;
use crate::cache::sums::RangeSum;
use dfs_core::Result;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::{Range, RangeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Bytes compared under one lock; a multiple of [`CHECKSUM_BLOCK`].
const STEP: u64 = 16 * CHECKSUM_BLOCK;
/// A file modified within this time may change again without getting a new timestamp.
const CLOCK_STEP: Duration = Duration::from_secs(1);

impl WorkingFile {
    /// From now on a program may store into the file through a mapping, until
    /// [`try_end_stores`](WorkingFile::try_end_stores) succeeds.
    ///
    /// Errors: those of the cache's file system: if the daemon is killed, the next one does not
    /// know.
    pub fn expect_stores(&self) -> Result<()> {
        let mut state = self.lock();
        if state.passthrough.mapped {
            return Ok(());
        }
        (state.passthrough.active, state.passthrough.mapped) = (true, true);
        state.reset_modified();
        self.write_marker(&state)
    }

    /// As [`expect_stores`](WorkingFile::expect_stores) after the daemon was killed. `marker` is
    /// what that daemon wrote after the boot ID.
    pub(in crate::cache) fn resume_stores(&self, marker: &[u8]) -> Result<()> {
        let mut state = self.lock();
        let nanos = marker.try_into().ok().map(u64::from_le_bytes);
        state.passthrough.compared = nanos.map(|nanos| UNIX_EPOCH + Duration::from_nanos(nanos));
        (state.passthrough.active, state.passthrough.mapped) = (true, true);
        self.write_marker(&state)
    }

    /// Records for the next daemon that the file may be mapped, and which modification time proves
    /// that nothing was stored.
    fn write_marker(&self, state: &State) -> Result<()> {
        let (path, boot) = (self.shared.directory.mapped(self.ino), self.shared.directory.boot());
        let compared = state.passthrough.compared;
        let since_epoch = compared.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let nanos = since_epoch.map(|time| (time.as_nanos() as u64).to_le_bytes());
        let marker: Vec<u8> = boot.into_iter().chain(nanos.into_iter().flatten()).collect();
        self.shared.retry_if_lost(|| disk::replace(&path, &marker))
    }

    /// Journals the stores that an earlier release left in this file as unsaved work. From then on
    /// every mismatch is corruption.
    pub(in crate::cache) fn recover_stores(&self) -> Result<()> {
        self.take_stores(&self.find_stores()?)?;
        {
            let mut state = self.lock();
            // The stores may have changed bytes whose checksums are in the old journal.
            self.compact_journal(&mut state)?;
            disk::remove(&self.shared.directory.mapped(self.ino))?;
            state.passthrough.mapped = false;
        }
        self.leave_passthrough();
        Ok(())
    }

    /// Removes the marker at shutdown, once all stores are committed.
    ///
    /// Errors: those of the cache's file system.
    pub fn end_stores(&self) -> Result<()> {
        match self.expects_stores() {
            true => disk::remove(&self.shared.directory.mapped(self.ino)),
            false => Ok(()),
        }
    }

    /// Stops expecting stores if no process has the file open or mapped and all stores are
    /// committed. From then on every mismatch is corruption. Returns whether none are expected.
    ///
    /// Errors: those of the cache's file system.
    pub fn try_end_stores(&self) -> Result<bool> {
        let mut state = self.lock();
        if !state.passthrough.mapped {
            return Ok(true);
        }
        // In this order: a program can store until it unmaps the file.
        let is_unused = matches!(state.file.file(), Ok(Some(file)) if is_exclusively_open(&file));
        if !is_unused || state.may_have_stores() || state.map.has_work() {
            return Ok(false);
        }
        disk::remove(&self.shared.directory.mapped(self.ino))?;
        state.passthrough.mapped = false;
        Ok(true)
    }

    /// Whether a program may store into the file through a mapping.
    pub fn expects_stores(&self) -> bool {
        self.lock_unloaded().passthrough.mapped
    }

    /// The bytes that were stored through a mapping, for [`take_stores`](WorkingFile::take_stores).
    /// If the file changed since this last found nothing, it is flushed and read as a whole. After
    /// the flush, the next store into any page moves the modification time again.
    ///
    /// Errors: those of the cache's file system.
    pub fn find_stores(&self) -> Result<Vec<Range>> {
        let file = {
            let state = self.lock();
            if state.may_have_stores() { state.disk_file()? } else { None }
        };
        let Some(file) = file else { return Ok(Vec::new()) };
        file.sync_data().map_err(|e| disk::io_error("flush", &self.path(), &e))?;
        let modified = self.lock().modified();
        let mut found = RangeSet::new();
        let mut at = 0;
        loop {
            let mut state = self.lock();
            let step = Range::of_len(at, STEP).intersect(state.map.extent());
            if step.is_empty() {
                let is_old = |time: SystemTime| time.elapsed().is_ok_and(|age| age >= CLOCK_STEP);
                if found.is_empty() && modified.is_some_and(is_old) {
                    state.passthrough.compared = modified;
                    self.write_marker(&state)?;
                }
                return Ok(found.iter().collect());
            }
            state.stored_in(step)?.into_iter().for_each(|(range, _)| found.insert(range));
            at = step.end;
        }
    }

    /// Journals the stores in `ranges` as unsaved work. Like a write, it requires the lease.
    ///
    /// Errors: those of the cache's file system.
    pub fn take_stores(&self, ranges: &[Range]) -> Result<()> {
        let mut state = self.lock();
        for range in ranges {
            self.take_stored(&mut state, range.align_out(CHECKSUM_BLOCK))?;
        }
        self.account(&state)
    }

    fn mark_stored(&self, state: &mut State, part: Range, bytes: &[u8]) -> Result<()> {
        self.record(state, &[Record::Unsaved(part)], &[])?;
        // Later stores differ from these checksums and are found after the commit.
        state.map.wrote_known(part, &RangeSum::of(part.start, bytes, CHECKSUM_BLOCK), Vec::new());
        state.changed(part);
        Ok(())
    }

    fn take_stored(&self, state: &mut State, range: Range) -> Result<()> {
        if !state.passthrough.mapped {
            return Ok(());
        }
        for at in (range.start..range.end).step_by(STEP as usize) {
            for (part, bytes) in state.stored_in(Range::of_len(at, STEP).intersect(range))? {
                self.mark_stored(state, part, &bytes)?;
            }
        }
        Ok(())
    }

    /// Marks stores in the pieces that a change of `range` splits as unsaved work, before those
    /// pieces are verified.
    pub(super) fn take_stores_at_edges(&self, state: &mut State, range: Range) -> Result<()> {
        if !state.passthrough.mapped || range.is_empty() {
            return Ok(());
        }
        let parts = state.map.remainder_sums_in(range).into_iter().map(|known| known.range);
        let pieces = [&state.map.sums, &state.map.dirty_sums].map(|sums| sums.partly(range));
        let cut: Vec<Range> = pieces.into_iter().flatten().chain(parts).collect();
        cut.into_iter().try_for_each(|piece| self.take_stored(state, piece))
    }
}

impl State {
    fn modified(&self) -> Option<SystemTime> {
        self.file.file().ok()??.metadata().ok()?.modified().ok()
    }

    /// Whether the file was modified since it was last compared.
    fn was_modified(&self) -> bool {
        self.passthrough.compared.is_none() || self.modified() != self.passthrough.compared
    }

    /// Sets the modification time to a value that no store produces, however coarse the clock is.
    fn reset_modified(&mut self) {
        let time = UNIX_EPOCH + Duration::from_secs(2);
        let file = self.file.file().ok().flatten();
        self.passthrough.compared =
            file.and_then(|file| file.set_modified(time).ok()).map(|()| time);
    }

    /// Whether a store may explain a mismatch. Must be called after the bytes were read.
    pub(super) fn may_have_stores(&self) -> bool {
        self.passthrough.mapped && self.was_modified()
    }

    /// The parts of `range` that programs have stored into, with their bytes: whole pieces, and
    /// blocks of holes.
    fn stored_in(&self, range: Range) -> Result<Vec<(Range, Vec<u8>)>> {
        let range = range.intersect(self.map.extent());
        let bytes = self.bytes_of(range)?;
        if !self.may_have_stores() {
            return Ok(Vec::new());
        }
        let place =
            |part: Range| (part.start - range.start) as usize..(part.end - range.start) as usize;
        let mut mismatches = self.map.clean_mismatches(range.start, &bytes);
        mismatches.extend(self.map.dirty_sums.mismatches(range.start, &bytes));
        let mut found: Vec<Range> = mismatches.into_iter().map(|one| one.range).collect();
        for hole in self.map.holes.within(range) {
            let mut at = hole.start;
            while at < hole.end {
                let block = Range::of_len(at, 1).align_out(DISK_BLOCK).intersect(hole);
                if bytes[place(block)].iter().any(|byte| *byte != 0) {
                    found.push(block);
                }
                at = block.end;
            }
        }
        Ok(found.into_iter().map(|part| (part, bytes[place(part)].to_vec())).collect())
    }

    /// Checksums unsaved bytes before a commit reads them, so that later stores are detected.
    pub(super) fn sum_for_commit(&mut self) -> Result<()> {
        if !self.passthrough.mapped {
            return Ok(());
        }
        self.ahead.clear();
        let known: RangeSet = self.map.dirty_sums.iter().collect();
        let data = self.map.dirty.iter().flat_map(|part| self.map.holes.gaps(part));
        let unknown: Vec<Range> = data.flat_map(|part| known.gaps(part)).collect();
        for part in unknown {
            for at in (part.start..part.end).step_by(STEP as usize) {
                let step = Range::of_len(at, STEP).intersect(part);
                let bytes = self.bytes_of(step)?;
                self.map.dirty_sums.add(step.start, &bytes);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
