//! The one place where the tasks of a name server record how they fare. Health checks, metrics and
//! placement read it.

use dfs_core::outcome::Outcome;
use dfs_core::{BootTime, Code, FsError};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Work whose outcome is recorded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// The commits of real changes.
    Commit,
    /// A commit that changes nothing.
    CommitProbe,
    /// A synced write to the disk of the name server.
    DiskProbe,
    /// An empty request to this file store.
    StoreProbe(String),
    /// The creation of a replica on this file store.
    CopyTo(String),
    /// A full repair pass.
    Repair,
    /// An update of the copy of the metadata in the file stores.
    MetadataCopy,
    /// A pass over the garbage queue, or the bookkeeping before it.
    Collection,
    /// An audit of all objects, or a review of the quarantine.
    Audit,
    /// The deletion of surplus replicas and obsolete metadata records.
    SurplusDeletion,
    /// An attempt to raise `minver`.
    VersionRenewal,
}

/// The outcomes of all tasks.
#[derive(Debug, Default)]
pub struct Outcomes(Mutex<BTreeMap<Task, Outcome>>);

impl Outcomes {
    /// Reads or changes the outcome of a task atomically.
    pub fn with<T>(&self, task: Task, access: impl FnOnce(&mut Outcome) -> T) -> T {
        access(self.0.lock().entry(task).or_default())
    }

    /// The current outcome of a task.
    pub fn get(&self, task: Task) -> Outcome {
        self.with(task, |outcome| outcome.clone())
    }

    /// See [`Outcome::begin`].
    pub fn begin(&self, task: Task, now: BootTime) {
        self.with(task, |outcome| outcome.begin(now));
    }

    /// Ends an attempt, with its error if it has failed. `Grace` only postpones the work.
    pub fn record(&self, task: Task, now: BootTime, error: Option<&FsError>) {
        self.with(task, |outcome| match error {
            None => outcome.record(now, Ok(())),
            Some(FsError { code: Code::Grace(_), .. }) => outcome.cancel(),
            Some(error) => outcome.record(now, Err(error.message.clone())),
        });
    }
}
