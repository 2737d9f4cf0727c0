//! The direct connection, and the handoff between the threads that drive it.
//!
//! A sender drives the connection on its own thread until its call is written. A background thread,
//! which yields to any sender, then drives it until all replies have arrived.
//!
//! While it is not driven, the server closes it after an unanswered ping or at shutdown. The next
//! call detects that immediately and takes the normal path; the one after that reopens it.

use super::timeout_error;
use crate::config::Address;
use crate::early_deadline::early_deadline;
use crate::transport::channel::{call_stream, connect_direct};
use crate::transport::stream::{CallPosition, CallStream, PendingReply};
use crate::transport::written::WriteCounter;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::one_call;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::Status;

/// A time budget of the fast path. Unit tests assert that a call takes that path, which must not
/// depend on the load of the machine.
const fn budget(millis: u64) -> Duration {
    Duration::from_millis(if cfg!(test) { 5000 } else { millis })
}

/// A call that is not written within this time waits for its reply.
const WRITE: Duration = budget(20);
/// Time for which replies are left to the next sender before the background thread reads them.
const PAUSE: Duration = Duration::from_millis(1);
/// Idle intervals after which the background thread sleeps until it is woken.
const IDLE_PAUSES: u32 = 20;
/// Message and frame headers: the minimum overhead of a call on the connection.
const HEADS: u64 = 5 + 9;
/// Maximum time that a sender spins for the connection.
const ENTER: Duration = budget(1);

/// A direct connection. Its background thread ends when it is dropped.
#[derive(Debug)]
pub(super) struct Connection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    calls: CallStream,
    /// Asks the background thread to yield the connection.
    wanted: Notify,
    thread: Mutex<ReaderState>,
    due: Condvar,
}

#[derive(Debug)]
struct State {
    /// Drives the connection; `None` only after the drop.
    runtime: Option<Runtime>,
    written: WriteCounter,
    /// The value that `written` reaches once all calls sent so far are written.
    due: u64,
}

#[derive(Debug, Default)]
struct ReaderState {
    /// The thread checks again after the pause without being woken.
    awake: bool,
    /// The thread must read replies immediately.
    is_urgent: bool,
    /// Calls sent so far.
    sent: u64,
    closed: bool,
}

/// Exclusive use of the connection until this is dropped.
pub(super) struct ConnectionGuard<'a> {
    shared: &'a Arc<Shared>,
    state: MutexGuard<'a, State>,
}

impl Connection {
    /// Does not connect yet. Fails if runtime or thread cannot be created, or the address is
    /// invalid.
    pub(super) fn open(server: &Address) -> Result<Connection> {
        let failed =
            |e| FsError::new(Code::Io, format!("cannot set up the direct connection: {e}"));
        let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let written = WriteCounter::default();
        let channel = {
            let _inside = runtime.enter();
            connect_direct(server, &written)?
        };
        let calls = call_stream(channel, runtime.handle().clone());
        let shared = Arc::new(Shared {
            state: Mutex::new(State { runtime: Some(runtime), written, due: 0 }),
            calls,
            wanted: Notify::new(),
            thread: Mutex::default(),
            due: Condvar::new(),
        });
        let reader = Arc::clone(&shared);
        let thread = thread::Builder::new().name("dfs-line".to_owned());
        thread.spawn(move || reader.run()).map_err(failed)?;
        Ok(Connection(shared))
    }

    /// Takes the connection if it is free or becomes free shortly.
    pub(super) fn enter(&self) -> Option<ConnectionGuard<'_>> {
        let shared = &self.0;
        let begun = Instant::now();
        loop {
            if let Some(state) = shared.state.try_lock() {
                return Some(ConnectionGuard { shared, state });
            }
            if begun.elapsed() > early_deadline(ENTER) {
                return None;
            }
            shared.wanted.notify_one();
            thread::yield_now();
        }
    }

    /// Makes the background thread read outstanding replies immediately.
    pub(super) fn poll_replies_now(&self) {
        if self.0.calls.under_way() > 0 {
            self.0.thread.lock().is_urgent = true;
            self.0.due.notify_one();
        }
    }
}

