//! The object directory as a bounded cache. Only objects that were added here are ever evicted,
//! and only objects that are in the bucket are added.

use super::inventory::{FileId, Inventory};
use crate::disk;
use crate::objects::{ObjectStore, format, name};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use lru::LruCache;
use parking_lot::Mutex;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// An object counts as at least this many bytes, which bounds the number of entries.
const CHARGE_MIN: u64 = 64 << 10;
/// The cache leaves this part of the disk free for the metadata, but at most `FREE_MAX` bytes.
const FREE_PART: u64 = 10;
const FREE_MAX: u64 = 2 << 30;

/// `None` if `stat` fails. Without creation times, the modification time stands in.
pub(super) fn file_id(path: &Path) -> Option<FileId> {
    let metadata = path.metadata().ok()?;
    let time = metadata.created().or_else(|_| metadata.modified()).ok()?;
    Some(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as FileId)
}

/// The evictable objects. Methods that evict block on the disk.
pub(super) struct Cache {
    local: ObjectStore,
    limit: u64,
    /// The charge of each object, and their sum.
    entries: Mutex<(LruCache<ObjectName, u64>, u64)>,
}

impl Cache {
    pub(super) fn new(local: ObjectStore, limit: u64) -> Cache {
        Cache { local, limit, entries: Mutex::new((LruCache::unbounded(), 0)) }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.entries.lock().1
    }

    pub(super) fn touch(&self, name: ObjectName) {
        self.entries.lock().0.promote(&name);
    }

    /// Makes an existing file evictable.
    pub(super) fn add(&self, name: ObjectName, bytes: u64) {
        let (entries, total) = &mut *self.entries.lock();
        if !entries.contains(&name) {
            entries.put(name, bytes.max(CHARGE_MIN));
            *total += bytes.max(CHARGE_MIN);
        }
    }

    /// Keeps a file from being evicted. Returns whether it was evictable.
    pub(super) fn pin(&self, name: ObjectName) -> bool {
        let (entries, total) = &mut *self.entries.lock();
        entries.pop(&name).inspect(|charge| *total -= charge).is_some()
    }

    /// Stores an object if there is room. It is not synced: a corrupt copy is fetched again.
    pub(super) fn store(
        &self,
        name: ObjectName,
        content: &[u8],
        inventory: &Inventory,
    ) -> Result<()> {
        let bytes = format::file_len(content.len() as u64);
        if !self.make_room(bytes)? {
            return Ok(());
        }
        let temp = self.local.temp();
        self.local.ensure_leaf(name::leaf(name.ino))?;
        let file =
            std::fs::File::options().write(true).create_new(true).mode(0o600).open(temp.path());
        let failed = |e| disk::failed(format_args!("cache object {}", name::text(name)), &e);
        file.and_then(|mut file| file.write_all(content).map(|()| file))
            .and_then(|mut file| file.write_all(&format::trailer(name, content)))
            .map_err(failed)?;
        // Before a listing can find the file.
        inventory.set_cached(name, file_id(temp.path()))?;
        std::fs::rename(temp.path(), self.local.path_of(name)).map_err(failed)?;
        self.add(name, bytes);
        // Concurrent stores have counted on the same room.
        self.make_room(0).map(drop)
    }

    /// Evicts until `bytes` more fit into the cache and on the disk. Returns whether they do.
    pub(super) fn make_room(&self, bytes: u64) -> Result<bool> {
        loop {
            let space = self.local.statfs()?;
            let free = (space.total / FREE_PART).min(FREE_MAX);
            let fits = |total: u64| total.saturating_add(bytes) <= self.limit;
            if fits(self.bytes()) && space.available >= free.saturating_add(bytes) {
                return Ok(true);
            }
            let (entries, total) = &mut *self.entries.lock();
            let Some((name, charge)) = entries.pop_lru() else { return Ok(false) };
            *total -= charge;
            // Under the lock, so that an object that was just pinned is not removed.
            self.local.remove(name)?;
        }
    }
}
