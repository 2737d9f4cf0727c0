//! Lock rights: single cases, and two clients whose messages arrive in any order.

use crate::lock::ranges::HeldLocks;
use crate::lock::recent::WINDOW;
use crate::lock::{
    Denial, Effect, Event, Kind, LocalDecision, LockTable, Owner, Recalled, RecordLock, RightCache,
};
use crate::range::Range;
use crate::{BootTime, Ino, RequestId, SessionId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const FILE: Ino = Ino(5);
const A: SessionId = SessionId(0);
const B: SessionId = SessionId(1);
const START: BootTime = BootTime(Duration::ZERO);

fn write_lock(session: SessionId, owner: u64, start: u64) -> RecordLock {
    let (owner, range) = (Owner { session, owner }, Range::new(start, start + 1));
    RecordLock { owner, kind: Kind::Process, pid: 0, exclusive: true, one_client: false, range }
}

fn request(table: &mut LockTable, req: u64, ino: Ino, lock: RecordLock, wait: bool) -> Vec<Effect> {
    table.step(START, Event::Lock { req: RequestId(req), ino, lock, wait })
}

/// A table in which `A` has right 7, and had locked byte 0 at its grant.
fn with_right() -> LockTable {
    let mut table = LockTable::default();
    request(&mut table, 1, FILE, write_lock(A, 1, 0), false);
    assert!(table.grant_right(START, FILE, A, 7));
    table
}

#[test]
fn non_blocking_request_waits_for_the_real_locks() {
    let mut table = with_right();
    assert_eq!(request(&mut table, 2, FILE, write_lock(B, 1, 0), false), []);
    assert_eq!(request(&mut table, 3, FILE, write_lock(B, 2, 9), false), []);
    assert_eq!(Vec::from_iter(table.take_recalls().iter().map(|right| right.id)), [7]);
    assert_eq!(table.return_right(FILE, (B, 7), Some(&[])), [], "not the holder");
    assert_eq!(table.return_right(FILE, (A, 6), Some(&[])), [], "an earlier right");
    let denied = Effect::Denied { req: RequestId(3), denial: Denial::WouldBlock };
    let effects = table.return_right(FILE, (A, 7), Some(&[write_lock(A, 1, 9)]));
    assert_eq!(effects, [Effect::Granted { req: RequestId(2) }, denied]);
}

#[test]
fn deadlock_is_reported_only_for_the_real_locks() {
    let deadlock = Effect::Denied { req: RequestId(3), denial: Denial::Deadlock };
    let granted = Effect::Granted { req: RequestId(3) };
    for (real, expected) in [(&[write_lock(A, 1, 0)][..], deadlock), (&[], granted)] {
        let mut table = with_right();
        request(&mut table, 2, Ino(6), write_lock(B, 1, 0), false);
        assert_eq!(request(&mut table, 3, FILE, write_lock(B, 1, 0), true), []);
        assert_eq!(request(&mut table, 4, Ino(6), write_lock(A, 1, 0), true), []);
        assert_eq!(table.return_right(FILE, (A, 7), Some(real)), [expected]);
    }
}

#[test]
fn right_of_a_lapsed_session_is_revoked_after_the_journal() {
    let (mut table, elsewhere) = (with_right(), write_lock(B, 1, 9));
    assert!(table.test(FILE, &elsewhere).is_some());
    request(&mut table, 2, FILE, elsewhere, false);
    let journal = Effect::JournalLost { session: A, ino: FILE };
    assert_eq!(table.step(START, Event::Lapsed { session: A }), [journal]);
    assert_eq!(table.test(FILE, &elsewhere), None);
    let effects = table.step(START, Event::LostDurable { session: A, ino: FILE });
    assert_eq!(effects, [Effect::Granted { req: RequestId(2) }]);
    assert_eq!(table.right(FILE), None);
}

#[test]
fn sessions_that_lock_in_turn_get_no_right() {
    let mut table = LockTable::default();
    request(&mut table, 1, FILE, write_lock(B, 1, 0), false);
    table.step(START, Event::ReleaseOwner { ino: FILE, owner: Owner { session: B, owner: 1 } });
    request(&mut table, 2, FILE, write_lock(A, 1, 0), false);
    assert!(!table.grant_right(START, FILE, A, 7));
    assert!(table.grant_right(START + WINDOW, FILE, A, 8));
    assert!(!table.grant_right(START + WINDOW, FILE, A, 9), "the client may be using the first");
    table.step(START, Event::Gone { session: A });
    assert_eq!((table.right(FILE), table.locks().count()), (None, 0));
}

#[derive(Clone, Debug)]
enum Message {
    Lock(RecordLock, bool),
    /// The granted lock, and the ID of its right.
    Granted(RecordLock, Option<u64>),
    Unlock(RecordLock),
    /// Ends a request without a change.
    Done(Owner),
    Recall(SessionId, u64),
    Return(SessionId, u64, Option<Vec<RecordLock>>),
    Returned(SessionId, u64),
}

#[derive(Default)]
struct Client {
    cache: RightCache,
    /// The locks that programs rely on.
    held: HeldLocks,
    is_lapsed: bool,
}

#[derive(Default)]
struct World {
    table: LockTable,
    clients: [Client; 2],
    network: Vec<Message>,
    queued: BTreeMap<RequestId, RecordLock>,
    /// The owners with a request in flight.
    busy: BTreeSet<Owner>,
    now: BootTime,
    numbers: u64,
}

impl World {
    fn client(&mut self, session: SessionId) -> &mut Client {
        &mut self.clients[session.0 as usize]
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn end_right(&mut self, session: SessionId) {
        let client = self.client(session);
        if let Some(id) = client.cache.end(FILE) {
            let locks = client.held.iter().copied().collect();
            self.network.push(Message::Return(session, id, Some(locks)));
        }
    }

    /// A program's call. It is dropped if it would have to wait for the return of a right.
    fn call(&mut self, lock: RecordLock, unlock: bool, wait: bool) {
        let (now, session) = (self.now, lock.owner.session);
        if self.busy.contains(&lock.owner) || self.client(session).is_lapsed {
            return;
        }
        let Client { cache, held, .. } = self.client(session);
        let locks = Vec::from_iter(held.iter().copied());
        if unlock && cache.may_change(now, FILE, locks.len()) {
            return held.clear((lock.owner, lock.kind), lock.range);
        }
        match cache.lock(now, FILE, &locks, (&lock, wait)) {
            LocalDecision::Granted => _ = held.set(lock),
            LocalDecision::WouldBlock => {}
            LocalDecision::AskServer if cache.has_right(FILE) => self.end_right(session),
            LocalDecision::AskServer => {
                cache.begin_request(FILE);
                if unlock {
                    held.clear((lock.owner, lock.kind), lock.range);
                }
                self.busy.insert(lock.owner);
                self.network.push(if unlock {
                    Message::Unlock(lock)
                } else {
                    Message::Lock(lock, wait)
                });
            }
        }
    }

    fn step(&mut self, event: Event) {
        let effects = self.table.step(self.now, event);
        self.execute(effects);
    }

    fn execute(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Granted { req } => {
                    let Some(lock) = self.queued.remove(&req) else { continue };
                    // The history of contention only saves time, so the model ignores it.
                    let (id, later) = (self.number(), self.now + WINDOW);
                    let is_granted = self.table.grant_right(later, FILE, lock.owner.session, id);
                    self.network.push(Message::Granted(lock, is_granted.then_some(id)));
                }
                Effect::Denied { req, .. } => {
                    self.network.extend(self.queued.remove(&req).map(|it| Message::Done(it.owner)));
                }
                Effect::JournalLost { session, ino } => {
                    self.client(session).held.clear_session(session);
                    for message in &mut self.network {
                        if let Message::Granted(lock, _) = message
                            && lock.owner.session == session
                        {
                            *message = Message::Done(lock.owner);
                        }
                    }
                    self.step(Event::LostDurable { session, ino });
                }
            }
        }
        let recalls = self.table.take_recalls();
        self.network.extend(recalls.iter().map(|right| Message::Recall(right.session, right.id)));
    }

    fn deliver(&mut self, message: Message) {
        let (now, req) = (self.now, RequestId(self.number()));
        match message {
            Message::Lock(lock, wait) => {
                self.queued.insert(req, lock);
                self.step(Event::Lock { req, ino: FILE, lock, wait });
            }
            Message::Unlock(RecordLock { owner, kind, range, .. }) => {
                self.step(Event::Unlock { req, ino: FILE, owner, kind, range });
                self.network.push(Message::Done(owner));
            }
            Message::Granted(lock, right) => {
                let Client { cache, held, .. } = self.client(lock.owner.session);
                held.set(lock);
                if let Some(id) = right.filter(|id| !cache.accept(now, FILE, *id, held.len())) {
                    self.network.push(Message::Return(lock.owner.session, id, None));
                }
                self.deliver(Message::Done(lock.owner));
            }
            Message::Done(owner) => {
                self.client(owner.session).cache.end_request(FILE);
                self.busy.remove(&owner);
            }
            Message::Recall(session, id) => {
                if self.client(session).cache.recalled(FILE, id) == Recalled::Unknown {
                    self.network.push(Message::Return(session, id, None));
                }
                self.end_right(session);
            }
            Message::Return(session, id, locks) => {
                let effects = self.table.return_right(FILE, (session, id), locks.as_deref());
                self.execute(effects);
                self.network.extend(locks.map(|_| Message::Returned(session, id)));
            }
            Message::Returned(session, id) => {
                if self.client(session).cache.recalled(FILE, id) == Recalled::Accepted {
                    self.client(session).cache.returned(FILE);
                }
            }
        }
    }

    fn set_lapsed(&mut self, session: SessionId, is_lapsed: bool) {
        self.client(session).is_lapsed = is_lapsed;
        self.end_right(session);
        self.step(if is_lapsed { Event::Lapsed { session } } else { Event::Back { session } });
    }

    fn act(&mut self, action: u8, a: u8, b: u8) {
        // `A` is mostly alone, so that it gets rights.
        let session = if a < 200 { A } else { B };
        let lock = write_lock(session, u64::from(a % 2) + 1, u64::from(b % 3));
        let lock = RecordLock { exclusive: b < 160, ..lock };
        let at = usize::from(b) % self.network.len().max(1);
        match (action, self.network.get(at).cloned()) {
            (0..=5, _) => self.call(lock, false, action < 2),
            (6..=9, _) => self.call(RecordLock { range: Range::ALL, ..lock }, true, false),
            (10, _) => self.end_right(session),
            (11, _) => self.set_lapsed(session, b < 50),
            (12, Some(twice @ (Message::Recall(..) | Message::Return(..)))) => self.deliver(twice),
            (_, Some(_)) => {
                let message = self.network.remove(at);
                self.deliver(message);
            }
            (_, None) => self.now = self.now + Duration::from_secs(1),
        }
    }

    fn held(&self) -> Vec<RecordLock> {
        let mut all = Vec::from_iter(self.clients.iter().flat_map(|it| it.held.iter().copied()));
        all.sort_by_key(|lock| (lock.range.start, lock.owner));
        all
    }

    /// A downgrade is in force at the server before its reply arrives.
    fn check_exclusion(&self) {
        let is_downgraded = |lock: &RecordLock| {
            self.network.iter().any(|message| {
                matches!(message, Message::Granted(new, _) if new.owner == lock.owner && !new.exclusive)
            })
        };
        let mut held = self.held();
        held.iter_mut().for_each(|lock| lock.exclusive &= !is_downgraded(lock));
        assert!(held.iter().all(|a| held.iter().all(|b| !a.conflicts(b))), "{held:?}");
    }

    fn settle(&mut self) {
        for session in [A, B] {
            self.set_lapsed(session, false);
        }
        // A right whose grant was lost ends at the next attach.
        [A, B].into_iter().for_each(|session| self.table.recall_rights_of(self.now, session));
        self.execute(Vec::new());
        while let Some(message) = self.network.pop() {
            self.deliver(message);
            self.check_exclusion();
            [A, B].into_iter().for_each(|session| self.end_right(session));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]
    #[test]
    fn rights_keep_exclusion_and_end_with_the_real_locks(
        acts in prop::collection::vec((0..26u8, any::<u8>(), any::<u8>()), 1..150)
    ) {
        let mut world = World::default();
        for (action, a, b) in acts {
            world.act(action, a, b);
            world.check_exclusion();
        }
        world.settle();
        let held = world.held();
        assert_eq!(world.table.right(FILE), None);
        assert_eq!(Vec::from_iter(world.table.locks().map(|(_, lock)| lock)), held);
        for lock in world.queued.values() {
            assert!(held.iter().any(|held| held.conflicts(lock)), "{lock:?} waits for nothing");
        }
    }
}
