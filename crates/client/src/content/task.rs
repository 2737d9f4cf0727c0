//! Helpers for the results of background tasks.

use crate::client::Client;
use dfs_core::{Code, FsError, Result};
use dfs_proto::window::{Slot, Transfer};
use tokio::task::{JoinError, JoinSet};

/// Runs bulk work on a background thread, so that it delays no request.
pub(crate) async fn off_thread<T: Send + 'static>(
    client: &Client,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    joined(client.spawn_blocking(async move { work() }).await)
}

/// The result of a task. A join error is a bug, which the task's panic has already reported.
pub(crate) fn joined<T>(result: Result<Result<T>, JoinError>) -> Result<T> {
    result.map_err(|e| FsError::new(Code::Io, format!("a task failed: {e}")))?
}

/// Waits for all tasks, or until one fails.
pub(crate) async fn try_join_all(mut running: JoinSet<Result<()>>) -> Result<()> {
    while let Some(ended) = running.join_next().await {
        joined(ended)?;
    }
    Ok(())
}

/// Waits for a slot, unless one of the `running` requests of the transfer fails first.
pub(crate) async fn slot_or_error(
    transfer: &Transfer,
    bytes: u64,
    running: &mut JoinSet<Result<()>>,
) -> Result<Slot> {
    transfer.slot_beside(bytes, running, joined).await
}
