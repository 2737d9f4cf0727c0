//! What system calls have in common.

use dfs_client::clock::{Clock, SystemClock};
use dfs_client::sending;
use dfs_core::access::Credentials;
use dfs_core::{BootTime, Code, Result};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// What a call came to: its value, or the code of the error.
pub type Outcome<T> = std::result::Result<T, Code>;

pub(super) fn now() -> BootTime {
    SystemClock.now()
}

pub(super) fn who() -> Credentials {
    Credentials::root()
}

/// The thread that reads a request begins it, and may send what it asks of the server; the rest goes on in
/// the client's runtime (`dfs-fuse/src/driver/call.rs`).
pub(super) fn serve<'a, T: Send + 'a>(
    work: impl Future<Output = T> + Send + 'a,
) -> Pin<Box<dyn Future<Output = T> + Send + 'a>> {
    let mut work = Box::pin(work);
    Box::pin(async move {
        let begun = poll_fn(|cx| Poll::Ready(sending::allowed(|| work.as_mut().poll(cx)))).await;
        match begun {
            Poll::Ready(done) => done,
            Poll::Pending => work.await,
        }
    })
}

pub(super) fn code<T>(result: Result<T>) -> Outcome<T> {
    result.map_err(|error| {
        tracing::debug!(%error, "a call fails");
        error.code
    })
}
