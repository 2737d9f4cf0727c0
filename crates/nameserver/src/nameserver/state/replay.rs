//! Exactly-once execution: tracks which operations of a session are running or may have run
//! (PROTOCOL 2.7). Replies to changes are stored in the metadata store; all others are cached here.
//!
//! A delayed request can arrive long after its retransmission was answered, so any operation older
//! than the oldest one that the client still awaits is rejected.

use crate::nameserver::op::Outcome;
use dfs_core::limits::REPLAY_SLOTS;
use dfs_core::planted::{Fault, planted};
use dfs_core::{Code, FsError, OpId, Result, SessionId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;
use tokio::sync::oneshot;

type Answer = Result<Outcome>;

/// Maximum number of cached replies per session.
const KEPT: usize = 4 * REPLAY_SLOTS;

/// What to do with an operation that arrives.
#[derive(Debug)]
pub enum Arrival {
    /// Run it. If `may_be_repeat`, check for a stored reply first.
    Run {
        /// Whether the number may have been used before.
        may_be_repeat: bool,
    },
    /// It is already running; the receiver gets its reply.
    Attach(oneshot::Receiver<Answer>),
    /// It already completed without changing anything.
    Answered(Box<Answer>),
}

/// Running operations of all sessions.
#[derive(Default)]
pub struct Replay {
    sessions: HashMap<SessionId, Slots>,
}

#[derive(Default)]
struct Slots {
    running: HashMap<OpId, Vec<oneshot::Sender<Answer>>>,
    /// Replies of operations that changed nothing, which the store does not have.
    kept: BTreeMap<OpId, Answer>,
    /// The client has received the replies of all operations below this one.
    done_below: OpId,
    /// `None` if the session was opened before this server started. It may then repeat any ID.
    seen: Option<SeenOps>,
}

/// The operations of a session that have arrived. They arrive out of order, because some are held
/// until an earlier one has been answered.
#[derive(Default)]
struct SeenOps {
    /// Any operation below this one may have arrived.
    first: OpId,
    /// The others that have arrived, at most [`KEPT`].
    ops: BTreeSet<OpId>,
}

impl SeenOps {
    /// Records an arrival, and returns whether it is certainly the first of this operation.
    fn insert(&mut self, op: OpId, done_below: OpId) -> bool {
        let is_new = op >= self.first && self.ops.insert(op);
        while let Some(&oldest) = self.ops.first()
            && (oldest < done_below || self.ops.len() > KEPT)
        {
            self.ops.pop_first();
            self.first = OpId(oldest.0 + 1);
        }
        is_new
    }
}

impl Replay {
    /// Rejects a delayed operation that its client no longer awaits. The client has received all
    /// replies below `done_below`.
    pub fn admit(&mut self, sid: SessionId, op: OpId, done_below: OpId) -> Result<()> {
        let slots = self.sessions.entry(sid).or_default();
        if done_below > slots.done_below {
            slots.done_below = done_below;
            slots.kept = slots.kept.split_off(&done_below);
        }
        let waits = op >= slots.done_below || slots.running.contains_key(&op);
        if waits || planted(Fault::LateOperationDone) {
            return Ok(());
        }
        Err(FsError::new(Code::Io, format!("operation {op} of session {sid} arrives too late")))
    }

    /// Registers an admitted operation. Fails with `Retry` if the session has too many running.
    pub fn arrive(&mut self, sid: SessionId, op: OpId) -> Result<Arrival> {
        let slots = self.sessions.entry(sid).or_default();
        if let Some(waiters) = slots.running.get_mut(&op) {
            let (tx, rx) = oneshot::channel();
            waiters.push(tx);
            return Ok(Arrival::Attach(rx));
        }
        if let Some(answer) = slots.kept.get(&op) {
            return Ok(Arrival::Answered(Box::new(answer.clone())));
        }
        if slots.running.len() >= REPLAY_SLOTS {
            let text = format!("session {sid} has {REPLAY_SLOTS} operations running");
            return Err(FsError::new(Code::Retry(Duration::from_millis(20)), text));
        }
        slots.running.insert(op, Vec::new());
        let may_be_repeat =
            !slots.seen.as_mut().is_some_and(|seen| seen.insert(op, slots.done_below));
        Ok(Arrival::Run { may_be_repeat })
    }

    /// Registers a new session, which has sent no operations yet.
    pub fn opened(&mut self, sid: SessionId) {
        self.sessions.entry(sid).or_default().seen = Some(SeenOps::default());
    }

    /// Completes an operation and wakes all its waiters. `stored`: the store has the reply.
    pub fn finish(&mut self, sid: SessionId, op: OpId, answer: &Answer, stored: bool) {
        let Some(slots) = self.sessions.get_mut(&sid) else { return };
        // `Fenced` is not cached: the caller retries with a new grant and the same operation ID.
        let comes_again = |e: &FsError| e.code.is_repeated() || e.code == Code::Fenced;
        if !stored && !answer.as_ref().is_err_and(comes_again) {
            slots.kept.insert(op, answer.clone());
        }
        if slots.kept.len() > KEPT
            && let Some((oldest, _)) = slots.kept.pop_first()
        {
            slots.done_below = slots.done_below.max(OpId(oldest.0 + 1));
        }
        for waiter in slots.running.remove(&op).into_iter().flatten() {
            // The waiter may have been cancelled.
            let _ = waiter.send(answer.clone());
        }
    }

    /// Forgets a closed session. Its running operations still complete.
    pub fn forget(&mut self, sid: SessionId) {
        self.sessions.remove(&sid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SID: SessionId = SessionId(1);

    fn opened() -> Replay {
        let mut replay = Replay::default();
        replay.opened(SID);
        replay
    }

    fn refusal(code: Code) -> Answer {
        Err(FsError::from(code))
    }

    #[test]
    fn replay_second_arrival_gets_the_first_answer() {
        let (mut replay, op) = (opened(), OpId(7));
        assert!(matches!(replay.arrive(SID, op).unwrap(), Arrival::Run { may_be_repeat: false }));
        let Arrival::Attach(mut rx) = replay.arrive(SID, op).unwrap() else {
            panic!("the operation runs")
        };
        let outcome = Outcome { created: true, ..Outcome::default() };
        replay.finish(SID, op, &Ok(outcome.clone()), true);
        assert_eq!(rx.try_recv().unwrap().unwrap(), outcome);
        assert!(matches!(replay.arrive(SID, op).unwrap(), Arrival::Run { may_be_repeat: true }));
        assert!(matches!(
            replay.arrive(SID, OpId(8)).unwrap(),
            Arrival::Run { may_be_repeat: false }
        ));
    }

    /// The original of a retransmitted operation arrives after the retransmission completed.
    #[test]
    fn regression_delayed_duplicate_is_not_executed_again() {
        let mut replay = opened();
        for (op, code) in [(OpId(1), Code::NotFound), (OpId(2), Code::Retry(Duration::ZERO))] {
            replay.admit(SID, op, OpId(1)).unwrap();
            replay.arrive(SID, op).unwrap();
            replay.finish(SID, op, &refusal(code), false);
        }
        let Arrival::Answered(answer) = replay.arrive(SID, OpId(1)).unwrap() else {
            panic!("the cached error is replayed")
        };
        assert_eq!(answer.unwrap_err().code, Code::NotFound);
        assert!(matches!(replay.arrive(SID, OpId(2)).unwrap(), Arrival::Run { .. }), "a retry");
        replay.admit(SID, OpId(4), OpId(4)).unwrap();
        replay.admit(SID, OpId(2), OpId(1)).unwrap();
        assert_eq!(replay.admit(SID, OpId(1), OpId(1)).unwrap_err().code, Code::Io);
        assert_eq!(replay.admit(SID, OpId(3), OpId(1)).unwrap_err().code, Code::Io);
        replay.admit(SessionId(2), OpId(1), OpId(1)).unwrap();
    }

    #[test]
    fn replay_first_arrival_out_of_order_needs_no_stored_reply() {
        let mut replay = opened();
        let mut may_be_repeat = |op, done_below| {
            replay.admit(SID, OpId(op), OpId(done_below)).unwrap();
            let arrival = replay.arrive(SID, OpId(op)).unwrap();
            replay.finish(SID, OpId(op), &Ok(Outcome::default()), true);
            matches!(arrival, Arrival::Run { may_be_repeat: true })
        };
        let repeats = [5, 3, 4, 3, 5].map(|op| may_be_repeat(op, 1));
        assert_eq!(repeats, [false, false, false, true, true]);
        assert_eq!([7, 6, 5].map(|op| may_be_repeat(op, 5)), [false, false, true]);
        let many = 10..10 + 2 * KEPT as u64;
        assert!(many.clone().all(|op| !may_be_repeat(op, 5)));
        assert!(many.clone().all(|op| may_be_repeat(op, 5)), "also beyond the limit");
        assert_eq!(replay.sessions[&SID].seen.as_ref().unwrap().ops.len(), KEPT);
    }

    #[test]
    fn replay_session_from_before_a_restart_may_repeat_any_id() {
        let mut replay = Replay::default();
        for op in [OpId(5), OpId(6)] {
            let arrival = replay.arrive(SID, op).unwrap();
            assert!(matches!(arrival, Arrival::Run { may_be_repeat: true }));
        }
    }

    #[test]
    fn replay_is_bounded() {
        let mut replay = Replay::default();
        for op in 0..REPLAY_SLOTS as u64 {
            assert!(replay.arrive(SID, OpId(op)).is_ok());
        }
        let refused = replay.arrive(SID, OpId(u64::MAX)).unwrap_err();
        assert!(matches!(refused.code, Code::Retry(_)));
        assert!(replay.arrive(SessionId(2), OpId(1)).is_ok());

        let mut replay = opened();
        for op in 1..=10 * KEPT as u64 {
            replay.finish(SID, OpId(op), &refusal(Code::NotFound), false);
        }
        let evicted = 9 * KEPT as u64;
        assert!(replay.admit(SID, OpId(evicted), OpId(1)).is_err(), "its reply was evicted");
        assert!(replay.admit(SID, OpId(evicted + 1), OpId(1)).is_ok());
    }
}
