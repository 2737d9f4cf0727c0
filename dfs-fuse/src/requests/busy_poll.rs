//! Busy polling for the next request (`docs/internals/design/threads-and-calls.md`).
//!
//! A program that reads many small files sends its next request about 20 us after a reply. Waking a
//! sleeping thread on another CPU takes longer than serving the request. So the thread that replied
//! polls briefly before it sleeps, but only while a single program sends requests rapidly, and not
//! after requests that leave work for the server.

use crate::requests::waitlist;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::Mutex;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

deprecated_names!(busy_poll);

/// Maximum duration of one poll.
const POLL_MAX: Duration = Duration::from_micros(50);
/// A request within this time after a reply counts as quick. This includes the wake-up latency.
const SOON: Duration = Duration::from_micros(100);
/// Number of consecutive quick requests after which polling starts.
const QUICK_MIN: u32 = 8;
/// Spins between two poll(2) calls, each of which takes the lock of the kernel's queue.
const PAUSES: u32 = 8;

/// Tracks the request rate. Times are relative to an arbitrary fixed instant.
#[derive(Debug, Default)]
struct RequestRate {
    /// The thread that sent the last request.
    caller: u32,
    /// When it was answered.
    replied: Duration,
    /// Quick requests in a row.
    quick: u32,
    /// Whether a thread is polling.
    polling: bool,
}

impl RequestRate {
    /// Records a request from thread `caller`, which is 0 if the kernel names none.
    fn request_read(&mut self, now: Duration, caller: u32, kind: Kind) {
        let same = caller == 0 || caller == self.caller;
        let soon = same && now.saturating_sub(self.replied) <= SOON;
        self.quick = match kind {
            Kind::Changes => 0,
            _ if !soon => 0,
            Kind::Asks => self.quick,
            Kind::Reads => self.quick.saturating_add(1),
        };
        if caller != 0 {
            self.caller = caller;
        }
    }

    /// Records a reply. Returns whether this thread should poll; only one polls at a time.
    fn replied(&mut self, now: Duration, kind: Kind) -> bool {
        self.replied = now;
        let busy_wait = kind == Kind::Reads && self.quick >= QUICK_MIN && !self.polling;
        self.polling |= busy_wait;
        busy_wait
    }

    /// Records the end of a poll. `seen`: it found a request.
    fn polled(&mut self, seen: bool) {
        self.polling = false;
        if !seen {
            self.quick = 0;
        }
    }
}

/// Polls the kernel's request queue.
#[derive(Debug)]
pub struct BusyPoll {
    /// `/dev/fuse`, or a substitute in tests.
    device: OnceLock<OwnedFd>,
    since: Instant,
    pace: Mutex<RequestRate>,
}

impl BusyPoll {
    /// Polling is inactive until [`attach`](BusyPoll::attach).
    pub fn new() -> BusyPoll {
        BusyPoll { device: OnceLock::new(), since: Instant::now(), pace: Mutex::default() }
    }

    /// `device` is a duplicate of the descriptor of the session; only the first one counts.
    pub fn attach(&self, device: OwnedFd) {
        let _ = self.device.set(device);
    }

    /// Records that this thread has read operation `op` from thread `tid` (0: none).
    pub fn request_read(&self, tid: u32, op: &str) -> RequestGuard<'_> {
        let kind = Kind::of(op);
        self.pace.lock().request_read(self.since.elapsed(), tid, kind);
        RequestGuard { busy_poll: self, kind, answers: true }
    }

    fn replied(&self, kind: Kind) {
        let busy_wait = self.pace.lock().replied(self.since.elapsed(), kind);
        if busy_wait {
            let seen = self.busy_wait();
            self.pace.lock().polled(seen);
        }
    }

    /// Polls for up to `POLL_MAX`. Returns whether a request arrived.
    fn busy_wait(&self) -> bool {
        let Some(device) = self.device.get() else { return false };
        let mut queue = [PollFd::new(device.as_fd(), PollFlags::POLLIN)];
        let begun = Instant::now();
        while begun.elapsed() < POLL_MAX {
            // On an error, the next read reports it.
            if poll(&mut queue, PollTimeout::ZERO) != Ok(0) {
                return true;
            }
            (0..PAUSES).for_each(|_| std::hint::spin_loop());
        }
        false
    }
}

impl Default for BusyPoll {
    fn default() -> BusyPoll {
        BusyPoll::new()
    }
}

/// What an operation predicts about the next ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Part of reading a file or directory; the next request comes soon.
    Reads,
    /// A metadata query. Programs that send only these are served on their own CPU.
    Asks,
    /// A modification. The server works on it after the reply, so leave the CPU free.
    Changes,
}

impl Kind {
    fn of(op: &str) -> Kind {
        match op {
            "open" | "read" | "release" => Kind::Reads,
            "opendir" | "readdir" | "readdirplus" | "releasedir" => Kind::Reads,
            _ if waitlist::changes_nothing(op) => Kind::Asks,
            _ => Kind::Changes,
        }
    }
}

