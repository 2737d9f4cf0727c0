//! The times of the last backup and scrub. They are stored in the metadata, so that they survive a
//! restart and a failover.

use crate::nameserver::NameServer;
use crate::storage::metadata::Batch;
use crate::storage::metadata::number_names::{LAST_BACKUP, LAST_SCRUB};
use dfs_core::Result;
use std::time::Duration;
use tokio::time::timeout;

/// Longest wait for the commit of a time.
const COMMIT_WAIT: Duration = Duration::from_secs(5);

/// A maintenance task that should run regularly.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    Backup,
    Scrub,
}

impl Task {
    /// The recorded time in seconds since the Unix epoch. May wait for the database.
    pub(crate) fn last_run(self, server: &NameServer) -> Result<Option<i64>> {
        Ok(server.store.number(self.key())?.and_then(|time_s| time_s.try_into().ok()))
    }

    /// Records a successful run. A failure is only logged, because the run itself has succeeded.
    pub(crate) async fn record(self, server: &NameServer, time_s: i64) {
        let numbers = [(self.key().into(), time_s.try_into().unwrap_or(0))].into();
        let commit = Box::pin(server.commit_rows(Batch { numbers, ..Batch::default() }));
        let error = match timeout(COMMIT_WAIT, commit).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(timeout) => timeout.to_string(),
        };
        tracing::warn!(task = ?self, error, "cannot record the time of a maintenance task");
    }

    fn key(self) -> &'static str {
        match self {
            Task::Backup => LAST_BACKUP,
            Task::Scrub => LAST_SCRUB,
        }
    }
}
