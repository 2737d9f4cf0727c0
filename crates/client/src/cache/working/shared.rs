//! What all working files of a cache share.

use crate::cache::disk;
use crate::cache::folder::Folder;
use crate::cache::index::{Index, Known};
use crate::cache::map::FileMap;
use crate::cache::monitor::Monitor;
use crate::cache::spare::Spares;
use crate::cache::write_buffer::Slots;
use dfs_core::{Code, FsError, Ino, Result};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::Notify;

/// See the module.
#[derive(Debug)]
pub struct Shared {
    /// Where the files are.
    pub folder: Folder,
    /// What is known of their clean content.
    pub index: Index,
    /// Bytes that all files take on disk.
    pub used: AtomicU64,
    /// Those of them that are in memory only, yet.
    pub(super) held: AtomicU64,
    /// Files that are open on disk.
    pub open: AtomicUsize,
    /// Files that never had a lasting name.
    pub(super) nameless: AtomicUsize,
    /// Told when the index is to be written soon.
    pub(in crate::cache) full: Arc<Notify>,
    /// Writes that are answered and not carried out.
    pub(in crate::cache) slots: Slots,
    /// Journals for the next unsaved work.
    pub(in crate::cache) spares: Spares,
    /// Whether the directory can be used.
    pub(in crate::cache) monitor: Monitor,
}

impl Shared {
    /// For the files of a folder, which take so many bytes now.
    pub fn new(folder: Folder, index: Index, slots: Slots, used: u64) -> Shared {
        Shared {
            folder,
            index,
            used: AtomicU64::new(used),
            held: AtomicU64::default(),
            open: AtomicUsize::default(),
            nameless: AtomicUsize::default(),
            full: Arc::default(),
            slots,
            spares: Spares::default(),
            monitor: Monitor::default(),
        }
    }

    /// An operation on the directory has failed, so the directory is checked soon.
    pub(in crate::cache) fn suspect(&self, error: &FsError) {
        if error.code != Code::NoSpace && !self.monitor.suspect.swap(true, Ordering::Relaxed) {
            tracing::debug!(%error, "the cache directory will be checked");
            self.full.notify_one();
        }
    }

    /// A part of the directory is missing, so the directory is checked soon.
    pub(super) fn note_loss(&self) {
        self.monitor.lost.store(true, Ordering::Relaxed);
        self.suspect(&Code::NotFound.into());
    }

    /// Runs `operation`, and once more with new directories if it misses one.
    pub(in crate::cache) fn retry_if_lost<T>(
        &self,
        operation: impl Fn() -> Result<T>,
    ) -> Result<T> {
        match operation() {
            Err(error) if error.code == Code::NotFound => {
                self.note_loss();
                self.folder.make_directories().and_then(|()| operation())
            }
            result => result,
        }
    }

    /// The error for fetched bytes that cannot be stored. Readers then bypass the cache.
    pub(in crate::cache) fn not_cached(&self, error: FsError) -> FsError {
        self.suspect(&error);
        FsError::new(Code::NoSpace, error.message)
    }

    /// Removes a file of clean content. One that stays is found by the next sweep.
    pub(in crate::cache) fn remove_or_leave(&self, path: &Path) {
        if let Err(error) = disk::remove(path) {
            self.suspect(&error);
        }
    }

    /// What the index knows about this version, and its bytes if they are in no file; a failure costs
    /// a fetch, no more.
    pub fn known(&self, ino: Ino, ver: u64, size: u64) -> Option<(FileMap, Option<Vec<u8>>)> {
        match self.index.load(ino, ver, size) {
            Ok(known) => known.map(|Known { holes, sums, content }| {
                (FileMap::with_content(ver, size, holes, sums), content)
            }),
            Err(e) => {
                tracing::warn!(%ino, error = %e, "content is fetched again");
                None
            }
        }
    }
}
