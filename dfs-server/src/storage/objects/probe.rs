//! Checks that the disk of an object store still works.

use super::{ObjectStore, TEMP};
use crate::storage::disk;
use dfs_core::{Code, Result};
use std::fs::{self, File};
use std::io::Write;
use std::time::Duration;

/// A disk that takes longer to sync one block counts as hung.
pub(crate) const HUNG_AFTER: Duration = Duration::from_secs(10);

impl ObjectStore {
    /// Writes and syncs one block. A full disk passes. Fails with `Io`.
    pub(crate) fn probe_writing(&self) -> Result<()> {
        let (directory, named) = (self.inner.dir.join(TEMP), self.temp());
        let file = disk::open_unnamed(&directory).or_else(|_| File::create(named.path()));
        let written = file.and_then(|mut file| {
            file.write_all(&[0; disk::BLOCK])?;
            file.sync_data()
        });
        match written
            .map_err(|e| disk::failed(format_args!("write in {}", directory.display()), &e))
        {
            Err(error) if error.code == Code::NoSpace => Ok(()),
            written => written,
        }
    }

    /// Lists the top directory and reads the files in it. Fails with `Io`.
    pub(crate) fn probe_reading(&self) -> Result<()> {
        let read = fs::read_dir(&self.inner.dir).and_then(|mut entries| {
            entries.try_for_each(|entry| match entry? {
                file if file.file_type()?.is_file() => fs::read(file.path()).map(drop),
                _ => Ok(()),
            })
        });
        read.map_err(|e| disk::failed(format_args!("read {}", self.inner.dir.display()), &e))
    }
}
