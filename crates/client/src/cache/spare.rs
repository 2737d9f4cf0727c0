//! A pool of idle journal files. Creating and removing a file takes longer than writing a journal
//! into it, and every small write would need one.
//!
//! A spare has no header and keeps the name of its last inode, so one left by a crash means no
//! unsaved work. A spare is renamed and handed out under the pool's lock, so no two files ever
//! share a name.

use super::descriptors;
use super::directory::CacheDir;
use super::disk::{self, io_error};
use super::journal;
use dfs_core::limits::PIPELINED_CALLS;
use dfs_core::{Ino, Result};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

/// Maximum number of spares, each an open file. Exceeds the number of commits in flight.
const SPARES_MAX: usize = 2 * PIPELINED_CALLS;
/// Spares use at most 1/`SPARES_PART` of the descriptor limit.
const SPARES_PART: usize = 16;
/// Larger spares are truncated.
const SPARE_BYTES: u64 = 128 * 1024;

/// The pool of idle journal files.
#[derive(Debug, Default)]
pub struct Spares(Mutex<VecDeque<Spare>>);

#[derive(Debug)]
struct Spare {
    ino: Ino,
    path: PathBuf,
    file: File,
}

impl Spares {
    /// Returns an idle journal file at the path for `ino`, which must not have a journal.
    pub fn take(&self, directory: &CacheDir, ino: Ino) -> Result<File> {
        let path = directory.unsaved(ino);
        let mut spares = self.0.lock();
        let own = spares.iter().position(|spare| spare.ino == ino);
        if let Some(own) = own.and_then(|at| spares.remove(at)) {
            return Ok(own.file);
        }
        if let Some(other) = spares.pop_back() {
            match std::fs::rename(&other.path, &path) {
                Ok(()) => return Ok(other.file),
                Err(error) => tracing::debug!(path = %other.path.display(), %error, "not reused"),
            }
        }
        let options =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).clone();
        descriptors::open(&options, &path).map_err(|e| io_error("create", &path, &e))
    }

    /// Takes an ended journal of `len` bytes: clears its header and keeps it, or removes it.
    pub fn keep(&self, ino: Ino, path: PathBuf, file: Option<File>, len: u64) -> Result<()> {
        let Some(file) = file else { return disk::remove(&path) };
        let emptied = if len > SPARE_BYTES { file.set_len(0) } else { journal::void(&file) };
        if emptied.is_err() {
            return disk::remove(&path);
        }
        let mut spares = self.0.lock();
        spares.push_back(Spare { ino, path, file });
        if spares.len() <= capacity() {
            return Ok(());
        }
        let oldest = spares.pop_front().expect("the pool is over capacity");
        disk::remove(&oldest.path)
    }

    /// Forgets the spare of `ino`, because a new journal has replaced it.
    pub fn replaced(&self, ino: Ino) {
        self.0.lock().retain(|spare| spare.ino != ino);
    }

    /// Removes all spares.
    pub fn clear(&self) {
        for spare in self.0.lock().drain(..) {
            if let Err(error) = disk::remove(&spare.path) {
                tracing::debug!(%error, "cannot remove a spare journal");
            }
        }
    }
}

fn capacity() -> usize {
    SPARES_MAX.min(descriptors::limit() / SPARES_PART)
}

impl Drop for Spares {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn spare_journal_is_renamed_for_reuse_and_never_shared() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        let spares = Spares::default();
        let number = |ino| std::fs::metadata(directory.unsaved(Ino(ino))).unwrap().ino();
        let give =
            |ino, file| spares.keep(Ino(ino), directory.unsaved(Ino(ino)), Some(file), 0).unwrap();
        let (one, two) =
            (spares.take(&directory, Ino(1)).unwrap(), spares.take(&directory, Ino(2)));
        let (first, second) = (number(1), number(2));
        give(1, one);
        give(2, two.unwrap());
        // An inode gets its own spare, although another was returned later.
        let one = spares.take(&directory, Ino(1)).unwrap();
        assert_eq!((one.metadata().unwrap().ino(), number(1)), (first, first));
        let three = spares.take(&directory, Ino(3)).unwrap();
        assert_eq!((three.metadata().unwrap().ino(), number(3)), (second, second));
        assert!(!directory.unsaved(Ino(2)).exists());
        give(1, one);
        spares.replaced(Ino(1));
        std::fs::remove_file(directory.unsaved(Ino(1))).unwrap();
        assert_eq!(spares.take(&directory, Ino(1)).unwrap().metadata().unwrap().nlink(), 1);
        give(3, three);
        drop(spares);
        assert!(!directory.unsaved(Ino(3)).exists());
    }

    #[test]
    fn spare_journals_are_bounded_and_hold_no_work() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        let spares = Spares::default();
        let inos = 1..=2 * SPARES_MAX as u64;
        let files: Vec<File> =
            inos.clone().map(|ino| spares.take(&directory, Ino(ino)).unwrap()).collect();
        for (ino, file) in inos.zip(files) {
            let len = if ino % 2 == 0 { 10_000 } else { 2 * SPARE_BYTES };
            let work = vec![ino as u8; len as usize];
            std::os::unix::fs::FileExt::write_all_at(&file, &work, 0).unwrap();
            spares.keep(Ino(ino), directory.unsaved(Ino(ino)), Some(file), len).unwrap();
        }
        let mut left = 0;
        for entry in std::fs::read_dir(directory.unsaved_dir()).unwrap() {
            let entry = entry.unwrap();
            assert!(journal::StoredJournal::read(&entry.path()).unwrap().is_none());
            assert!(entry.metadata().unwrap().len() <= SPARE_BYTES);
            left += 1;
        }
        assert_eq!(left, capacity());
    }
}
