//! Compatibility: releases up to aa3fa6a let programs change files through passthrough mappings.
//!
//! They marked such files in `mapped/`, which is still recovered. They also kept the earlier bytes
//! in `overwritten/` for manual recovery, which the client no longer does.

use super::directory::{ino_of, make_dir};
use super::disk::{self, io_error};
use super::{Cache, WorkingFile};
use dfs_core::limits::{CHECKSUM_BLOCK, OVERWRITTEN_MAX, OVERWRITTEN_PART};
use dfs_core::{Ino, Result};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

impl Cache {
    /// Returns the files that had writable passthrough mappings when the previous daemon ended; any
    /// difference from their checksums is unsaved work. Call it once. Markers from an earlier boot
    /// are ignored, because it is unknown which stores reached the disk.
    ///
    /// Errors: those of the cache's file system.
    pub fn mapped_before(&self) -> Result<Vec<Arc<WorkingFile>>> {
        let directory = &self.shared.directory;
        let dir = directory.mapped_dir();
        let list = std::fs::read_dir(&dir).map_err(|e| io_error("list", &dir, &e))?;
        let mut mapped = Vec::new();
        // Listed first, because the markers are rewritten.
        for name in list.collect::<Vec<_>>() {
            let name = name.map_err(|e| io_error("list", &dir, &e))?.file_name();
            let path = dir.join(&name);
            let marker = match std::fs::read(&path) {
                // A temporary file, which was renamed meanwhile.
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => continue,
                marker => marker.map_err(|e| io_error("read", &path, &e))?,
            };
            if let (Some(ino), Some(rest)) = (ino_of(&name), marker.strip_prefix(&directory.boot()))
                && let Some(file) = self.get(ino)?
            {
                file.resume_stores(rest)?;
                mapped.push(file);
            } else {
                disk::remove(&path)?;
            }
        }
        Ok(mapped)
    }

    /// Adds the stores that release aa3fa6a left in mapped files to the [unsaved](Cache::unsaved)
    /// work.
    pub(crate) fn recover_mapped(&self) -> Result<()> {
        for file in self.mapped_before()? {
            file.recover_stores()?;
            let mut files = self.files.lock();
            if file.has_work() && !files.found.contains(&file.ino()) {
                files.found.push(file.ino());
            }
        }
        Ok(())
    }

    /// Stores parts of version `ver` of a file, each with its offset, and removes the oldest parts
    /// beyond the limit.
    ///
    /// Errors: those of the cache's file system.
    pub fn keep_overwritten(&self, ino: Ino, ver: u64, parts: &[(u64, Vec<u8>)]) -> Result<()> {
        let dir = &self.shared.directory.overwritten();
        make_dir(dir)?;
        let written = parts.iter().try_for_each(|(offset, bytes)| {
            disk::replace(&dir.join(format!("{}-{ver}-{offset}", ino.0)), bytes)
        });
        let limit = OVERWRITTEN_MAX.min(self.limit / OVERWRITTEN_PART);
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
