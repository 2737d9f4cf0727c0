//! The operation IDs of a session (PROTOCOL 2.7).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Assigns operation IDs and tracks which replies are outstanding.
#[derive(Debug)]
pub(crate) struct Ops {
    state: Mutex<State>,
    slots: Arc<Semaphore>,
    holds: Mutex<Vec<Weak<u64>>>,
}

/// Keeps renewals from finishing the directories of operations from some ID on.
#[derive(Debug)]
pub(crate) struct Hold {
    _first: Arc<u64>,
}

#[derive(Debug)]
struct State {
    /// Which session the numbers belong to.
    sid: u64,
    next: u64,
    running: BTreeSet<u64>,
}

/// A running operation. Its reply counts as received when this is dropped.
#[derive(Debug)]
pub(crate) struct Op<'a> {
    ops: &'a Ops,
    /// Session of the number.
    pub(crate) sid: u64,
    /// The number.
    pub(crate) id: u64,
    _slot: OwnedSemaphorePermit,
}

impl Ops {
    /// Numbers of session `sid` from `next` on; at most `slots` operations run at a time.
    pub(crate) fn new(sid: u64, next: u64, slots: usize) -> Ops {
        let state = State { sid, next: next.max(1), running: BTreeSet::new() };
        let (slots, holds) = (Arc::new(Semaphore::new(slots)), Mutex::default());
        Ops { state: Mutex::new(state), slots, holds }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic under this lock is a bug already reported")
    }

    /// Starts over for a new session. Running operations keep their old numbers.
    pub(crate) fn reset(&self, sid: u64, next: u64) {
        *self.state() = State { sid, next: next.max(1), running: BTreeSet::new() };
    }

    /// Continues with numbers from `first` on. The server keeps the replies to all earlier ones
    /// until [`end_predecessor`](Ops::end_predecessor).
    pub(crate) fn follow_predecessor(&self, first: u64) {
        let mut state = self.state();
        state.next = first;
        state.running.insert(0);
    }

    pub(crate) fn end_predecessor(&self) {
        self.state().running.remove(&0);
    }

    /// A new operation; waits while too many run.
    pub(crate) async fn begin(&self) -> Op<'_> {
        let slot = Arc::clone(&self.slots).acquire_owned().await;
        let slot = slot.expect("the slots are never closed");
        let mut state = self.state();
        let (sid, id) = (state.sid, state.next);
        state.next += 1;
        state.running.insert(id);
        Op { ops: self, sid, id, _slot: slot }
    }

    /// Holds back the operations that begin from now on.
    pub(crate) fn hold_next(&self) -> Hold {
        self.hold_from(self.state().next)
    }

    /// Holds back the operations from `first` on.
    pub(crate) fn hold_from(&self, first: u64) -> Hold {
        let first = Arc::new(first);
        self.live_holds().push(Arc::downgrade(&first));
        Hold { _first: first }
    }

    /// The first ID that is held back or unused. Other running operations do not count, because a
    /// lock request can wait for ever.
    pub(crate) fn first_held(&self) -> u64 {
        let state = self.state();
        self.live_holds().iter().filter_map(Weak::upgrade).fold(state.next, |min, it| min.min(*it))
    }

    fn live_holds(&self) -> MutexGuard<'_, Vec<Weak<u64>>> {
        let mut holds = self.holds.lock().expect("no panic under this lock");
        holds.retain(|hold| hold.strong_count() > 0);
        holds
    }

    /// The ID below which all replies were received.
    pub(crate) fn done_below(&self) -> u64 {
        let state = self.state();
        state.running.first().copied().unwrap_or(state.next)
    }
}

impl Drop for Op<'_> {
    fn drop(&mut self) {
        let mut state = self.ops.state();
        if state.sid == self.sid {
            state.running.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run<F: Future>(f: F) -> F::Output {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(f)
    }

    #[test]
    fn done_below_stops_at_the_oldest_running_operation() {
        run(async {
            let ops = Ops::new(1, 0, 4);
            let (a, b) = (ops.begin().await, ops.begin().await);
            assert_eq!((a.id, b.id, ops.done_below()), (1, 2, 1));
            drop(b);
            assert_eq!(ops.done_below(), 1);
            drop(a);
            assert_eq!(ops.done_below(), 3);
        });
    }

    #[test]
    fn only_a_hold_keeps_later_operations_back() {
        run(async {
            let ops = Ops::new(1, 0, 4);
            let _waiting_lock = ops.begin().await;
            let hold = ops.hold_next();
            assert_eq!((ops.begin().await.id, ops.first_held()), (2, 2));
            drop(hold);
            assert_eq!(ops.first_held(), 3);
        });
    }

    #[test]
    fn an_operation_of_an_old_session_does_not_touch_the_new_one() {
        run(async {
            let ops = Ops::new(1, 0, 4);
            let old = ops.begin().await;
            ops.reset(2, 0);
            let new = ops.begin().await;
            assert_eq!((old.id, new.id), (1, 1));
            drop(old);
            assert_eq!(ops.done_below(), 1);
        });
    }
}
