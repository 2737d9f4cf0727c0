//! Passthrough mode, in which the kernel reads a working file directly
//! (`docs/internals/design/kernel.md`).
//!
//! Such reads bypass checksums and cannot fetch missing bytes. A file therefore enters passthrough
//! mode only when it is complete and this daemon has verified it. A mapping outlives
//! its handle, so the file is then never punched, emptied or replaced: ranges changed by a newer
//! version keep their old bytes until the new ones overwrite them. This lasts until the file leaves
//! the cache.

use super::{State, WorkingFile};
use crate::cache::disk::{self, DISK_BLOCK, io_error};
use crate::cache::exclusive::is_exclusively_open;
use dfs_core::Result;
use dfs_core::range::Range;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// Bytes copied at a time.
const COPY_STEP: u64 = 1024 * 1024;
/// The largest unit of the page cache (a folio) with pages of 4 KiB.
const FOLIO_MAX: u64 = 2 * 1024 * 1024;

impl WorkingFile {
    /// Enters passthrough mode if the file is complete and verified, and returns whether it did.
    ///
    /// Errors: those of the cache's file system.
    pub fn enter_passthrough(&self) -> Result<bool> {
        let mut state = self.lock_applied()?;
        let whole = state.map.extent();
        if state.gone || !state.map.present.covers(whole) {
            return Ok(false);
        }
        self.to_disk(&mut state)?;
        if !state.prepare_passthrough()? {
            return Ok(false);
        }
        state.passthrough.active = true;
        Ok(true)
    }

    /// Leaves passthrough mode if no other process has the file open or mapped.
    pub fn leave_passthrough(&self) {
        let mut state = self.lock_unloaded();
        let may = state.passthrough.active && !state.passthrough.mapped;
        if may && matches!(state.file.file(), Ok(Some(file)) if is_exclusively_open(&file)) {
            state.passthrough.active = false;
        }
    }

    /// Whether the file is in passthrough mode.
    pub fn is_passthrough(&self) -> bool {
        self.lock_unloaded().passthrough.active
    }

    /// Restores passthrough mode after the working file was closed and reopened.
    pub(in crate::cache) fn resume_passthrough(&self) {
        self.lock().passthrough.active = true;
    }

    /// A descriptor to register with the kernel; `None` if the file is not on disk.
    ///
    /// Errors: `TooManyFiles` and others of the operating system.
    pub fn on_disk(&self) -> Result<Option<File>> {
        let state = self.lock();
        let copy = state.file.file().and_then(|file| file.map(|file| file.try_clone()).transpose());
        copy.map_err(|e| state.err("duplicate the descriptor of", &e))
    }

    /// Moves a passthrough file to a version that differs in `changed`. Those ranges become missing
    /// but stay on disk until they are filled. Only bytes past the new end are removed.
    pub(super) fn advance_in_place(
        &self,
        state: &mut State,
        ver: u64,
        size: u64,
        changed: &[Range],
    ) -> Result<()> {
        let tail = Range::new(size.min(state.map.size), u64::MAX);
        changed.iter().chain([&tail]).for_each(|range| state.map.forget(*range));
        let last_folio = Range::new(size - size % FOLIO_MAX, size);
        match changed.iter().any(|range| range.covers(last_folio)) {
            true => state.shorten_without_zeros(last_folio)?,
            false => state.shorten(size)?,
        }
        state.moved_to(ver, size);
        self.account(state)
    }

    /// [`abandon`](WorkingFile::abandon) for a passthrough file: readers see the old bytes until
    /// the new ones arrive. A `ver` of 0 means that version and size are not known yet.
    pub(super) fn abandon_in_place(&self, state: &mut State, ver: u64, size: u64) -> Result<()> {
        if ver > 0 {
            state.shorten(size)?;
        }
        state.reset_state(ver, size);
        self.drop_idle_journal(state)?;
        self.account(state)
    }
}

