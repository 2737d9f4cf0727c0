//! Parts of a transfer that run in the background.

use dfs_core::{Code, Result};
use tokio::task::JoinSet;

/// A read or write in the background. Dropping it cancels the work.
pub struct Task<T>(JoinSet<Result<T>>);

impl<T: Send + 'static> Task<T> {
    pub fn spawn(work: impl Future<Output = Result<T>> + Send + 'static) -> Task<T> {
        Task(JoinSet::from_iter([work]))
    }

    /// Waits for the result. Call it until it returns once.
    pub async fn join(&mut self) -> Result<T> {
        crate::failure::joined(self.0.join_next().await.ok_or(Code::Invalid)?)
    }
}
