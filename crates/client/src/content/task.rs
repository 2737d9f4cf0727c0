//! Helpers for the results of background tasks.

use crate::client::Client;
use dfs_core::{Code, FsError, Result};
use tokio::task::JoinError;

/// Runs bulk work on a background thread, so that it delays no request.
pub(crate) async fn off_thread<T: Send + 'static>(
    client: &Client,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    match client.spawn_blocking(async move { work() }).await {
        Ok(result) => result,
        Err(e) => Err(FsError::new(Code::Io, format!("a task failed: {e}"))),
    }
}

/// The result of a task. A join error is a bug, which the task's panic has already reported.
pub(crate) fn joined<T>(
    result: Option<std::result::Result<Result<T>, JoinError>>,
) -> Result<Option<T>> {
    match result {
        None => Ok(None),
        Some(Ok(result)) => result.map(Some),
        Some(Err(e)) => Err(FsError::new(Code::Io, format!("a task failed: {e}"))),
    }
}
