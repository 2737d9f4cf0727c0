//! The ID and history of the file system, and the suspension of deletion after a rollback.
//!
//! The state is in the metadata's table of numbers, so it rolls back together with the metadata.
//! `dfs_core::identity` compares it with the positions that other components have recorded.

use super::lost_numbers::LostNumbers;
use super::returning_clients::ReturningClients;
use crate::nameserver::state::State;
pub use crate::storage::metadata::number_names::SUSPENDED;
use crate::storage::metadata::{Batch, MetaStore, Read};
use dfs_core::identity::{self, FileSystemId, Identity, Peer, Position, Verdict};
use dfs_core::{Code, FsError, Result, Seq};
use std::sync::Arc;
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

/// Adds the first checkpoint of a start to `batch`.
pub fn begin(start: u64, seq: Seq, batch: &mut Batch) -> Position {
    batch.numbers.insert(checkpoint_name(start).into(), seq.0);
    Position { start, seq: seq.0 }
}

/// The part of the history that the running name server writes.
pub struct History {
    state: Arc<State>,
    start: u64,
    /// The last durable checkpoint.
    seq: AtomicU64,
    suspended: AtomicBool,
    /// Held while one of the numbers is committed, so that they change in order.
    writing: tokio::sync::Mutex<()>,
    pub lost_numbers: Arc<LostNumbers>,
    pub returning: ReturningClients,
}

impl History {
    /// Continues the history from the first checkpoint of this start.
    pub(in crate::nameserver) fn new(state: Arc<State>, first: Position) -> Result<History> {
        let suspended = state.store.number(SUSPENDED)?.is_some_and(|flag| flag != 0).into();
        let Position { start, seq } = first;
        let (lost_numbers, writing) =
            (Arc::new(LostNumbers::new(state.clone())), Default::default());
        let returning = ReturningClients::new(state.clone(), lost_numbers.clone());
        Ok(History { state, start, seq: seq.into(), suspended, writing, lost_numbers, returning })
    }

    /// The file system at its last durable checkpoint.
    pub fn identity(&self) -> Identity {
        let seq = self.seq.load(Ordering::Acquire);
        Identity {
            id: FileSystemId::of_key(&self.state.cookie_key),
            position: Position { start: self.start, seq },
        }
    }

    /// Makes all earlier commits durable and returns a position that covers them. Fails with
    /// `StaleLeader` if another name server has taken over.
    pub async fn checkpoint(&self) -> Result<Identity> {
        let _writing = self.writing.lock().await;
        let seq = self.state.lock().as_of().0;
        self.state.commit_numbers([(checkpoint_name(self.start).into(), seq)]).await?;
        self.seq.store(seq, Ordering::Release);
        Ok(self.identity())
    }

    /// Compares an identity that another component has recorded with this file system. Reads the
    /// metadata store.
    pub fn check_identity(&self, recorded: Identity) -> Result<Verdict> {
        check(&*self.state.store, Some(self.identity().id), recorded)
    }

    /// The last checkpoint of a start, if the history includes it. Reads the metadata store.
    pub fn last_checkpoint(&self, start: u64) -> Result<Option<u64>> {
        self.state.store.number(&checkpoint_name(start))
    }

    /// The start at which an administrator last accepted the history. Reads the metadata store.
    pub fn accepted_start(&self) -> Result<Option<u64>> {
        self.state.store.number(ACCEPTED)
    }

    /// Whether the metadata was found to be rolled back or replaced. Nothing stored may then be
    /// deleted or overwritten until [`accept_history`](History::accept_history).
    pub fn is_deletion_suspended(&self) -> bool {
        self.suspended.load(Ordering::Acquire)
    }

    /// Suspends deletion, also for later name servers.
    pub async fn suspend_deletion(&self, reason: &str) -> Result<()> {
        let writing = self.writing.lock().await;
        self.suspended.store(true, Ordering::Release);
        tracing::error!(
            "{reason}; nothing is deleted until the newer metadata is put back or \
             `dfs gc --accept-history` is run"
        );
        self.state.commit_numbers([(SUSPENDED.into(), 1)]).await?;
        drop(writing);
        Box::pin(self.lost_numbers.skip()).await
    }

    /// Makes the file system read-only until the server restarts.
    pub fn refuse_changes(&self, reason: String) {
        self.state.read_only.get_or_init(|| {
            tracing::error!("the file system is read-only: {reason}");
            FsError::new(Code::ReadOnly, reason)
        });
        self.may_change().unwrap_or_else(|error| self.state.activity.copy.fail(error));
    }

    /// Fails with `ReadOnly` after [`refuse_changes`](History::refuse_changes).
    pub fn may_change(&self) -> Result<()> {
        self.state.read_only.get().cloned().map_or(Ok(()), Err)
    }

    /// Gives up the positions that the metadata lacks, and resumes deletion.
    pub async fn accept_history(&self) -> Result<()> {
        let _writing = self.writing.lock().await;
        self.state.commit_numbers([(SUSPENDED.into(), 0), (ACCEPTED.into(), self.start)]).await?;
        self.suspended.store(false, Ordering::Release);
        tracing::info!("an administrator accepted the history of the metadata; deletion resumes");
        self.state.activity.expect_garbage();
        Ok(())
    }
}
