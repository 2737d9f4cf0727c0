//! Delegations on request.

use crate::callback::{
    CallbackManager, Config, Effect, Event, Hold, IntentKey, Item, Key, MutationId, Push,
};
use crate::name::Name;
use crate::seq::Sequencer;
use crate::{BootTime, Ino, SessionId};

const WRITER: SessionId = SessionId(1);
const READER: SessionId = SessionId(2);
const DIR: Ino = Ino(10);
const FILE: Ino = Ino(11);
const WANTED: [Key; 2] = [Key::Dir(DIR), Key::Attr(FILE)];

struct Fixture {
    hub: CallbackManager,
    seq: Sequencer,
    mutations: u64,
}

impl Fixture {
    /// Both sessions cache the directory and the file.
    fn shared() -> Fixture {
        let hub = CallbackManager::new(Config::default());
        let mut rig = Fixture { hub, seq: Sequencer::new(1), mutations: 0 };
        for session in [WRITER, READER] {
            rig.step(Event::Activate { session });
            for key in [Key::Dir(DIR), Key::Attr(DIR), Key::Attr(FILE)] {
                assert!(rig.read(session, key));
            }
        }
        rig
    }

    fn step(&mut self, event: Event) -> Vec<Effect> {
        self.hub.step(BootTime::default(), event, &mut self.seq)
    }

    fn read(&mut self, session: SessionId, key: Key) -> bool {
        self.hub.promise(BootTime::default(), session, key, None)
    }

    fn begin(&mut self, origin: SessionId, intents: Vec<(IntentKey, Hold)>) -> MutationId {
        self.mutations += 1;
        let m = MutationId(self.mutations);
        assert_eq!(self.step(Event::Begin { m, origin, intents }), [Effect::Granted { m }]);
        m
    }

    /// Returns the number and the items of the only push.
    fn pushed(&mut self, event: Event) -> (u64, Vec<Item>) {
        match &self.step(event)[..] {
            [Effect::Send { push: Push::Inval { number, items, .. }, .. }] => {
                (*number, items.clone())
            }
            other => panic!("{other:?}"),
        }
    }

    fn evict(&mut self, origin: SessionId) -> (u64, Vec<Item>) {
        let m = self.begin(origin, Vec::new());
        self.pushed(Event::Evict { m, wanted: WANTED.to_vec() })
    }

    fn ack(&mut self, session: SessionId, number: u64, open: &[Ino]) {
        self.step(Event::Ack { session, number, open: open.to_vec(), keep: Vec::new() });
    }

    fn delegate(&mut self, session: SessionId) -> [bool; 2] {
        WANTED.map(|key| self.hub.delegate_wanted(BootTime::default(), session, key))
    }

    fn delegated() -> Fixture {
        let mut rig = Fixture::shared();
        let (number, _) = rig.evict(WRITER);
        rig.ack(READER, number, &[]);
        assert_eq!(rig.delegate(WRITER), [true, true]);
        rig
    }
}

#[test]
fn inodes_are_delegated_only_after_the_reader_has_acknowledged() {
    let mut rig = Fixture::shared();
    let (number, items) = rig.evict(WRITER);
    let all = [Item::DirAll { dir: DIR }, Item::Attr { ino: DIR }, Item::Attr { ino: FILE }];
    assert_eq!(items, all);
    assert_eq!(rig.delegate(WRITER), [false, false]);
    rig.ack(READER, number, &[]);
    assert_eq!(rig.delegate(WRITER), [true, true]);
    assert!(!rig.read(READER, Key::Attr(FILE)) && !rig.read(READER, Key::Dir(DIR)));
}

#[test]
fn reader_that_returns_prevents_the_delegation_but_an_open_hold_does_not() {
    let mut rig = Fixture::shared();
    let (number, _) = rig.evict(WRITER);
    assert!(rig.read(READER, Key::Attr(DIR)));
    rig.ack(READER, number, &[FILE]);
    assert_eq!(rig.delegate(WRITER), [false, true]);
}

