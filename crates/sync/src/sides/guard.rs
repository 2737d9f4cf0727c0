//! Checks during a run that the assumptions made at its start still hold.
//!
//! A step calls a guard after it has read both sides and before it acts. A guard that fails ends
//! the run with `StepError::Restart`, and the next run reconciles the journal first.

use super::remote::Remote;
use crate::error::{Cause, Refusal, StepError};
use crate::local::fs::{Root, Stamp};
use crate::local::ignore::{FILE, Ignore};
use crate::local::submounts::Submounts;
use crate::local::workdir::{self, GENERATION, KEPT};
use crate::state::journal::Journal;
use crate::state::log::Log;
use crate::state::server::{Relation, SERVER, ServerState};
use dfs_core::attr::Kind;
use dfs_core::sync::EntryContent;
use dfs_paths::client::Entry;
use dfs_paths::path::split;
use parking_lot::Mutex;
use std::sync::Arc;

/// The state of both sides against which the journal was validated.
pub struct Baseline {
    /// The generation in the work directory.
    pub generation: u64,
    /// The mount points inside the directory.
    pub mounts: Submounts,
    /// The server at the last checkpoint.
    pub server: ServerState,
}

/// Compares both sides with their baseline.
pub struct Guard {
    pub(super) root: Arc<Root>,
    pub(super) remote: Arc<Remote>,
    pub(super) ignore: Arc<Ignore>,
    pub(super) journal: Arc<Mutex<Journal>>,
    pub(super) log: Log,
    pub(super) baseline: Mutex<Baseline>,
}

impl Guard {
    /// Checks the directory itself, its rule file, the work directory and the mount points.
    pub fn check_local(&self) -> Result<(), StepError> {
        self.root.check_is_present()?;
        let mut baseline = self.baseline.lock();
        let has_generation = workdir::generation(&self.root) == Some(baseline.generation);
        if !has_generation || !self.root.work_path(KEPT).is_dir() {
            return Err(StepError::Restart(Cause::WorkDirectory));
        }
        if !baseline.mounts.is_current() {
            return Err(StepError::Restart(Cause::Mounts));
        }
        if self.ignore.is_current() { Ok(()) } else { Err(StepError::Restart(Cause::Rules)) }
    }

    /// Checks that a missing local file was deleted. A deletion updates the time of its directory,
    /// and a restore sets that time back. After a restore, the records of such files are dropped.
    pub fn check_deletion(&self, path: &[u8]) -> Result<(), StepError> {
        let Some(dir) = self.restored_parent(path) else {
            // A concurrent step may have dropped the record.
            return self.journal.lock().get(path).map(drop).ok_or(StepError::Changed);
        };
        let mut missing = self.journal.lock().paths_below(&dir);
        missing.retain(|path| self.restored_parent(path).is_some());
        let text = "is older than files that it lacks, as after a restore: they are copied again";
        self.log.warn(&Refusal::Rule(text).to_failure(&dir));
        self.journal.lock().forget_paths(&missing)?;
        Err(StepError::Changed)
    }

    /// The nearest existing directory of a missing file, if it is older than the file's record.
    fn restored_parent(&self, path: &[u8]) -> Option<Vec<u8>> {
        let record = self.journal.lock().get(path).cloned()?;
        if record.stored.state.thing == EntryContent::Directory
            || self.root.meta(path).ok()?.is_some()
        {
            return None;
        }
        let mut dir = split(path).0;
        while !dir.is_empty() && self.root.meta(dir).ok()?.is_none() {
            dir = split(dir).0;
        }
        let meta = self.root.dir(dir).ok()?.metadata().ok()?;
        (Stamp::of(&meta).mtime < record.stamp.ctime).then(|| dir.to_vec())
    }

    /// Checks that the server was not restarted, and so cannot have been restored.
    pub async fn check_server(&self) -> Result<(), StepError> {
        self.observe(false).await.map(drop)
    }

    /// Checks the rule file of the server.
    pub async fn check_remote_rules(&self) -> Result<(), StepError> {
        let found = self.remote.lookup(FILE.as_bytes()).await?;
        self.check_rule_file(found.as_ref())
    }

    /// Checks a current entry of the server's rule file.
    pub fn check_rule_file(&self, entry: Option<&Entry>) -> Result<(), StepError> {
        match self.ignore.is_private || rule_version(entry) == self.ignore.remote {
            true => Ok(()),
            false => Err(StepError::Restart(Cause::Rules)),
        }
    }

    async fn observe(&self, checkpoint: bool) -> Result<ServerState, StepError> {
        let recorded = self.baseline.lock().server;
        match recorded.observe(&self.remote.client, checkpoint).await? {
            (state, Relation::Uninterrupted) => Ok(state),
            _ => Err(StepError::Restart(Cause::Server)),
        }
    }

    /// Advances the recorded positions of both sides past all records, so that any later rollback
    /// is detected.
    pub async fn checkpoint(&self) -> Result<(), StepError> {
        self.check_local()?;
        let generation = self.baseline.lock().generation + 1;
        let written = workdir::write_generation(&self.root, generation);
        written.map_err(|error| match crate::local::fs::is_absent(&error) {
            true => StepError::Restart(Cause::WorkDirectory),
            false => StepError::Fatal(workdir::failure(&self.root, &error)),
        })?;
        self.baseline.lock().generation = generation;
        self.journal.lock().set_durably(&[(GENERATION, generation.to_string().as_bytes())])?;
        let confirmed = self.journal.lock().watermark();
        let mut state = match self.observe(true).await {
            // A server with a full disk cannot write a checkpoint. The records stay unconfirmed.
            Err(StepError::Refused(_)) => return self.check_server().await,
            state => state?,
        };
        state.confirmed = confirmed;
        self.baseline.lock().server = state;
        Ok(self.journal.lock().set_value(SERVER, &state.encode())?)
    }
}

/// The inode number and content version of a rule file.
pub fn rule_version(entry: Option<&Entry>) -> Option<(u64, u64)> {
    let file = entry.filter(|entry| entry.attr.kind == Kind::File);
    file.map(|file| (file.attr.ino.0, file.attr.content_ver))
}
