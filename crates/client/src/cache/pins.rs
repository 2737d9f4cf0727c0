//! Pinned files, which are exempt from eviction. The list is stored in the cache directory.

use super::{Cache, disk, io_error};
use dfs_core::cache::pins::{Pins, TooLarge};
use dfs_core::{Code, FsError, Ino, Result};
use std::io::ErrorKind;
use std::path::Path;

/// Reads the stored list of pins.
pub(super) fn read(path: &Path) -> Result<Pins> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Pins::from_text(&text)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Pins::default()),
        Err(e) => Err(io_error("read", path, &e)),
    }
}

impl Cache {
    /// Atomically unpins `unpin` and pins `pin` (with sizes), in memory and on disk. Neither
    /// present nor later data of a pinned file is evicted.
    ///
    /// Errors: `NoSpace` if pinned files would exceed their limit; those of the cache's file
    /// system.
    pub fn change_pins(&self, pin: &[(Ino, u64)], unpin: &[Ino]) -> Result<()> {
        let mut files = self.lock();
        let mut pins = files.pins.clone();
        for ino in unpin {
            pins.remove(*ino);
        }
        pins.add(pin, self.limit).map_err(|TooLarge { wanted, most }| {
            let text = format!(
                "pinned files would take {} MiB, but the limit for this cache is {} MiB",
                wanted.div_ceil(1 << 20),
                most >> 20
            );
            FsError::new(Code::NoSpace, text)
        })?;
        if pins != files.pins {
            disk::replace(&self.shared.folder.pins(), pins.to_text().as_bytes())?;
            files.pins = pins;
        }
        Ok(())
    }
}