/// A request on the thread that read it. On drop, that thread may start polling.
#[derive(Debug)]
pub struct RequestGuard<'a> {
    busy_poll: &'a BusyPoll,
    kind: Kind,
    answers: bool,
}

impl RequestGuard<'_> {
    /// Hands the request off; this thread returns to the queue without polling.
    pub fn leave(mut self) {
        self.answers = false;
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        if self.answers {
            self.busy_poll.replied(self.kind);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    const GAP: Duration = Duration::from_micros(20);

    /// Simulates programs that send requests.
    struct Workload {
        pace: RequestRate,
        now: Duration,
    }

    impl Workload {
        /// The state after thread 7 has sent just enough reads to trigger one poll, which
        /// succeeded.
        fn fast_caller() -> Workload {
            let mut workload =
                Workload { pace: RequestRate::default(), now: Duration::from_secs(5) };
            assert!(!workload.serve_one(7, Kind::Reads), "first request");
            for nth in 1..QUICK_MIN {
                assert!(!workload.serve_one(7, Kind::Reads), "{nth}");
            }
            assert!(workload.serve_one(7, Kind::Reads));
            workload.pace.polled(true);
            workload
        }

        /// Serves one request. Returns whether the replying thread should poll.
        fn serve_one(&mut self, caller: u32, kind: Kind) -> bool {
            self.now += GAP;
            self.pace.request_read(self.now, caller, kind);
            self.pace.replied(self.now, kind)
        }
    }

    #[test]
    fn poll_follows_quick_requests_until_it_finds_nothing() {
        let mut workload = Workload::fast_caller();
        assert!(workload.serve_one(0, Kind::Reads), "a release has no caller");
        workload.pace.polled(true);
        assert!(workload.serve_one(7, Kind::Reads));
        workload.pace.polled(false);
        assert!(!workload.serve_one(7, Kind::Reads));
    }

    #[test]
    fn only_one_thread_polls_at_a_time() {
        let mut workload = Workload::fast_caller();
        assert!(workload.serve_one(7, Kind::Reads));
        assert!(!workload.serve_one(7, Kind::Reads), "another thread is polling");
        workload.pace.polled(true);
        assert!(workload.serve_one(7, Kind::Reads));
    }

    #[test]
    fn polling_stops_on_another_caller_a_change_or_a_pause() {
        let ends: [fn(&mut Workload) -> bool; 3] = [
            |workload| workload.serve_one(8, Kind::Reads),
            |workload| workload.serve_one(7, Kind::Changes),
            |workload| {
                workload.now += SOON;
                workload.serve_one(7, Kind::Reads)
            },
        ];
        for (nth, end) in ends.into_iter().enumerate() {
            let mut workload = Workload::fast_caller();
            assert!(!end(&mut workload), "{nth}");
            assert!(
                !workload.serve_one(workload.pace.caller, Kind::Reads),
                "{nth}: the count restarts"
            );
        }
    }

    #[test]
    fn metadata_query_neither_triggers_nor_resets_polling() {
        let mut workload = Workload::fast_caller();
        assert!(!workload.serve_one(7, Kind::Asks));
        assert!(workload.serve_one(7, Kind::Reads));
        let mut workload = Workload { pace: RequestRate::default(), now: Duration::ZERO };
        for _ in 0..2 * QUICK_MIN {
            assert!(!workload.serve_one(7, Kind::Asks));
        }
        assert!(!workload.serve_one(7, Kind::Reads), "queries do not count");
    }

    #[test]
    fn poll_sees_a_request_and_does_not_block() {
        let busy_poll = BusyPoll::new();
        assert!(!busy_poll.busy_wait(), "there is no queue yet");
        let (queue, mut kernel) = std::io::pipe().unwrap();
        busy_poll.attach(queue.into());
        assert!(!busy_poll.busy_wait());
        kernel.write_all(b"open").unwrap();
        assert!(busy_poll.busy_wait());
    }

    #[test]
    fn poll_ends_when_the_queue_is_closed() {
        let busy_poll = BusyPoll::new();
        let (queue, kernel) = std::io::pipe().unwrap();
        busy_poll.attach(queue.into());
        drop(kernel);
        assert!(busy_poll.busy_wait());
    }

    #[test]
    fn handed_off_request_records_no_reply() {
        let busy_poll = BusyPoll::new();
        busy_poll.request_read(7, "lookup").leave();
        assert_eq!(busy_poll.pace.lock().replied, Duration::ZERO);
        drop(busy_poll.request_read(7, "lookup"));
        assert_ne!(busy_poll.pace.lock().replied, Duration::ZERO);
    }

    #[test]
    fn operations_are_classified_by_name() {
        for (kind, ops) in [
            (Kind::Reads, ["open", "read", "release", "readdirplus"]),
            (Kind::Asks, ["lookup", "getattr", "access", "readlink"]),
            (Kind::Changes, ["create", "write", "flush", "unlink"]),
        ] {
            ops.iter().for_each(|op| assert_eq!(Kind::of(op), kind, "{op}"));
        }
    }
}
