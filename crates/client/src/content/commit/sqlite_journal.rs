//! Makes the rescue of a SQLite database depend on its `NAME-journal` (PROTOCOL 2.3).
//!
//! The unsaved pages may be a part of a transaction, which only the journal can roll back.

use super::Committer;
use crate::cache::Unsaved;
use crate::content::file::File;
use crate::recovered::RecoveryArea;
use dfs_core::{Code, Result};
use std::sync::Arc;

const SUFFIX: &[u8] = b"-journal";

/// The size of every database is a multiple of this, which spares most files the search.
const PAGE_MIN: u64 = 512;

/// Commits the journal of a file. False if data of the journal was refused, now or since the file's
/// first unsaved change.
pub(super) async fn save(
    committer: &Arc<Committer>,
    recovered: &RecoveryArea,
    database: &File,
) -> Result<bool> {
    let Some(work) = database.view().working.unsaved().filter(may_be_database) else {
        return Ok(true);
    };
    let services = &committer.services;
    let paths = [services.client.metadata.last_path(database.ino), work.header.owner.path];
    let is_journal = |path: &[u8]| {
        path.strip_suffix(SUFFIX).is_some_and(|name| paths.iter().any(|it| it == name))
    };
    for file in services.files.all() {
        let working = Arc::clone(&file.view().working);
        let is_needed = working.has_work() && !file.lock().unlinked;
        if !is_needed || !working.unsaved().is_some_and(|it| is_journal(&it.header.owner.path)) {
            continue;
        }
        match committer.commit(&file).await {
            Ok(()) => {}
            Err(error) if is_transient(error.code) => return Err(error),
            Err(_) => return Ok(false),
        }
        let state = file.lock();
        // Refused data stays in the cache while the recovery area is full.
        if state.last_loss > 0 && !state.has_work() && working.has_work() {
            return Ok(false);
        }
    }
    let mut refused = recovered.readable()?.map(|entry| entry.meta);
    Ok(!refused.any(|meta| is_journal(&meta.path) && meta.time >= work.header.time))
}

fn may_be_database(work: &Unsaved) -> bool {
    work.size > 0 && work.size.is_multiple_of(PAGE_MIN) && !work.header.owner.path.ends_with(SUFFIX)
}

fn is_transient(code: Code) -> bool {
    matches!(code, Code::ReadOnly | Code::TimedOut | Code::Unavailable)
}
