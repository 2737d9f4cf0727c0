//! Waiting for a queued lease or record lock request.

use super::State;
use super::machines::Machines;
use crate::request_memory::before_lock_wait;
use dfs_core::{BootTime, Code, FsError, RequestId, Result};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

impl State {
    /// Waits for the result of a request. Dropping the future cancels the request.
    pub(crate) async fn wait_in_queue<T>(
        &self,
        (req, mut answer): (RequestId, oneshot::Receiver<Result<T>>),
        cancel: fn(&mut Machines, BootTime, RequestId),
    ) -> Result<T> {
        let _leave = CancelOnDrop { state: self, req, cancel };
        let ended = || FsError::new(Code::SessionExpired, "the session ended");
        match answer.try_recv() {
            Ok(immediate) => immediate,
            Err(TryRecvError::Closed) => Err(ended()),
            Err(TryRecvError::Empty) => {
                before_lock_wait()?;
                answer.await.map_err(|_| ended())?
            }
        }
    }
}

/// Cancels a queued request on drop (K14). A no-op once the request has completed.
struct CancelOnDrop<'a> {
    state: &'a State,
    req: RequestId,
    cancel: fn(&mut Machines, BootTime, RequestId),
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        (self.cancel)(&mut self.state.lock(), self.state.clock.now(), self.req);
    }
}
