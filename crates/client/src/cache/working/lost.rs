//! A working file whose file on disk has failed or was removed.

use super::store::{Store, open_or_make};
use super::{State, WorkingFile};
use crate::cache::directory::{DATA_DIRS, make_dir};
use crate::cache::disk;
use dfs_core::Result;
use std::sync::atomic::Ordering;

impl WorkingFile {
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
            let file = open_or_make(&self.shared, self.ino, &state.path, false)?;
            self.put(&mut state, file);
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
