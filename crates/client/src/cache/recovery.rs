//! Recovery of what the previous daemon left in the cache directory: unsaved work, acknowledged
//! writes, files without an index row, and rows without a file. `content/recovery.rs` states the
//! order of all steps.

use super::directory::{DATA_DIRS, ino_of};
use super::journal::StoredJournal;
use super::map::FileMap;
use super::working::Start;
use super::write_buffer::RecoveredWrite;
use super::{Cache, Entry, Files, Unusable, WorkingFile, disk, io_error};
use dfs_core::planted::{Fault, planted};
use dfs_core::{Ino, Result};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// What a sweep found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepReport {
    /// Files on disk without an entry; they were deleted.
    pub strays: usize,
    /// Entries without a file on disk; they were dropped.
    pub lost: usize,
}

impl Cache {
    /// Opens every file that has a journal, and removes other entries of the journal directory.
    pub(super) fn find_unsaved(&self) -> Result<()> {
        let dir = self.shared.directory.unsaved_dir();
        let list = std::fs::read_dir(&dir).map_err(|e| io_error("list", &dir, &e))?;
        let mut files = self.files.lock();
        for name in list {
            let name = name.map_err(|e| io_error("list", &dir, &e))?.file_name();
            let path = dir.join(&name);
            if let Some(ino) = ino_of(&name)
                && let Some(unusable) = Unusable::find(&self.shared.directory, ino)?
            {
                files.unusable.push(unusable);
                continue;
            }
            match (ino_of(&name), StoredJournal::read(&path)?) {
                (Some(ino), Some(found))
                    if found.header.ino == ino && !planted(Fault::UnsavedForgotten) =>
                {
                    self.recover_file(&mut files, ino, found)?;
                }
                // The daemon died before it journaled anything, or while it replaced a journal.
                _ => disk::remove(&path)?,
            }
        }
        Ok(())
    }

    /// Passes the previous daemon's acknowledged writes to the files with unsaved work.
    pub(super) fn replay_acknowledged(&self, acknowledged: Vec<RecoveredWrite>) {
        let files = self.files.lock();
        for write in acknowledged {
            let ino = write.ino;
            let refused = match files.warm.get(&ino) {
                Some(file) => file.replay_acknowledged(write),
                None => Some(write),
            };
            if let Some(write) = refused {
                tracing::error!(%ino, "dropping a buffered write: its journal no longer exists");
                self.shared.slots.free(&write.slot);
            }
        }
    }

    fn recover_file(&self, files: &mut Files, ino: Ino, found: StoredJournal) -> Result<()> {
        let (ver, size) = (found.header.base_ver, found.header.base_size);
        match self.shared.directory.data(ino).metadata() {
            Ok(working) if found.is_obsolete(&working) => {
                return disk::remove(&self.shared.directory.unsaved(ino));
            }
            Err(_) if !found.has_payloads() => {
                // It has no records, or it would be unusable.
                return disk::remove(&self.shared.directory.unsaved(ino));
            }
            _ => {}
        }
        let counted = files.entries.peek(&ino).map_or(0, |entry| entry.disk);
        let (map, data_in_index) =
            self.shared.known(ino, ver, size).unwrap_or_else(|| (FileMap::new(ver, size), None));
        let data_in_index = data_in_index.filter(|_| found.has_payloads());
        let start = Start::Unsaved(map, Box::new(found), data_in_index);
        let file = Arc::new(WorkingFile::open(&self.shared, ino, counted, start)?);
        files.add(ino, Entry::new(ver, size, counted));
        if file.has_work() {
            files.found.push(ino);
        }
        // The index row may be for a different version than the journal.
        file.row_not_saved();
        files.warm.insert(ino, file);
        Ok(())
    }

    /// Compares the data directories with the file list once. Meant for a background thread after
    /// startup: it locks the list for one file at a time and returns early when `stop` is set.
    pub fn sweep(&self, stop: &AtomicBool) -> Result<SweepReport> {
        let before = self.files.lock().clock;
        let mut swept = SweepReport::default();
        let mut on_disk: HashSet<Ino> = HashSet::new();
        for n in 0..DATA_DIRS {
            if stop.load(Ordering::Relaxed) {
                return Ok(swept);
            }
            swept.strays += self.sweep_data_dir(n, &mut on_disk)?;
        }
        let mut files = self.files.lock();
        let lost = |(ino, entry): (&Ino, &Entry)| {
            let has_file = entry.disk > 0 && !entry.data_in_index;
            let is_lost = entry.used <= before && has_file && !on_disk.contains(ino);
            is_lost.then_some((*ino, *entry))
        };
        let lost: Vec<_> = files.entries.iter().filter_map(lost).collect();
        for (ino, entry) in lost {
            if !files.warm.contains_key(&ino) {
                self.drop_file(&mut files, ino, entry)?;
                swept.lost += 1;
            }
        }
        Ok(swept)
    }

    /// Deletes the stray files of one directory and adds the others to `on_disk`.
    fn sweep_data_dir(&self, n: u64, on_disk: &mut HashSet<Ino>) -> Result<usize> {
        let dir = self.shared.directory.data_dir(n);
        let list = match std::fs::read_dir(&dir) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(0),
            list => list.map_err(|e| io_error("list", &dir, &e))?,
        };
        let mut strays = 0;
        for name in list {
            let name = name.map_err(|e| io_error("list", &dir, &e))?.file_name();
            // Working files are created and listed under this lock.
            let files = self.files.lock();
            match ino_of(&name) {
                Some(ino) if files.entries.contains(&ino) => {
                    on_disk.insert(ino);
                }
                _ => {
                    disk::remove(&dir.join(&name))?;
                    strays += 1;
                }
            }
        }
        Ok(strays)
    }
}
