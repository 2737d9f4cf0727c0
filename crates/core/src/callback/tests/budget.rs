//! The budget for the promises of all sessions.

use crate::callback::{CallbackManager, Config, Effect, Event, Key, Push};
use crate::limits::{INVAL_DEADLINE, MEMORY_PER_PROMISE, PROMISES_PER_SESSION};
use crate::seq::Sequencer;
use crate::{BootTime, Ino, SessionId};
use std::collections::VecDeque;

const BUDGET: u64 = 2048;

struct Fixture {
    manager: CallbackManager,
    seq: Sequencer,
    now: BootTime,
}

impl Fixture {
    /// A server with the sessions 0 to 9.
    fn new(budget: u64) -> Fixture {
        let manager = CallbackManager::new(Config::for_memory(budget * MEMORY_PER_PROMISE));
        let mut server = Fixture { manager, seq: Sequencer::new(1), now: BootTime::default() };
        (0..10).for_each(|id| drop(server.step(Event::Activate { session: SessionId(id) })));
        server
    }

    fn step(&mut self, event: Event) -> Vec<Effect> {
        self.manager.step(self.now, event, &mut self.seq)
    }

    fn read(&mut self, session: u64, ino: u64) -> bool {
        self.manager.promise(self.now, SessionId(session), Key::Attr(Ino(ino)), None)
    }
}

#[test]
fn one_session_may_use_the_whole_budget() {
    let budget = PROMISES_PER_SESSION as u64 + 1;
    let mut server = Fixture::new(budget);
    assert!((0..budget).all(|ino| server.read(0, ino)));
    assert!(!server.read(1, 0));
}

#[test]
fn ten_times_the_budget_trims_the_largest_sessions_and_refuses_no_promise() {
    let mut server = Fixture::new(BUDGET);
    assert!((0..100).all(|ino| server.read(9, ino)));
    let mut cached = [VecDeque::new(), VecDeque::new()];
    for ino in 0..10 * BUDGET {
        assert!(server.read(ino % 2, ino), "{ino}");
        cached[ino as usize % 2].push_back(Key::Attr(Ino(ino)));
        for effect in server.step(Event::Tick) {
            let Effect::Send { session, push: Push::Trim { number, count } } = effect else {
                panic!("{effect:?}");
            };
            let keys = cached[session.0 as usize].drain(..count).collect();
            server.step(Event::Forget { session, keys });
            server.step(Event::Ack { session, number, open: Vec::new(), keep: Vec::new() });
        }
    }
    assert_eq!(server.manager.promises(SessionId(9)), 100);
}

#[test]
fn regression_replies_after_an_enforced_trim_are_newer_than_it() {
    let mut server = Fixture::new(BUDGET);
    assert!(!(0..=BUDGET).all(|ino| server.read(0, ino)));
    server.step(Event::Tick);
    server.now = server.now + INVAL_DEADLINE;
    let effects = server.step(Event::Tick);
    let [Effect::Send { push: Push::Inval { seq, .. }, .. }] = effects[..] else {
        panic!("{effects:?}");
    };
    assert!(server.seq.last() > seq);
}

#[test]
fn lapsed_sessions_share_the_budget_for_their_weak_holds() {
    let mut server = Fixture::new(BUDGET);
    for id in 0..10 {
        assert!((0..BUDGET).all(|ino| server.read(id, id * BUDGET + ino)));
        server.step(Event::Void { session: SessionId(id) });
    }
    assert_eq!(server.manager.totals().weak_holds as u64, BUDGET);
    server.step(Event::Orphaned { ino: Ino(9 * BUDGET) });
    assert_eq!(server.manager.weakly_held_orphans(), [Ino(9 * BUDGET)]);
}
