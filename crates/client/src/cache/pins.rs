//! Files that stay in the cache because a user wants it so, kept in a file of the cache folder.

use super::{Cache, disk, io_error};
use dfs_core::cache::pins::{Pins, TooLarge};
use dfs_core::{Code, FsError, Ino, Result};
use std::io::ErrorKind;
use std::path::Path;

/// Those that an earlier daemon left.
pub(super) fn read(path: &Path) -> Result<Pins> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Pins::from_text(&text)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Pins::default()),
        Err(e) => Err(io_error("read", path, &e)),
    }
}

impl Cache {
    /// Takes pins off files, and pins others of these sizes: all of it, here and on disk, or nothing. What of a
    /// pinned file is here stays, and what comes.
    ///
    /// Errors: `NoSpace` if all pinned files would take too much of the cache; those of its file system.
    pub fn change_pins(&self, pin: &[(Ino, u64)], unpin: &[Ino]) -> Result<()> {
        let mut files = self.lock();
        let mut pins = files.pins.clone();
        for ino in unpin {
            pins.remove(*ino);
        }
        pins.add(pin, self.limit).map_err(|TooLarge { wanted, most }| {
            let text = format!(
                "pinned files would take {} MiB, and may take {} MiB of this cache",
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
