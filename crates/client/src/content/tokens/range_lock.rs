//! A fair lock on byte ranges of one file, for the threads of this client.

use dfs_core::grant::Mode;
use dfs_core::range::Range;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// A request has the lock when no earlier one conflicts with it.
#[derive(Default)]
pub(super) struct RangeLock {
    /// Holders and waiters, in order of arrival.
    queue: Mutex<BTreeMap<u64, (Mode, Range)>>,
    changed: Notify,
}

/// A locked range.
pub(super) struct RangeGuard {
    lock: Arc<RangeLock>,
    ticket: u64,
}

impl RangeLock {
    /// Locks a range. Dropping the future leaves the queue.
    pub(super) async fn lock(self: &Arc<Self>, mode: Mode, range: Range) -> RangeGuard {
        let guard = {
            let mut queue = self.queue.lock();
            let ticket = queue.last_key_value().map_or(0, |(last, _)| last + 1);
            queue.insert(ticket, (mode, range));
            RangeGuard { lock: Arc::clone(self), ticket }
        };
        let conflicts = |(other_mode, other): &(Mode, Range)| {
            mode.max(*other_mode) == Mode::Write && other.overlaps(range)
        };
        loop {
            let changed = self.changed.notified();
            if !self.queue.lock().range(..guard.ticket).any(|(_, earlier)| conflicts(earlier)) {
                return guard;
            }
            changed.await;
        }
    }

    /// Locks the whole file exclusively.
    pub(super) async fn lock_all(self: &Arc<Self>) -> RangeGuard {
        self.lock(Mode::Write, Range::ALL).await
    }
}

impl RangeGuard {
    /// Keeps only a part of what is locked.
    pub(super) fn narrow(&self, mode: Mode, range: Range) {
        self.lock.queue.lock().insert(self.ticket, (mode, range));
        self.lock.changed.notify_waiters();
    }
}

impl Drop for RangeGuard {
    fn drop(&mut self) {
        self.lock.queue.lock().remove(&self.ticket);
        self.lock.changed.notify_waiters();
    }
}

#[test]
fn only_conflicting_requests_wait_and_none_overtakes_them() {
    use std::task::{Context, Poll, Waker};
    let (lock, cx) = (Arc::new(RangeLock::default()), &mut Context::from_waker(Waker::noop()));
    let request = |mode, start, end| Box::pin(lock.lock(mode, Range::new(start, end)));
    let Poll::Ready(reader) = request(Mode::Read, 0, 10).as_mut().poll(cx) else { panic!() };
    assert!(request(Mode::Read, 5, 15).as_mut().poll(cx).is_ready());
    assert!(request(Mode::Write, 10, 20).as_mut().poll(cx).is_ready());
    let (mut writer, mut later) = (request(Mode::Write, 9, 20), request(Mode::Read, 15, 16));
    assert!(writer.as_mut().poll(cx).is_pending() && later.as_mut().poll(cx).is_pending());
    drop(reader);
    let Poll::Ready(writer) = writer.as_mut().poll(cx) else { panic!() };
    assert!(later.as_mut().poll(cx).is_pending());
    writer.narrow(Mode::Write, Range::new(9, 15));
    assert!(later.as_mut().poll(cx).is_ready());
}
