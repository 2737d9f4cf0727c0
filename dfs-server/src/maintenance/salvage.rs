//! `dfs-server salvage`: the way out when the metadata of a data directory is corrupt.

use crate::nameserver::namespace::history::SUSPENDED;
use crate::storage::datadir::{self, DataDir};
use crate::storage::metadata;
use dfs_core::Result;
use std::path::Path;

/// Gives up the rows and log records that cannot be read, and returns a report. Deletion is
/// suspended afterwards, because stored objects may belong to what was given up.
pub fn run(data: &Path) -> Result<String> {
    // Refuses a mistyped path, which `open` would turn into a new data directory.
    drop(datadir::hold(data)?);
    let data = DataDir::open(data)?;
    metadata::salvage(&data.meta_db(), &[(SUSPENDED, 1)])
}
