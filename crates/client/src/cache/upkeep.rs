//! Cache administration: listing files and evicting clean data on request.

use super::working::WorkingFile;
use super::{Cache, Files};
use dfs_core::cache::{self, Parts};
use dfs_core::{Ino, Result};
use std::sync::Arc;

/// A file of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cached {
    /// Inode number.
    pub ino: Ino,
    /// Its size.
    pub size: u64,
    /// Cached bytes.
    pub bytes: u64,
    /// Cached bytes that are not committed yet.
    pub unsaved_bytes: u64,
    /// Whether the file is pinned.
    pub pinned: bool,
}

impl Cache {
    /// All files with cached data, most recently used first, followed by uncached pinned files.
    pub fn list(&self) -> Vec<Cached> {
        let files = self.lock();
        let here = files.entries.iter().map(|(&ino, entry)| {
            let warm = files.warm.get(&ino);
            Cached {
                ino,
                size: warm.map_or(entry.size, |file| file.size()),
                bytes: warm.map_or(entry.disk, |file| file.disk_bytes()),
                unsaved_bytes: warm.map_or(0, |file| file.dirty_bytes()),
                pinned: files.pins.has(ino),
            }
        });
        let absent = files.pins.iter().filter(|(ino, _)| !files.entries.contains(ino));
        let absent = absent.map(|(ino, size)| Cached {
            ino,
            size,
            bytes: 0,
            unsaved_bytes: 0,
            pinned: true,
        });
        let here = here.filter(|file| file.bytes > 0 || file.unsaved_bytes > 0 || file.pinned);
        here.chain(absent).collect()
    }

    /// Evicts the clean data of a file unless it is pinned. Returns the number of bytes freed.
    pub fn give_up_clean(&self, ino: Ino) -> Result<u64> {
        let mut files = self.lock();
        let entry = files.entries.peek(&ino).map(|entry| files.for_plan(ino, entry));
        let Some(entry) = entry.filter(|entry| !entry.pinned) else { return Ok(0) };
        let parts = |ino| Parts { read_at: 0, ..self.parts(&files, ino) };
        let plan = cache::plan(std::iter::once(entry), parts, u64::MAX);
        self.carry_out(&mut files, &plan)?;
        Ok(plan.freed)
    }
}

impl Files {
    /// Describes a file for the eviction planner in [`dfs_core::cache`].
    pub(super) fn for_plan(&self, ino: Ino, entry: &super::Entry) -> cache::Entry {
        let warm = self.warm.get(&ino);
        let is_used =
            |file: &Arc<WorkingFile>| Arc::strong_count(file) > 1 || file.expects_stores();
        cache::Entry {
            ino,
            bytes: warm.map_or(entry.disk, |file| file.disk_bytes()),
            dirty_bytes: warm.map_or(0, |file| file.dirty_bytes()),
            open: entry.open || warm.is_some_and(is_used),
            pinned: self.pins.has(ino),
        }
    }
}