impl State {
    /// Truncates a passthrough file to `size` if it is longer.
    fn shorten(&self, size: u64) -> Result<()> {
        let Some(file) = self.disk_file()? else { return Ok(()) };
        let cut =
            file.metadata().and_then(|m| if m.len() > size { file.set_len(size) } else { Ok(()) });
        cut.map_err(|e| self.err("set the size of", &e))
    }

    /// Truncates a passthrough file to the end of `last_folio`, whose bytes are outdated. The kernel
    /// would zero the rest of that folio while readers copy from it, so the folio is replaced.
    fn shorten_without_zeros(&self, last_folio: Range) -> Result<()> {
        let Some(file) = self.disk_file()? else { return Ok(()) };
        if file.metadata().map_err(|e| self.err("inspect", &e))?.len() <= last_folio.end {
            return Ok(());
        }
        let mut bytes = vec![0; last_folio.len() as usize];
        if file.read_exact_at(&mut bytes, last_folio.start).is_err() {
            return self.shorten(last_folio.end);
        }
        self.shorten(last_folio.start)?;
        // After a failure the file is too short until the new bytes arrive.
        let _ = file.write_all_at(&bytes, last_folio.start);
        Ok(())
    }

    /// `range` was read, and its bytes match their checksums.
    pub(super) fn mark_read_verified(&mut self, range: Range) {
        if self.passthrough.unread.is_empty() {
            return;
        }
        // The on-disk bytes of holes have not been verified.
        self.map
            .holes
            .gaps(range)
            .into_iter()
            .for_each(|part| self.passthrough.mark_verified(part));
    }

    /// Makes the bytes on disk match the map. Returns false if that cannot be guaranteed.
    fn prepare_passthrough(&mut self) -> Result<bool> {
        let whole = self.map.extent();
        let unread = |hole: &Range| self.passthrough.unread.overlaps(*hole);
        let holes: Vec<Range> = self.map.holes.iter().filter(unread).collect();
        for hole in holes {
            self.file.punch(hole).map_err(|e| self.err("punch a hole in", &e))?;
            self.passthrough.mark_verified(hole);
        }
        if self.passthrough.unread.overlaps(whole) {
            return Ok(false);
        }
        let Some(file) = self.disk_file()? else { return Ok(false) };
        // A range past the end, to test whether the file system can punch holes.
        let behind = Range::of_len(whole.end.next_multiple_of(DISK_BLOCK), DISK_BLOCK);
        // The read detects a failed disk, which passthrough readers cannot bypass.
        let looked = file
            .read_at(&mut [0], 0)
            .and_then(|_| disk::can_punch(&file, behind))
            .and_then(|can| Ok((can, file.metadata()?.len())))
            .map_err(|e| self.err("inspect", &e))?;
        let (can_punch, len) = looked;
        if len != whole.end {
            self.file.set_len(whole.end).map_err(|e| self.err("set the size of", &e))?;
        }
        Ok(can_punch)
    }

    /// Extends a passthrough file to `end` as it is filled.
    pub(super) fn extend_to(&mut self, end: u64) -> Result<()> {
        let Some(file) = self.disk_file()?.filter(|_| self.passthrough.active) else {
            return Ok(());
        };
        let grown =
            file.metadata().and_then(|m| if m.len() < end { file.set_len(end) } else { Ok(()) });
        grown.map_err(|e| self.err("set the size of", &e))
    }

    /// Copies the cached bytes to a new file, with zeros elsewhere.
    pub(super) fn copy_out(&self, to: &Path) -> Result<()> {
        let err = |e: std::io::Error| io_error("copy to", to, &e);
        let copy =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(to).map_err(err)?;
        copy.set_len(self.map.size).map_err(err)?;
        let mut bytes = Vec::new();
        let stored = self.map.present.iter().flat_map(|part| self.map.holes.gaps(part));
        for part in stored.collect::<Vec<_>>() {
            for at in (part.start..part.end).step_by(COPY_STEP as usize) {
                let step = Range::of_len(at, COPY_STEP).intersect(part);
                self.file.read(step, &mut bytes).map_err(|e| self.err("read", &e))?;
                copy.write_all_at(&bytes, at).map_err(err)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests;
