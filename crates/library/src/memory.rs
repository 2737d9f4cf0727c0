//! An in-memory cache of recently read small files.

use dfs_core::Ino;
use dfs_core::attr::Attr;
use dfs_core::time::Timestamp;
use lru::LruCache;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Size limit of the cache in bytes.
const CACHE_BYTES_MAX: usize = 64 << 20;
/// Larger files are read from the disk.
const FILE_BYTES_MAX: usize = 1 << 20;

/// Identifies the contents of a file, including changes that this client has not committed.
pub(crate) type ContentStamp = (u64, u64, Timestamp);

/// The stamp of a file. Valid only while the client receives invalidations for `attr`.
pub(crate) fn stamp(attr: &Attr) -> ContentStamp {
    (attr.content_ver, attr.size, attr.mtime)
}

/// An LRU cache of file contents, validated by stamp.
pub(crate) struct MemoryCache(Mutex<Entries>);

struct Entries {
    files: LruCache<Ino, (ContentStamp, Arc<[u8]>)>,
    bytes: usize,
}

impl Default for MemoryCache {
    fn default() -> MemoryCache {
        MemoryCache(Mutex::new(Entries { files: LruCache::unbounded(), bytes: 0 }))
    }
}

impl MemoryCache {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cached contents of a file, if the stamp matches.
    pub fn get(&self, ino: Ino, stamp: ContentStamp) -> Option<Arc<[u8]>> {
        let mut kept = self.lock();
        let (known, bytes) = kept.files.get(&ino)?;
        (*known == stamp).then(|| bytes.clone())
    }

    /// Caches the contents of a file, replacing an older version and evicting others as needed.
    pub fn put(&self, ino: Ino, stamp: ContentStamp, bytes: &[u8]) {
        if bytes.len() > FILE_BYTES_MAX {
            return;
        }
        let mut kept = self.lock();
        kept.bytes += bytes.len();
        let old = kept.files.put(ino, (stamp, bytes.into()));
        kept.bytes -= old.map_or(0, |(_, old)| old.len());
        while kept.bytes > CACHE_BYTES_MAX {
            let Some((_, (_, oldest))) = kept.files.pop_lru() else { return };
            kept.bytes -= oldest.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_has_the_newest_version_and_a_bound() {
        let (memory, file) = (MemoryCache::default(), vec![7; FILE_BYTES_MAX]);
        let of = |version| (version, 3, Timestamp::default());
        memory.put(Ino(1), of(1), b"old");
        memory.put(Ino(1), of(2), b"new");
        assert_eq!(memory.get(Ino(1), of(1)), None);
        assert_eq!(memory.get(Ino(1), of(2)).as_deref(), Some(&b"new"[..]));
        for ino in 2..200 {
            memory.put(Ino(ino), of(1), &file);
        }
        assert!(memory.get(Ino(1), of(2)).is_none() && memory.get(Ino(199), of(1)).is_some());
        let kept = memory.lock();
        assert_eq!(
            (kept.bytes, kept.files.len()),
            (CACHE_BYTES_MAX, CACHE_BYTES_MAX / FILE_BYTES_MAX)
        );
    }
}
