//! Unsaved work of an earlier daemon that cannot be replayed. Its files go to the recovery area.

use super::journal::{self, Found};
use super::{Cache, io_error};
use crate::recovered::{Meta, RECOVERED_AGE_MIN, RECOVERED_LIMIT, RecoveryArea};
use dfs_core::{Ino, Result};

impl Cache {
    /// Quarantines the work on `ino` if its journal is corrupt or its working file is missing.
    pub(super) fn quarantine_if_unusable(&self, ino: Ino) -> Result<()> {
        let folder = &self.shared.folder;
        let (journal, working) = (folder.unsaved(ino), folder.data(ino));
        let bytes = std::fs::read(&journal).map_err(|e| io_error("read", &journal, &e))?;
        let found = Found::read(&journal)?;
        let reason = if journal::is_corrupt(&bytes) {
            "the journal of unsaved writes is corrupt"
        } else if found.as_ref().is_some_and(|found| found.needs_file()) && !working.exists() {
            "the cache file with unsaved writes is missing"
        } else {
            return Ok(());
        };
        let area = RecoveryArea::open(&folder.recovered(), RECOVERED_LIMIT, RECOVERED_AGE_MIN)?;
        let owner = found.map(|found| found.header.owner).unwrap_or_default();
        let meta = |path: Vec<u8>| Meta {
            path,
            uid: owner.uid,
            reason: reason.to_owned(),
            time: super::working::wall_time(),
        };
        // The names differ from that of the file, which these bytes must not replace.
        let named = |suffix: &[u8]| match owner.path.is_empty() {
            true => Vec::new(),
            false => [&owner.path, suffix].concat(),
        };
        if working.exists() {
            area.adopt(ino, &working, meta(named(b".partial")))?;
        }
        area.adopt(ino, &journal, meta(named(b".journal")))
    }
}
