//! Waiting with a deadline, for a condition or for work that might never return.

use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Bounds of the polling interval.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(100);

/// Pauses between two polls. The interval is a tenth of the wait so far, so long waits are cheap.
pub(crate) fn before_next_poll(started: Instant) {
    std::thread::park_timeout((started.elapsed() / 10).clamp(POLL_MIN, POLL_MAX));
}

/// Lets `time` pass, for a test that has no condition to wait for.
pub fn pause(time: Duration) {
    let end = Instant::now() + time;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        std::thread::park_timeout(left);
    }
}

/// Polls `condition` until it returns a value. Panics with `what` after `limit`.
pub fn until<T>(limit: Duration, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(started.elapsed() < limit, "{what}: timed out after {limit:?}");
        before_next_poll(started);
    }
}

/// Polls `condition` until it holds. Panics with `what` after `limit`.
pub fn until_true(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    until(limit, what, || condition().then_some(()));
}

/// Work on a separate thread, which a hung mount can block forever without blocking the test.
pub struct Task<T> {
    what: String,
    result: mpsc::Receiver<std::thread::Result<T>>,
    started: Instant,
}

/// Starts `work`; `what` names it in failures.
pub fn start<T: Send + 'static>(
    what: impl Into<String>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Task<T> {
    let (send, result) = mpsc::sync_channel(1);
    let what = what.into();
    std::thread::Builder::new()
        .name(what.clone())
        .spawn(move || {
            let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
            // The send fails if the test has stopped waiting for the result.
            let _ = send.send(done);
        })
        .expect("cannot start a thread");
    Task { what, result, started: Instant::now() }
}

impl<T> Task<T> {
    /// The result, if the work ends within `limit` from now; panics otherwise, and with the work's
    /// own panic if it had one.
    pub fn within(self, limit: Duration) -> T {
        self.timed_within(limit).0
    }

    /// As [`Task::within`], with the time from start to end.
    pub fn timed_within(self, limit: Duration) -> (T, Duration) {
        match self.result.recv_timeout(limit) {
            Ok(Ok(value)) => (value, self.started.elapsed()),
            Ok(Err(panic)) => std::panic::resume_unwind(panic),
            Err(_) => panic!("{}: did not finish within {limit:?}", self.what),
        }
    }

    /// The result, if the work ends within `limit` from now; panics with the work's own panic if it
    /// had one.
    pub fn ends_within(&self, limit: Duration) -> Option<T> {
        match self.result.recv_timeout(limit) {
            Ok(Ok(value)) => Some(value),
            Ok(Err(panic)) => std::panic::resume_unwind(panic),
            Err(_) => None,
        }
    }

    /// Waits until `time` after the start, even if the work finishes earlier.
    pub fn run_for(&self, time: Duration) {
        pause(time.saturating_sub(self.started.elapsed()));
    }

    /// Asserts that the work is still blocked `time` after its start.
    pub fn must_wait(&self, time: Duration)
    where
        T: std::fmt::Debug,
    {
        let left = time.checked_sub(self.started.elapsed());
        if let Some(early) = left.and_then(|left| self.ends_within(left)) {
            let after = self.started.elapsed();
            panic!("{}: did not wait, {early:?} after {after:.1?}", self.what);
        }
    }
}

/// Runs `work` on a separate thread and panics if it takes longer than `limit`.
pub fn within<T: Send + 'static>(
    limit: Duration,
    what: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    start(what, work).within(limit)
}
