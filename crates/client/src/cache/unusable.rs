//! Unsaved work of an earlier daemon that cannot be replayed.

use super::directory::CacheDir;
use super::disk::io_error;
use super::journal::{self, Owner, StoredJournal};
use dfs_core::{Ino, Result};
use std::path::PathBuf;

/// Work whose journal is corrupt or whose working file is missing.
#[derive(Debug)]
pub(crate) struct Unusable {
    pub ino: Ino,
    /// The default if the header of the journal is corrupt.
    pub owner: Owner,
    pub reason: &'static str,
    /// The files that remain, each with a suffix that says what it is. The journal comes last.
    pub files: Vec<(PathBuf, &'static str)>,
}

impl Unusable {
    /// Examines the journal of `ino`.
    pub(super) fn find(directory: &CacheDir, ino: Ino) -> Result<Option<Unusable>> {
        let (journal, working) = (directory.unsaved(ino), directory.data(ino));
        let bytes = std::fs::read(&journal).map_err(|e| io_error("read", &journal, &e))?;
        let found = StoredJournal::read(&journal)?;
        let reason = if journal::is_corrupt(&bytes) {
            "the journal of unsaved writes is corrupt"
        } else if found.as_ref().is_some_and(StoredJournal::needs_file) && !working.exists() {
            "the cache file with unsaved writes is missing"
        } else {
            return Ok(None);
        };
        let owner = found.map(|found| found.header.owner).unwrap_or_default();
        let mut files = vec![(working, ".partial"), (journal, ".journal")];
        files.retain(|(path, _)| path.exists());
        Ok(Some(Unusable { ino, owner, reason, files }))
    }
}