impl ConnectionGuard<'_> {
    /// The stream of calls.
    pub(super) fn calls(&self) -> &CallStream {
        &self.shared.calls
    }

    /// Sends a call ordered after `after`, and reads any replies that have arrived. Also returns
    /// whether it was written. `None` if `after` belongs to another stream.
    pub(super) fn send(
        &mut self,
        request: one_call::Request,
        after: &[&CallPosition],
    ) -> Result<Option<(PendingReply, bool)>, Status> {
        // A call that has its reply is completely written.
        let before = if self.calls().under_way() == 0 { 0 } else { self.state.due };
        let due = before.max(self.state.written.count()) + request.encoded_len() as u64 + HEADS;
        self.state.due = due;
        let sent = self.drive(async |calls, written| {
            // Lets the connection read what has arrived, including a close.
            for _ in 0..2 {
                tokio::task::yield_now().await;
            }
            let Some(answering) = calls.begin(request, after)? else { return Ok(None) };
            let reached = timeout(early_deadline(WRITE), written.reaches(due)).await;
            Ok(Some((answering, reached.is_ok())))
        });
        self.shared.was_sent();
        sent.unwrap_or_else(|| Err(timeout_error()))
    }

    /// Runs the line's runtime until `work` ends. None: it is gone.
    fn drive<T>(&mut self, work: impl AsyncFnOnce(&CallStream, &WriteCounter) -> T) -> Option<T> {
        let State { runtime, written, .. } = &*self.state;
        Some(runtime.as_ref()?.block_on(work(&self.shared.calls, written)))
    }
}

impl Shared {
    /// Makes sure that the background thread reads the reply to a call just sent.
    fn was_sent(&self) {
        let mut thread = self.thread.lock();
        thread.sent += 1;
        if !std::mem::replace(&mut thread.awake, true) {
            self.due.notify_one();
        }
    }

    /// The background thread.
    fn run(&self) {
        let (mut seen, mut idle) = (0, 0);
        loop {
            let mut thread = self.thread.lock();
            if !thread.awake && !thread.is_urgent && !thread.closed {
                self.due.wait(&mut thread);
            }
            if !thread.is_urgent && !thread.closed {
                self.due.wait_for(&mut thread, PAUSE);
            }
            if thread.closed {
                return;
            }
            let is_urgent = std::mem::take(&mut thread.is_urgent);
            let busy = std::mem::replace(&mut seen, thread.sent) != thread.sent;
            idle = if busy || is_urgent { 0 } else { idle + 1 };
            // Stays awake while replies are outstanding, since no further sender may come.
            thread.awake = idle <= IDLE_PAUSES || self.calls.under_way() > 0;
            drop(thread);
            // Senders read replies too.
            if is_urgent || !busy {
                self.read_replies();
            }
        }
    }

    /// Drives the connection until all replies have arrived or a sender wants it.
    fn read_replies(&self) {
        if self.calls.under_way() == 0 {
            return;
        }
        // The current holder reads them.
        let Some(state) = self.state.try_lock() else { return };
        let Some(runtime) = &state.runtime else { return };
        runtime.block_on(async {
            // Consumes a stale notification; a sender that still waits keeps notifying.
            std::pin::pin!(self.wanted.notified()).enable();
            // The drop notifies only once.
            if self.thread.lock().closed {
                return;
            }
            tokio::select! {
                () = self.calls.quiet() => {}
                () = self.wanted.notified() => {}
            }
        });
    }
}

impl Drop for Connection {
    /// Safe on any thread, including one of a runtime.
    fn drop(&mut self) {
        self.0.thread.lock().closed = true;
        self.0.due.notify_one();
        self.0.wanted.notify_one();
        let mut state = self.0.state.lock();
        if let Some(runtime) = state.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
