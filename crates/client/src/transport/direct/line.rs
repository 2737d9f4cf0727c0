//! The connection of the direct line, and whose turn it is to drive it.
//!
//! Whoever has its turn drives the connection on its own thread, until its call is written. Then
//! nobody need come again: a thread of the line, which gives way to everybody else, then drives it
//! until all are answered.
//!
//! When nobody drives it, a server that pings in vain, or stops, closes it: the next call finds that out
//! at once and goes the usual way, the one after it opens the line anew.

use super::no_answer;
use crate::config::Address;
use crate::transport::channel::{call_stream, connect_direct};
use crate::transport::stream::{Answering, CallStream, Place};
use crate::transport::written::Written;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::one_call;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::Status;

/// Scales the time budgets of the fast path. Unit tests assert that a call takes that path, which
/// must not depend on the load of the machine.
const BUDGET_SCALE: u64 = if cfg!(test) { 250 } else { 1 };
/// What is not written after so long waits for its answer.
const WRITE: Duration = Duration::from_millis(20 * BUDGET_SCALE);
/// Answers wait so long for somebody to come with a call, before the line's thread looks for them.
const PAUSE: Duration = Duration::from_millis(1);
/// Pauses without a call after which the line's thread sleeps until it is woken.
const IDLE_PAUSES: u32 = 20;
/// Heads of a message and of its frame: what a call takes at least on the connection, beside itself.
const HEADS: u64 = 5 + 9;
/// A thread looks so long whether who has the line has left it.
const ENTER: Duration = Duration::from_millis(BUDGET_SCALE);

/// A line; its thread ends with it.
#[derive(Debug)]
pub(super) struct Line(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    calls: CallStream,
    /// The line's thread shall leave it.
    wanted: Notify,
    thread: Mutex<Thread>,
    due: Condvar,
}

#[derive(Debug)]
struct State {
    /// Drives the connection; there until the end.
    runtime: Option<Runtime>,
    written: Written,
    /// How much will be written when all calls are that were sent.
    due: u64,
}

#[derive(Debug, Default)]
struct Thread {
    /// It looks by itself when the pause is over.
    awake: bool,
    /// It is to look at once.
    hurried: bool,
    /// Calls sent so far.
    sent: u64,
    closed: bool,
}

/// The line, as long as this lives.
pub(super) struct Turn<'a> {
    shared: &'a Arc<Shared>,
    state: MutexGuard<'a, State>,
}

impl Line {
    /// Not connected yet. Errors: no runtime, no thread, an address that is none.
    pub(super) fn open(server: &Address) -> Result<Line> {
        let failed = |e| FsError::new(Code::Io, format!("no runtime for the direct line: {e}"));
        let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let written = Written::default();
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
        let its = Arc::clone(&shared);
        let thread = thread::Builder::new().name("dfs-line".to_owned());
        thread.spawn(move || its.run()).map_err(failed)?;
        Ok(Line(shared))
    }

    /// The line, if it is free or will be in a moment.
    pub(super) fn enter(&self) -> Option<Turn<'_>> {
        let shared = &self.0;
        let begun = Instant::now();
        loop {
            if let Ok(state) = shared.state.try_lock() {
                return Some(Turn { shared, state });
            }
            if begun.elapsed() > ENTER {
                return None;
            }
            shared.wanted.notify_one();
            thread::yield_now();
        }
    }

    /// Has the line's thread look at once for answers, if any are waited for.
    pub(super) fn hurry(&self) {
        if self.0.calls.under_way() > 0 {
            self.0.thread().hurried = true;
            self.0.due.notify_one();
        }
    }
}

impl Turn<'_> {
    /// The stream of calls.
    pub(super) fn calls(&self) -> &CallStream {
        &self.shared.calls
    }

    /// Sends a call, behind those if they are of the same stream; whether it is written. Takes up answers
    /// that have come. None: `after` are of another stream.
    pub(super) fn send(
        &mut self,
        request: one_call::Request,
        after: &[&Place],
    ) -> Result<Option<(Answering, bool)>, Status> {
        // Nothing of a call that was answered is still to be written.
        let before = if self.calls().under_way() == 0 { 0 } else { self.state.due };
        let due = before.max(self.state.written.count()) + request.encoded_len() as u64 + HEADS;
        self.state.due = due;
        let sent = self.drive(async |calls, written| {
            // The connection reads what has come, its end too.
            for _ in 0..2 {
                tokio::task::yield_now().await;
            }
            let Some(answering) = calls.begin(request, after)? else { return Ok(None) };
            let reached = timeout(WRITE, written.reaches(due)).await;
            Ok(Some((answering, reached.is_ok())))
        });
        self.shared.was_sent();
        sent.unwrap_or_else(|| Err(no_answer()))
    }

    /// Runs the line's runtime until `work` ends. None: it is gone.
    fn drive<T>(&mut self, work: impl AsyncFnOnce(&CallStream, &Written) -> T) -> Option<T> {
        let State { runtime, written, .. } = &*self.state;
        Some(runtime.as_ref()?.block_on(work(&self.shared.calls, written)))
    }
}

impl Shared {
    fn thread(&self) -> MutexGuard<'_, Thread> {
        self.thread.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A call was sent: the thread sees to it that its answer is read.
    fn was_sent(&self) {
        let mut thread = self.thread();
        thread.sent += 1;
        if !std::mem::replace(&mut thread.awake, true) {
            self.due.notify_one();
        }
    }

    /// The line's thread.
    fn run(&self) {
        let (mut seen, mut idle) = (0, 0);
        loop {
            let mut thread = self.thread();
            if !thread.awake && !thread.hurried && !thread.closed {
                thread = self.due.wait(thread).unwrap_or_else(PoisonError::into_inner);
            }
            if !thread.hurried && !thread.closed {
                let waited = self.due.wait_timeout(thread, PAUSE);
                thread = waited.unwrap_or_else(PoisonError::into_inner).0;
            }
            if thread.closed {
                return;
            }
            let hurried = std::mem::take(&mut thread.hurried);
            let busy = std::mem::replace(&mut seen, thread.sent) != thread.sent;
            idle = if busy || hurried { 0 } else { idle + 1 };
            // Not before all is answered: nobody else need come.
            thread.awake = idle <= IDLE_PAUSES || self.calls.under_way() > 0;
            drop(thread);
            // Whoever sends reads answers, too.
            if hurried || !busy {
                self.read_answers();
            }
        }
    }

    /// Drives the line until all calls are answered or somebody else wants it.
    fn read_answers(&self) {
        if self.calls.under_way() == 0 {
            return;
        }
        // Who has it reads them.
        let Ok(state) = self.state.try_lock() else { return };
        let Some(runtime) = &state.runtime else { return };
        runtime.block_on(async {
            // Of somebody who has been here since; who still wants the line says so again and again.
            std::pin::pin!(self.wanted.notified()).enable();
            // Of the last one, who says so once.
            if self.thread().closed {
                return;
            }
            tokio::select! {
                () = self.calls.quiet() => {}
                () = self.wanted.notified() => {}
            }
        });
    }
}

impl Drop for Line {
    /// Wherever that is, a runtime's thread too.
    fn drop(&mut self) {
        self.0.thread().closed = true;
        self.0.due.notify_one();
        self.0.wanted.notify_one();
        let mut state = self.0.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(runtime) = state.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
