//! Tracks waiting requests, and interrupts those whose caller got a signal (PROTOCOL 5.4).
//!
//! Every request that is not answered at once is on this list. The kernel's INTERRUPT says that a
//! caller got a signal, but not which one, and it is sent only once. So a watcher thread reads the
//! pending signals of such callers once they have waited for [`CHECK_AFTER`], and raises the
//! [`Interrupt`] if the signal ends that kind of request. The request then fails with EINTR.

use crate::process::task_status::{self, Signals};
use dfs_client::interrupt::Interrupt;
use dfs_core::Ino;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

deprecated_names!(waitlist);

/// Minimum age of a request before it is checked, and the interval between checks.
pub const CHECK_AFTER: Duration = Duration::from_millis(50);
/// Threads checked per round (about 20 us each). The next round continues after them.
const ROUND: usize = 256;
/// Rounds without a request after which the watcher sleeps until the next one. Waking it costs more
/// than most requests take, so it does not sleep between them.
const IDLE_ROUNDS: u32 = 20;
/// Operations that any handled signal interrupts: they wait for other processes by design, and
/// POSIX allows them to fail with EINTR.
const WAITING: [&str; 3] = ["open", "create", "setlk"];
/// Read-only operations. Termination signals interrupt them, so that a shell does not hang in `cd`
/// while the server is unreachable. All other operations end only when the process is killed, as on
/// a local disk: programs do not expect EINTR from rmdir(2) or fsync(2).
const READ_ONLY: [&str; 13] = [
    "access",
    "getattr",
    "getlk",
    "getxattr",
    "listxattr",
    "lookup",
    "lseek",
    "opendir",
    "read",
    "readdir",
    "readdirplus",
    "readlink",
    "statfs",
];
/// The operation that an exiting process issues for its open files.
const CLOSING: &str = "flush";
/// Operations whose callers are watched without an INTERRUPT. The kernel sends none for a process
/// that is exiting, nor for asynchronous direct I/O.
const ALWAYS_WATCHED: [&str; 3] = [CLOSING, "read", "write"];
/// Requests this old are logged, once each.
const LOG_AFTER: Duration = Duration::from_secs(5);

/// Whether an operation is read-only.
pub fn changes_nothing(op: &str) -> bool {
    READ_ONLY.contains(&op)
}

/// A request that waits.
#[derive(Clone, Debug)]
pub struct WaitingRequest {
    /// Operation.
    pub op: &'static str,
    /// Inode it is about.
    pub ino: Ino,
    /// Thread that waits, as this process sees it; 0: none.
    pub tid: u32,
    /// Since when.
    pub since: Instant,
    /// Ends its waits.
    pub interrupt: Interrupt,
    /// The kernel's ID of the request.
    request: u64,
    /// The kernel has sent an INTERRUPT for it.
    signalled: bool,
    /// Only a fatal signal interrupts it, whatever its operation is.
    pub(crate) must_finish: bool,
    raised: bool,
    logged: bool,
}

impl WaitingRequest {
    /// A request that begins to wait now.
    pub fn new(
        request: u64,
        op: &'static str,
        ino: Ino,
        tid: u32,
        interrupt: Interrupt,
    ) -> WaitingRequest {
        let since = Instant::now();
        let (signalled, must_finish, raised, logged) = Default::default();
        WaitingRequest {
            op,
            ino,
            tid,
            since,
            interrupt,
            request,
            signalled,
            must_finish,
            raised,
            logged,
        }
    }
}

/// The list. Dropping the last handle ends the watcher.
pub struct WaitList {
    shared: Arc<Shared>,
    watcher: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    waiting: BTreeMap<u64, WaitingRequest>,
    next: u64,
    /// The watcher must be woken for the next request.
    asleep: bool,
    closed: bool,
    /// No request is interrupted before this time.
    ignores_until: Option<Instant>,
}

/// An entry on the list; dropping it removes the request.
pub struct Registration {
    shared: Arc<Shared>,
    number: u64,
}

impl WaitList {
    /// An empty list with its watcher thread.
    pub fn start() -> std::io::Result<WaitList> {
        let shared = Arc::new(Shared::default());
        let watched = shared.clone();
        let watcher = std::thread::Builder::new()
            .name("dfs-waitlist".to_owned())
            .spawn(move || watched.watch())?;
        Ok(WaitList { shared, watcher: Some(watcher) })
    }

    /// Puts a request on the list.
    pub fn add(&self, waiting: WaitingRequest) -> Registration {
        let mut state = self.shared.state.lock();
        let number = state.next;
        state.next += 1;
        state.waiting.insert(number, waiting);
        if std::mem::take(&mut state.asleep) {
            self.shared.changed.notify_one();
        }
        Registration { shared: self.shared.clone(), number }
    }

