//! Moves a working file's bytes between memory, the index and the disk, also after its file on disk
//! has failed or was removed.

use super::store::{HELD_MANY, Store, open_or_create};
use super::{State, WorkingFile};
use crate::cache::descriptors::Descriptor;
use crate::cache::directory::{DATA_DIRS, make_dir};
use crate::cache::disk::{self, io_error};
use crate::cache::index::SMALL_MAX;
use crate::cache::journal::Record;
use crate::cache::map::FileMap;
use dfs_core::Result;
use dfs_core::range::Range;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

/// Maximum length of a journal with payloads.
const JOURNAL_MAX: u64 = 256 * 1024;

impl WorkingFile {
    /// Records that `now` bytes of this file are only in memory.
    pub(super) fn count_memory(&self, now: u64) {
        let before = self.held_bytes.swap(now, Ordering::Relaxed);
        let more = now.wrapping_sub(before);
        let all = self.shared.held.fetch_add(more, Ordering::Relaxed);
        if all < HELD_MANY && now > before && all + more >= HELD_MANY {
            self.shared.full.notify_one();
        }
    }

    /// Frees the in-memory data if the index has it. It is reloaded on demand.
    pub(in crate::cache) fn unload(&self) {
        let mut state = self.lock_unloaded();
        let in_use = state.file.on_disk().is_some() || state.map.has_work();
        let known = !state.row_changed && !state.gone && !state.is_blank();
        if in_use || state.in_index || !known {
            return;
        }
        state.map = FileMap::new(state.map.base_ver, state.map.base_size);
        state.file = Store::Memory(Vec::new());
        state.in_index = true;
        self.count_memory(0);
    }

    /// Creates the file on disk and writes the in-memory data to it.
    ///
    /// Errors: those of the cache's file system; the data stays in memory.
    pub fn store(&self) -> Result<()> {
        self.to_disk(&mut self.lock())
    }

    pub(super) fn to_disk(&self, state: &mut State) -> Result<()> {
        let Store::Memory(bytes) = &state.file else { return Ok(()) };
        // A removed file must not use its path, which may belong to a new working file.
        let path = match state.gone {
            true => {
                self.shared.directory.nameless(self.shared.nameless.fetch_add(1, Ordering::Relaxed))
            }
            false => self.shared.directory.data(self.ino),
        };
        let file = open_or_create(&self.shared, self.ino, &path, true)?;
        let filled = fill(&file, bytes, state.map.size).map_err(|e| io_error("fill", &path, &e));
        let journal = state.journal.as_mut();
        let stored = filled.and_then(|()| {
            journal.map_or(Ok(()), |journal| journal.append(&[Record::Stored], &[]))
        });
        if state.gone || stored.is_err() {
            disk::remove(&path)?;
        }
        stored?;
        self.set_file(state, file);
        state.row_changed = true;
        self.account(state)
    }

    /// Whether the data has no file on disk.
    pub(in crate::cache) fn is_data_in_index(&self) -> bool {
        self.lock_unloaded().file.on_disk().is_none()
    }

    /// Switches the storage to `file`.
    pub(super) fn set_file(&self, state: &mut State, file: File) {
        if state.file.on_disk().is_none() {
            self.shared.open.fetch_add(1, Ordering::Relaxed);
        }
        state.file = Store::Disk(Descriptor::new(&state.path, file));
    }

    /// Moves the data to disk if `size` is too large for memory.
    pub(super) fn spill_if_large(&self, state: &mut State, size: u64) -> Result<()> {
        if size > SMALL_MAX { self.to_disk(state) } else { Ok(()) }
    }

    /// Whether `range` can be written in memory. If not, moves the data to disk.
    pub(super) fn can_write_in_memory(&self, state: &mut State, range: Range) -> Result<bool> {
        let journal = state.journal.as_ref().map_or(0, |journal| journal.len());
        let fits = range.end.max(state.map.size) <= SMALL_MAX && journal < JOURNAL_MAX;
        // Adjacent clean bytes must be in the index, unless a journal already covers the file.
        let known = journal > 0 || !state.row_changed || state.map.present.is_empty();
        if !fits || !known || !self.shared.may_hold(range.len()) {
            self.to_disk(state)?;
        }
        Ok(state.file.on_disk().is_none())
    }

    /// Whether the file has neither cached data nor a file on disk.
    pub(in crate::cache) fn is_blank(&self) -> bool {
        self.lock_unloaded().is_blank()
    }

    /// Continues with version `ver` and no content if moving to that version has failed.
    pub(super) fn discard_on_error(
        &self,
        state: &mut State,
        moved: Result<()>,
        ver: u64,
        size: u64,
    ) {
        if let Err(error) = moved {
            self.shared.suspect(&error);
            self.discard(state, ver, size);
        }
    }

    /// Drops the content, which is clean, without needing the disk.
    fn discard(&self, state: &mut State, ver: u64, size: u64) {
        state.reset_state(ver, size);
        // The kernel keeps reading a file in passthrough mode, so that one must stay.
        if state.passthrough.is_active() {
            return;
        }
        if state.file.on_disk().is_some() {
            self.shared.open.fetch_sub(1, Ordering::Relaxed);
            if !state.gone {
                self.shared.remove_or_leave(&self.shared.directory.data(self.ino));
            }
        }
        state.file = Store::Memory(Vec::new());
        self.account(state).expect("accounting for an in-memory file does no I/O");
    }

    /// Recreates the working file and the journal if they have lost their paths. Only unsaved work
    /// is copied. Returns whether one of them was lost.
    pub(in crate::cache) fn relocate(&self) -> Result<bool> {
        let mut state = self.lock_unloaded();
        let is_lost = state.file.on_disk().is_some_and(|file| !file.is_at_its_path());
        let is_lost = is_lost && !state.gone && !state.passthrough.is_active();
        if is_lost && state.map.has_work() {
            make_dir(&self.shared.directory.data_dir(self.ino.0 % DATA_DIRS))?;
            let fresh = self.shared.directory.fresh(self.ino);
            disk::remove(&fresh)?;
            state.copy_out(&fresh)?;
            std::fs::rename(&fresh, &state.path).map_err(|e| state.err("replace", &e))?;
            let file = open_or_create(&self.shared, self.ino, &state.path, false)?;
            self.set_file(&mut state, file);
        } else if is_lost {
            let (ver, size) = (state.map.base_ver, state.map.size);
            self.discard(&mut state, ver, size);
        }
        let is_journal_lost = state.journal.as_ref().is_some_and(|one| !one.is_at_its_path());
        if is_journal_lost {
            self.compact_journal(&mut state)?;
        }
        Ok(is_lost || is_journal_lost)
    }
}

impl Drop for WorkingFile {
    fn drop(&mut self) {
        self.count_memory(0);
        if self.lock_unloaded().file.on_disk().is_some() {
            self.shared.open.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

fn fill(file: &File, bytes: &[u8], size: u64) -> io::Result<()> {
    file.write_all_at(bytes, 0)?;
    if size != bytes.len() as u64 { file.set_len(size) } else { Ok(()) }
}
