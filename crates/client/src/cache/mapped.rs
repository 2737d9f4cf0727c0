//! Recovery of files that had passthrough mappings when the previous daemon was killed.

use super::disk::{self, io_error};
use super::folder::ino_of;
use super::{Cache, WorkingFile};
use dfs_core::Result;
use std::sync::Arc;

impl Cache {
    /// Returns the files that had writable passthrough mappings when the previous daemon ended; any
    /// difference from their checksums is unsaved work. Call it once. Markers from an earlier boot
    /// are ignored, because it is unknown which stores reached the disk.
    ///
    /// Errors: those of the cache's file system.
    pub fn mapped_before(&self) -> Result<Vec<Arc<WorkingFile>>> {
        let folder = &self.shared.folder;
        let dir = folder.mapped_dir();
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
            if let (Some(ino), Some(rest)) = (ino_of(&name), marker.strip_prefix(&folder.boot()))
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
}
