//! Direct calls, which the requesting thread sends over a dedicated connection without waking
//! another thread. Their replies arrive later (`docs/internals/design/delegated-directories.md`).

mod connection;

use super::channel::direct_calls;
use super::stream::{CallPosition, CallStream, PendingReply};
use crate::config::Address;
use crate::direct_send;
use connection::Connection;
use dfs_core::limits::PIPELINED_CALLS;
use dfs_proto::status;
use dfs_proto::v1::one_call;
use dfs_threads::Threads;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tonic::Status;

/// Records that a call was written to the connection, and its position there. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sent(Arc<SendProgress>);

#[derive(Debug, Default)]
struct SendProgress {
    written: AtomicBool,
    place: OnceLock<CallPosition>,
}

impl Sent {
    /// Records the call's position and whether it is `written`.
    fn begun(&self, place: CallPosition, written: bool) {
        // A call is sent directly only once; retries take the normal path.
        let _ = self.0.place.set(place);
        self.0.written.store(written, Ordering::Release);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.written.load(Ordering::Acquire)
    }
}

/// The direct connection of one client, opened on first use.
#[derive(Debug)]
pub(crate) struct Direct {
    server: Address,
    threads: Threads,
    driver: OnceLock<Option<Driver>>,
}

/// What drives the connection.
#[derive(Debug)]
enum Driver {
    /// The thread that sends.
    Sender(Connection),
    /// The single-threaded runtime, in which a started call counts as written.
    Runtime(CallStream),
}

impl Direct {
    /// Creates an unopened direct connection to `server`.
    pub(crate) fn new(server: &Address, threads: Threads) -> Direct {
        Direct { server: server.clone(), threads, driver: OnceLock::new() }
    }

    /// Sends a call on this thread, if it may, and sets `sent` once it is written to a stream that
    /// the server has accepted. It is executed after the calls in `after`. `None` if it was not
    /// sent.
    pub(crate) fn send(
        &self,
        request: impl FnOnce() -> Option<one_call::Request>,
        sent: &Sent,
        after: &[&Sent],
    ) -> Option<Result<PendingReply, Status>> {
        if !direct_send::is_allowed() {
            return None;
        }
        let after = after.iter().map(|sent| sent.0.place.get()).collect::<Option<Vec<_>>>()?;
        let takes = |calls: &CallStream| !calls.is_absent() && calls.under_way() < PIPELINED_CALLS;
        let (open, begun) = match self.driver()? {
            Driver::Sender(connection) => {
                let mut turn = connection.enter()?;
                let open = takes(turn.calls()).then(|| turn.calls().is_open())?;
                (open, turn.send(request()?, &after))
            }
            Driver::Runtime(calls) => {
                let open = takes(calls).then(|| calls.is_open())?;
                let begun = calls.begin(request()?, &after);
                (open, begun.map(|begun| begun.map(|answering| (answering, true))))
            }
        };
        let (answering, written) = match begun.transpose()? {
            Ok(begun) => begun,
            Err(status) => return Some(Err(status)),
        };
        sent.begun(answering.place(), written && open);
        Some(Ok(answering))
    }

    /// Reads replies without delay, because a caller is about to wait for them.
    pub(crate) fn poll_replies_now(&self) {
        if let Some(Some(Driver::Sender(connection))) = self.driver.get() {
            connection.poll_replies_now();
        }
    }

    fn driver(&self) -> Option<&Driver> {
        let driver = self.driver.get_or_init(|| {
            let driver = match self.threads {
                Threads::Many => Connection::open(&self.server).map(Driver::Sender),
                Threads::One(_) => {
                    direct_calls(&self.server, Handle::current()).map(Driver::Runtime)
                }
            };
            driver
                .inspect_err(|error| tracing::warn!(%error, "cannot open a direct connection"))
                .ok()
        });
        driver.as_ref()
    }
}

/// The error for a direct call that timed out.
pub(crate) fn timeout_error() -> Status {
    status::ended("no answer on the direct connection in time")
}

#[cfg(test)]
mod tests;
