//! State shared by all working files of a cache.

use crate::cache::directory::CacheDir;
use crate::cache::disk;
use crate::cache::index::{Index, IndexedData};
use crate::cache::map::FileMap;
use crate::cache::monitor::Monitor;
use crate::cache::spare::Spares;
use crate::cache::write_buffer::Slots;
use dfs_core::{Code, FsError, Ino, Result};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::Notify;

/// The directory, index and counters shared by all working files.
#[derive(Debug)]
pub struct Shared {
    /// The cache directory.
    pub directory: CacheDir,
    /// The index of clean data.
    pub index: Index,
    /// Total disk usage in bytes.
    pub used: AtomicU64,
    /// The part of `used` that is still only in memory.
    pub(super) held: AtomicU64,
    /// Number of open working files.
    pub open: AtomicUsize,
    /// Counter for the names of temporary files that are unlinked immediately.
    pub(super) nameless: AtomicUsize,
    /// Notified when the index should be written soon.
    pub(in crate::cache) full: Arc<Notify>,
    /// Writes that are acknowledged but not yet applied.
    pub(in crate::cache) slots: Slots,
    /// Idle journal files for reuse.
    pub(in crate::cache) spares: Spares,
    /// Whether the directory can be used.
    pub(in crate::cache) monitor: Monitor,
}

impl Shared {
    /// Creates the state for a directory whose files take `used` bytes.
    pub fn new(directory: CacheDir, index: Index, slots: Slots, used: u64) -> Shared {
        Shared {
            directory,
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
    pub(super) fn mark_lost(&self) {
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
                self.mark_lost();
                self.directory.make_directories().and_then(|()| operation())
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

    /// The index's map for this version, and the data if it is stored there. An error only costs a
    /// fetch.
    pub fn known(&self, ino: Ino, ver: u64, size: u64) -> Option<(FileMap, Option<Vec<u8>>)> {
        match self.index.load(ino, ver, size) {
            Ok(known) => known.map(|IndexedData { holes, sums, content }| {
                (FileMap::with_content(ver, size, holes, sums), content)
            }),
            Err(e) => {
                tracing::warn!(%ino, error = %e, "cannot read the cache index: refetching data");
                None
            }
        }
    }
}
