//! Checks during a run that the assumptions made at its start still hold.
//!
//! A step calls a guard after it has read both sides and before it acts. A guard that fails ends
//! the run with `StepError::Restart`, and the next run reconciles the journal first.

use super::Sides;
use crate::error::{Cause, Refusal, StepError};
use crate::local::fs::Stamp;
use crate::local::ignore::FILE;
use crate::local::workdir::{self, GENERATION, KEPT};
use crate::state::server::{Relation, SERVER, ServerState};
use dfs_core::attr::Kind;
use dfs_core::sync::EntryContent;
use dfs_paths::client::Entry;
use dfs_paths::path::split;

impl Sides {
    /// Checks the directory itself, its rule file, the work directory and the mount points.
    pub fn guard_local(&self) -> Result<(), StepError> {
        self.root.check_is_present()?;
        let mut baseline = self.baseline();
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
    pub fn guard_deletion(&self, path: &[u8]) -> Result<(), StepError> {
        let Some(dir) = self.restored_parent(path) else {
            // A concurrent step may have dropped the record.
            return self.journal().get(path).map(drop).ok_or(StepError::Changed);
        };
        let below: Vec<_> = self.journal().below(&dir).map(|(path, _)| path.clone()).collect();
        let missing = below.into_iter().filter(|path| self.restored_parent(path).is_some());
        let missing: Vec<_> = missing.collect();
        let text = "is older than files that it lacks, as after a restore: they are copied again";
        self.log.warn(&Refusal::Rule(text).to_failure(&dir));
        self.journal().forget_paths(&missing)?;
        Err(StepError::Changed)
    }

    /// The nearest existing directory of a missing file, if it is older than the file's record.
    fn restored_parent(&self, path: &[u8]) -> Option<Vec<u8>> {
        let record = self.journal().get(path).cloned()?;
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
    pub async fn guard_server(&self) -> Result<(), StepError> {
        self.observe(false).await.map(drop)
    }

    /// Checks that the remote path still leads to the synced directory.
    pub async fn guard_remote_directory(&self) -> Result<(), StepError> {
        match self.client.lookup(&self.remote).await? {
            Some(remote) if remote.attr.ino.0 == self.remote_ino => Ok(()),
            _ => Err(StepError::Refused(Refusal::Rule(
                "not synced: the directory on the server was renamed or removed",
            ))),
        }
    }

    /// Checks the rule file of the server.
    pub async fn guard_remote_rules(&self) -> Result<(), StepError> {
        let found = self.client.lookup(&self.remote_path(FILE.as_bytes())).await?;
        self.guard_rule_file(found.as_ref())
    }

    /// Checks a current entry of the server's rule file.
    pub fn guard_rule_file(&self, entry: Option<&Entry>) -> Result<(), StepError> {
        match self.ignore.is_private || rule_version(entry) == self.ignore.remote {
            true => Ok(()),
            false => Err(StepError::Restart(Cause::Rules)),
        }
    }

    async fn observe(&self, checkpoint: bool) -> Result<ServerState, StepError> {
        let recorded = self.baseline().server;
        match recorded.observe(&self.client, checkpoint).await? {
            (state, Relation::Uninterrupted) => Ok(state),
            _ => Err(StepError::Restart(Cause::Server)),
        }
    }

    /// Advances the recorded positions of both sides past all records, so that any later rollback
    /// is detected.
    pub async fn checkpoint(&self) -> Result<(), StepError> {
        self.guard_local()?;
        let generation = self.baseline().generation + 1;
        let written = workdir::write_generation(&self.root, generation);
        written.map_err(|error| match crate::local::fs::is_absent(&error) {
            true => StepError::Restart(Cause::WorkDirectory),
            false => StepError::Fatal(workdir::failure(&self.root, &error)),
        })?;
        self.baseline().generation = generation;
        self.journal().set_durably(&[(GENERATION, generation.to_string().as_bytes())])?;
        let confirmed = self.journal().watermark();
        let mut state = match self.observe(true).await {
            // A server with a full disk cannot write a checkpoint. The records stay unconfirmed.
            Err(StepError::Refused(_)) => return self.guard_server().await,
            state => state?,
        };
        state.confirmed = confirmed;
        self.baseline().server = state;
        Ok(self.journal().set_value(SERVER, &state.encode())?)
    }
}

/// The inode number and content version of a rule file.
pub fn rule_version(entry: Option<&Entry>) -> Option<(u64, u64)> {
    let file = entry.filter(|entry| entry.attr.kind == Kind::File);
    file.map(|file| (file.attr.ino.0, file.attr.content_ver))
}