#[test]
fn regression_reader_is_not_evicted_before_the_names_of_its_predecessor_expire() {
    let (mut rig, until) = (Fixture::shared(), BootTime(crate::limits::SESSION_TERM));
    rig.hub.postpone_evictions(READER, until);
    assert!(!rig.hub.may_delegate(BootTime::default(), WRITER, Key::Dir(DIR)));
    assert!(rig.hub.may_delegate(BootTime::default(), READER, Key::Dir(DIR)));
    assert!(rig.hub.may_delegate(until, WRITER, Key::Dir(DIR)));
}

#[test]
fn sessions_that_evict_each_other_get_nothing() {
    let mut rig = Fixture::shared();
    let (to_reader, _) = rig.evict(WRITER);
    let (to_writer, _) = rig.evict(READER);
    rig.ack(READER, to_reader, &[]);
    assert_eq!(rig.delegate(WRITER), [false, false], "its own promises are being broken");
    rig.ack(WRITER, to_writer, &[]);
    assert_eq!(rig.delegate(READER), [false, false]);
}

#[test]
fn only_a_change_by_another_session_prevents_the_delegation() {
    let mut rig = Fixture::shared();
    let (number, _) = rig.evict(WRITER);
    rig.ack(READER, number, &[]);
    rig.begin(WRITER, vec![(IntentKey::Attr(DIR), Hold::Shared)]);
    rig.begin(READER, vec![(IntentKey::Attr(FILE), Hold::Exclusive)]);
    assert_eq!(rig.delegate(WRITER), [true, false]);
}

#[test]
fn file_stays_delegated_until_it_is_recalled_or_released() {
    let mut rig = Fixture::delegated();
    let m = rig.begin(SessionId(0), vec![(IntentKey::Attr(FILE), Hold::Exclusive)]);
    let push = |m, item| Event::Push { m, items: vec![item], origin_open: Vec::new() };
    let (number, _) = rig.pushed(push(m, Item::Attr { ino: FILE }));
    rig.ack(WRITER, number, &[]);
    assert_eq!(rig.hub.delegate_of(FILE), Some(WRITER), "changes may still be in flight");
    let m = rig.begin(SessionId(0), Vec::new());
    let (number, _) = rig.pushed(push(m, Item::Undelegate { dir: FILE }));
    rig.ack(WRITER, number, &[]);
    assert_eq!(rig.hub.delegations(), [(DIR, WRITER)]);
    let forget = Event::Forget { session: WRITER, keys: vec![Key::Attr(FILE)] };
    for event in [forget, Event::Void { session: WRITER }] {
        let mut rig = Fixture::delegated();
        rig.step(event);
        assert_eq!(rig.hub.delegate_of(FILE), None);
    }
}

#[test]
fn evicted_reader_is_readmitted_only_after_the_recall() {
    let mut rig = Fixture::delegated();
    rig.hub.readmit(DIR);
    assert!(rig.hub.has_evicted(DIR) && !rig.hub.promised(READER, Key::Dir(DIR)));
    rig.step(Event::Void { session: WRITER });
    rig.hub.readmit(DIR);
    assert!(!rig.hub.has_evicted(DIR) && rig.hub.promised(READER, Key::Dir(DIR)));
}

#[test]
fn evicted_reader_is_told_of_a_removal_that_does_not_wait_for_it() {
    let (mut rig, name) = (Fixture::delegated(), Name::new(b"f").unwrap());
    let keys = [IntentKey::Name(DIR, name.clone()), IntentKey::Attr(FILE)];
    let m = rig.begin(WRITER, keys.map(|key| (key, Hold::Exclusive)).into());
    let items = vec![Item::DirNames { dir: DIR, names: vec![name] }, Item::Nlink0 { ino: FILE }];
    let effects = rig.step(Event::Push { m, items: items.clone(), origin_open: Vec::new() });
    let [
        Effect::Send { session: READER, push: Push::Inval { items: sent, .. } },
        Effect::Ready { .. },
    ] = &effects[..]
    else {
        panic!("{effects:?}");
    };
    assert_eq!(*sent, items);
}