    /// The caller of a request got a signal. Returns false if the request is not on the list.
    pub fn signal(&self, request: u64) -> bool {
        let mut state = self.shared.state.lock();
        let found = state.waiting.values_mut().find(|waiting| waiting.request == request);
        found.map(|waiting| waiting.signalled = true).is_some()
    }

    /// Interrupts no request for this long from now.
    pub(crate) fn ignore_signals_for(&self, time: Duration) {
        self.shared.state.lock().ignores_until = Some(Instant::now() + time);
    }

    /// Interrupts every request that a thread waits for.
    pub(crate) fn interrupt_callers(&self) {
        let state = self.shared.state.lock();
        state.waiting.values().filter(|it| it.tid != 0).for_each(|it| it.interrupt.raise());
    }

    /// The waiting requests, oldest first.
    pub fn snapshot(&self) -> Vec<WaitingRequest> {
        self.shared.state.lock().waiting.values().cloned().collect()
    }
}

impl Drop for WaitList {
    fn drop(&mut self) {
        self.shared.state.lock().closed = true;
        self.shared.changed.notify_one();
        if let Some(watcher) = self.watcher.take() {
            let _ = watcher.join();
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.state.lock().waiting.remove(&self.number);
    }
}

impl Shared {
    /// Scans the list once per [`CHECK_AFTER`], and sleeps while it stays empty.
    fn watch(&self) {
        let (mut behind, mut empty_rounds) = (0, 0);
        let mut state = self.state.lock();
        while !state.closed {
            empty_rounds = if state.waiting.is_empty() { empty_rounds + 1 } else { 0 };
            if empty_rounds > IDLE_ROUNDS {
                state.asleep = true;
                self.changed.wait(&mut state);
                empty_rounds = 0;
                continue;
            }
            self.changed.wait_for(&mut state, CHECK_AFTER);
            let (round, next) = due(&mut state, behind, Instant::now());
            behind = next;
            drop(state);
            let interrupted: Vec<_> = round.into_iter().filter(Candidate::is_interrupted).collect();
            state = self.state.lock();
            for candidate in interrupted {
                state.raise(candidate.number);
            }
        }
    }
}

impl State {
    /// Interrupts a request, if it is still on the list.
    fn raise(&mut self, number: u64) {
        if let Some(waiting) = self.waiting.get_mut(&number) {
            let WaitingRequest { op, ino, tid, .. } = *waiting;
            tracing::debug!(op, inode = %ino, tid, "caller got a signal, interrupting the request");
            waiting.raised = true;
            waiting.interrupt.raise();
        }
    }
}

/// The next requests to check, starting at number `behind`, and the start of the following round.
fn due(state: &mut State, behind: u64, now: Instant) -> (Vec<Candidate>, u64) {
    let mut round = Vec::new();
    if state.ignores_until.is_some_and(|until| now < until) {
        return (round, behind);
    }
    for (&number, waiting) in state.waiting.range_mut((Bound::Included(behind), Bound::Unbounded)) {
        let age = now.duration_since(waiting.since);
        if age < CHECK_AFTER {
            break; // The rest is younger.
        }
        if age >= LOG_AFTER && !waiting.logged {
            waiting.logged = true;
            tracing::debug!(op = waiting.op, inode = %waiting.ino, tid = waiting.tid, ?age, "request waits");
        }
        let WaitingRequest { tid, op, signalled, must_finish, .. } = *waiting;
        if (signalled || tid != 0 && ALWAYS_WATCHED.contains(&op)) && !waiting.raised {
            if round.len() == ROUND {
                return (round, number);
            }
            round.push(Candidate { number, tid, op, signalled, must_finish });
        }
    }
    (round, 0)
}

/// A request whose caller's signals are to be checked.
struct Candidate {
    number: u64,
    tid: u32,
    op: &'static str,
    signalled: bool,
    must_finish: bool,
}

impl Candidate {
    /// Whether the thread has a signal that interrupts its request. If the thread is not visible,
    /// as in another PID namespace, any signal interrupts the operations that may fail with EINTR.
    fn is_interrupted(&self) -> bool {
        let is_waiting = WAITING.contains(&self.op) && !self.must_finish;
        let Some(status) = task_status::read(self.tid) else {
            return self.signalled && (is_waiting || changes_nothing(self.op));
        };
        let signals = Signals::parse(&status);
        match self.op {
            _ if is_waiting => signals.interrupt(),
            op if changes_nothing(op) => signals.stop(),
            // It may have taken its signal already.
            CLOSING => signals.kill() || task_status::was_killed(self.tid),
            _ => signals.kill(),
        }
    }
}

#[cfg(test)]
mod tests;
