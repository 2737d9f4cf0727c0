//! Helpers shared by the system calls.

use dfs_client::clock::{Clock, SystemClock};
use dfs_client::direct_send;
use dfs_core::access::Credentials;
use dfs_core::{BootTime, Code, Result};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// The result of a system call: its value or an error code.
pub type Outcome<T> = std::result::Result<T, Code>;

pub(super) fn now() -> BootTime {
    SystemClock.now()
}

pub(super) fn who() -> Credentials {
    Credentials::root()
}

/// The thread that reads a request polls it first, and may send to the server itself. The rest runs
/// in the client's runtime (`dfs-fuse/src/driver/call.rs`).
pub(super) fn serve<'a, T: Send + 'a>(
    work: impl Future<Output = T> + Send + 'a,
) -> Pin<Box<dyn Future<Output = T> + Send + 'a>> {
    let mut work = Box::pin(work);
    Box::pin(async move {
        let begun =
            poll_fn(|cx| Poll::Ready(direct_send::allowed(|| work.as_mut().poll(cx)))).await;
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
