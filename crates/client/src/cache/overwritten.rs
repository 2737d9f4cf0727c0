//! Compatibility: earlier bytes of files that a program changed through a passthrough mapping.
//!
//! Releases up to aa3fa6a kept them for manual recovery. The client no longer calls this.

use super::directory::make_dir;
use super::disk::{self, io_error};
use dfs_core::limits::{CHECKSUM_BLOCK, OVERWRITTEN_MAX, OVERWRITTEN_PART};
use dfs_core::{Ino, Result};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Implements [`Cache::keep_overwritten`](super::Cache::keep_overwritten) in `dir`.
pub(super) fn store(
    dir: &Path,
    cache_limit: u64,
    ino: Ino,
    ver: u64,
    parts: &[(u64, Vec<u8>)],
) -> Result<()> {
    make_dir(dir)?;
    let written = parts.iter().try_for_each(|(offset, bytes)| {
        disk::replace(&dir.join(format!("{}-{ver}-{offset}", ino.0)), bytes)
    });
    let limit = OVERWRITTEN_MAX.min(cache_limit / OVERWRITTEN_PART);
    let mut total = 0;
    for (_, len, path) in newest_first(dir).map_err(|e| io_error("list", dir, &e))? {
        // The minimum bounds the number of files.
        total += len.max(CHECKSUM_BLOCK);
        if total > limit {
            disk::remove(&path)?;
        }
    }
    written
}

/// The modification time, length and path of each file.
fn newest_first(dir: &Path) -> io::Result<Vec<(SystemTime, u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        // A concurrent commit may have removed it.
        if let Ok(meta) = entry.metadata() {
            files.push((meta.modified()?, meta.len(), entry.path()));
        }
    }
    files.sort_by(|a, b| b.cmp(a));
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Cache;

    #[test]
    fn overwritten_bytes_beyond_the_limit_are_removed_oldest_first() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), 2 * CHECKSUM_BLOCK * OVERWRITTEN_PART).unwrap();
        for ver in 1..=3 {
            cache.keep_overwritten(Ino(7), ver, &[(100, vec![ver as u8])]).unwrap();
        }
        let kept = newest_first(&dir.path().join("overwritten")).unwrap();
        let names: Vec<_> = kept.iter().map(|(_, _, path)| path.file_name().unwrap()).collect();
        assert_eq!(names, ["7-3-100", "7-2-100"]);
        assert_eq!(std::fs::read(&kept[0].2).unwrap(), [3]);
    }
}
