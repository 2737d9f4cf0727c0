//! Reports the work that exists only on this machine.

use super::FileTable;
use crate::content::file::State;
use dfs_core::loss::Cause;
use dfs_core::time::Timestamp;
use dfs_core::{FsError, Ino};
use dfs_proto::v1::UnsavedFile;
use std::collections::BTreeMap;
use std::time::Duration;

impl FileTable {
    /// Files with work that the server does not have.
    pub(crate) fn unsaved(&self) -> Vec<UnsavedFile> {
        let mut unsaved: BTreeMap<Ino, UnsavedFile> = BTreeMap::new();
        for create in self.client.pending.creates.all() {
            let since = self.client.clock.now().since(create.created);
            unsaved.insert(create.reserved.ino, self.describe(create.reserved.ino, since));
        }
        for file in self.all() {
            let state = file.lock();
            // Lost bytes stay in the working file until the recovery area has them.
            let has_lost = state.losses.latest(Cause::Data) > 0;
            if !(state.has_work() || has_lost && state.view.working.has_work()) {
                continue;
            }
            let about = self.describe(file.ino, self.working_since(&state));
            let entry = unsaved.entry(file.ino).or_insert(about);
            if let Some(work) = state.view.working.unsaved().filter(|_| entry.path.is_empty()) {
                // A successor has seen no lookup of the file.
                entry.path = absolute(work.header.owner.path).into();
            }
            entry.bytes = state.view.working.dirty_bytes();
            entry.why = state.failure.as_ref().map(FsError::to_string).unwrap_or_default();
        }
        unsaved.into_values().collect()
    }

    /// A file whose unsaved bytes have no lease and no rescue in progress, so that nothing would
    /// ever save them.
    pub(crate) fn stranded(&self) -> Option<Ino> {
        let is_stranded = |state: &State| {
            state.has_work() && state.machine.committable().is_none() && !state.machine.in_transit()
        };
        self.all().iter().find(|file| is_stranded(&file.lock())).map(|file| file.ino)
    }

    fn describe(&self, ino: Ino, since: Duration) -> UnsavedFile {
        let path = absolute(self.client.metadata.last_path(ino));
        let since_ms = since.as_millis() as u64;
        UnsavedFile { ino: ino.0, path: path.into(), since_ms, ..UnsavedFile::default() }
    }

    /// The age of the unsaved work. Data uses the local clock; staged attributes use the server's.
    fn working_since(&self, state: &State) -> Duration {
        let age = |now: Timestamp, then: Timestamp| now.as_nanos() - then.as_nanos();
        let age = match state.view.working.unsaved() {
            Some(work) => age(self.client.clock.wall(), work.header.time),
            None => age(self.client.session.server_time(), state.staged_at),
        };
        Duration::from_nanos(u64::try_from(age).unwrap_or_default())
    }
}

/// The path, or nothing if only its end is known.
fn absolute(path: Vec<u8>) -> Vec<u8> {
    if path.starts_with(b"/") { path } else { Vec::new() }
}
