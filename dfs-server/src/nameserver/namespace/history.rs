//! The ID and history of the file system, and the suspension of deletion after a rollback.
//!
//! The state is in the metadata's table of numbers, so it rolls back together with the metadata.
//! `dfs_core::identity` compares it with the positions that other components have recorded.

use crate::nameserver::NameServer;
use crate::nameserver::committer::Work;
pub(crate) use crate::storage::metadata::number_names::SUSPENDED;
use crate::storage::metadata::{Batch, MetaStore, Read};
use dfs_core::identity::{self, FileSystemId, Identity, Peer, Position, Verdict};
use dfs_core::{Result, Seq};
use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The start at which an administrator last accepted the history.
const ACCEPTED: &str = "history_accepted";

/// The name of the number that holds the last checkpoint of a start.
fn checkpoint_name(start: u64) -> String {
    format!("history.{start}")
}

/// The ID of the file system in a metadata store; `None` if the store has never been served.
pub fn stored_id(store: &dyn MetaStore) -> Result<Option<FileSystemId>> {
    match store.inodes()? {
        0 => Ok(None),
        _ => Ok(Some(FileSystemId::of_key(&store.recover()?.cookie_key))),
    }
}

/// Compares a recorded identity with the metadata of file system `id`.
pub fn check(store: &dyn Read, id: Option<FileSystemId>, recorded: Identity) -> Result<Verdict> {
    let checkpoint = store.number(&checkpoint_name(recorded.position.start))?;
    let accepted_before = store.number(ACCEPTED)?.unwrap_or(0);
    Ok(identity::check(recorded, Peer { id, checkpoint, accepted_before }))
}

/// The part of the history that the running name server writes.
pub(crate) struct History {
    start: u64,
    /// The last durable checkpoint.
    seq: AtomicU64,
    suspended: AtomicBool,
    /// Held while one of the numbers is committed, so that they change in order.
    writing: tokio::sync::Mutex<()>,
}

impl History {
    /// Begins the history of a start, and adds its first checkpoint to `batch`.
    pub(crate) fn begin(
        store: &dyn Read,
        start: u64,
        seq: Seq,
        batch: &mut Batch,
    ) -> Result<History> {
        batch.numbers.insert(checkpoint_name(start).into(), seq.0);
        let suspended = store.number(SUSPENDED)?.is_some_and(|flag| flag != 0).into();
        Ok(History { start, seq: seq.0.into(), suspended, writing: Default::default() })
    }
}

impl NameServer {
    /// The file system at its last durable checkpoint.
    pub fn identity(&self) -> Identity {
        let seq = self.history.seq.load(Ordering::Acquire);
        Identity {
            id: FileSystemId::of_key(&self.cookie_key),
            position: Position { start: self.history.start, seq },
        }
    }

    /// Makes all earlier commits durable and returns a position that covers them. Fails with
    /// `StaleLeader` if another name server has taken over.
    pub async fn checkpoint(&self) -> Result<Identity> {
        let _writing = self.history.writing.lock().await;
        let seq = self.lock().as_of().0;
        self.commit_numbers([(checkpoint_name(self.history.start).into(), seq)]).await?;
        self.history.seq.store(seq, Ordering::Release);
        Ok(self.identity())
    }

    /// Compares an identity that another component has recorded with this file system. Reads the
    /// metadata store.
    pub fn check_identity(&self, recorded: Identity) -> Result<Verdict> {
        check(&*self.store, Some(self.identity().id), recorded)
    }

    /// The last checkpoint of a start, if the history includes it. Reads the metadata store.
    pub fn last_checkpoint(&self, start: u64) -> Result<Option<u64>> {
        self.store.number(&checkpoint_name(start))
    }

    /// Whether the metadata was found to be rolled back or replaced. Nothing stored may then be
    /// deleted or overwritten until [`accept_history`](NameServer::accept_history).
    pub fn is_deletion_suspended(&self) -> bool {
        self.history.suspended.load(Ordering::Acquire)
    }

    /// Suspends deletion, also for later name servers.
    pub async fn suspend_deletion(&self, reason: &str) -> Result<()> {
        let _writing = self.history.writing.lock().await;
        self.history.suspended.store(true, Ordering::Release);
        tracing::error!(
            "{reason}; nothing is deleted until the newer metadata is put back or \
             `dfs gc --accept-history` is run"
        );
        self.commit_numbers([(SUSPENDED.into(), 1)]).await
    }

    /// Gives up the positions that the metadata lacks, and resumes deletion.
    pub async fn accept_history(&self) -> Result<()> {
        let _writing = self.history.writing.lock().await;
        self.commit_numbers([(SUSPENDED.into(), 0), (ACCEPTED.into(), self.history.start)]).await?;
        self.history.suspended.store(false, Ordering::Release);
        tracing::info!("an administrator accepted the history of the metadata; deletion resumes");
        self.activity.expect_garbage();
        Ok(())
    }

    /// A batch with numbers is always durable.
    pub(crate) async fn commit_numbers<const N: usize>(
        &self,
        numbers: [(Cow<'static, str>, u64); N],
    ) -> Result<()> {
        let batch = Batch { numbers: numbers.into(), ..Batch::default() };
        self.commit_work(Work::Rows(batch)).await.map(drop)
    }
}
