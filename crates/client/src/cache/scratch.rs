//! Sparse temporary files that count towards the cache's limit, and end with the daemon.

use super::Cache;
use dfs_core::range::{Range, RangeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// They cannot be evicted, so together they take at most 1/`SCRATCH_PART` of the cache.
const SCRATCH_PART: u64 = 2;

/// Bytes by offset. Those that were never written are zeros.
pub(crate) struct Scratch {
    cache: Arc<Cache>,
    file: Option<File>,
    written: RangeSet,
}

impl Scratch {
    pub(crate) fn new(cache: &Arc<Cache>) -> Scratch {
        Scratch { cache: Arc::clone(cache), file: None, written: RangeSet::new() }
    }

    /// Errors: `StorageFull` if the cache has no room; those of its file system.
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let range = Range::of_len(offset, bytes.len() as u64);
        if !self.written.overlaps(range) && bytes.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        let (cache, added) =
            (&self.cache, self.written.gaps(range).iter().map(|it| it.len()).sum());
        let fits =
            cache.scratch_bytes.load(Ordering::Relaxed) + added <= cache.limit / SCRATCH_PART;
        if !fits || !cache.make_room(added).is_ok_and(|room| room.ok) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(cache.shared.directory.root())?),
        };
        self.written.insert(range);
        cache.scratch_bytes.fetch_add(added, Ordering::Relaxed);
        cache.shared.used.fetch_add(added, Ordering::Relaxed);
        file.write_all_at(bytes, offset)
    }

    /// Reads a range that was written as a whole, or not at all.
    pub(crate) fn read(&self, range: Range) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; range.len() as usize];
        if let Some(file) = self.file.as_ref().filter(|_| self.written.overlaps(range)) {
            file.read_exact_at(&mut bytes, range.start)?;
        }
        Ok(bytes)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.cache.scratch_bytes.fetch_sub(self.written.bytes(), Ordering::Relaxed);
        self.cache.shared.used.fetch_sub(self.written.bytes(), Ordering::Relaxed);
    }
}

#[test]
fn scratch_files_take_at_most_half_of_the_cache_and_zeros_take_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let cache = Arc::new(Cache::open(dir.path(), 16).unwrap());
    let (mut first, mut second) = (Scratch::new(&cache), Scratch::new(&cache));
    for (offset, bytes) in [(0, b"full"), (4, &[0; 4]), (8, b"over"), (8, &[0; 4])] {
        first.write(offset, bytes).unwrap();
        assert_eq!(first.read(Range::of_len(offset, 4)).unwrap(), bytes);
    }
    assert_eq!(cache.stats().used_bytes, 8);
    assert_eq!(second.write(0, b"x").unwrap_err().kind(), io::ErrorKind::StorageFull);
    drop(first);
    second.write(0, b"x").unwrap();
    assert_eq!(cache.stats().used_bytes, 1);
}
