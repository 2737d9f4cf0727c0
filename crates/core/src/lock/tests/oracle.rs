//! A reference model of record locks that tracks single bytes.

use crate::lock::{Denial, Effect, Kind, Owner, RecordLock};
use crate::{Ino, RequestId, SessionId};
use std::collections::{BTreeMap, BTreeSet};

pub const BYTES: u64 = 8;

#[derive(Clone, Copy, Debug)]
pub struct LockRequest {
    pub req: RequestId,
    pub ino: Ino,
    pub lock: RecordLock,
    pub wait: bool,
}

#[derive(Debug, Default)]
pub struct Oracle {
    /// The owners of each byte, and whether each holds it exclusively.
    pub held: BTreeMap<(Ino, u64), BTreeMap<Owner, bool>>,
    /// In order of arrival, including the request being answered.
    pub wishes: Vec<LockRequest>,
    pub lapsed: BTreeSet<SessionId>,
    pub taking: BTreeSet<(SessionId, Ino)>,
}

/// The kind of all locks of an owner, so that owners of every kind meet.
pub fn kind_of(owner: Owner) -> Kind {
    match (owner.session.0, owner.owner) {
        (1, 1) | (3, 1) => Kind::Process,
        (1, _) | (3, _) => Kind::Flock,
        (2, 1) => Kind::OpenFile,
        _ => Kind::Any,
    }
}

impl Oracle {
    pub fn set(&mut self, ino: Ino, owner: Owner, from: u64, to: u64, mode: Option<bool>) {
        for byte in from..to.min(BYTES) {
            let holders = self.held.entry((ino, byte)).or_default();
            match mode {
                Some(exclusive) => drop(holders.insert(owner, exclusive)),
                None => drop(holders.remove(&owner)),
            }
        }
    }

    pub fn drop_session(&mut self, session: SessionId, only: Option<Ino>) {
        for ((ino, _), holders) in &mut self.held {
            if only.is_none_or(|only| only == *ino) {
                holders.retain(|owner, _| owner.session != session);
            }
        }
    }

    fn is_revocable(&self, session: SessionId, ino: Ino) -> bool {
        self.lapsed.contains(&session) || self.taking.contains(&(session, ino))
    }

    /// The owners of conflicting bytes.
    fn holders_against(&self, request: &LockRequest) -> BTreeSet<Owner> {
        let range = request.lock.range;
        let bytes =
            (range.start..range.end.min(BYTES)).filter_map(|b| self.held.get(&(request.ino, b)));
        bytes
            .flatten()
            .filter(|(owner, exclusive)| {
                **owner != request.lock.owner
                    && kind_of(**owner).meets(request.lock.kind)
                    && (**exclusive || request.lock.exclusive)
            })
            .map(|(owner, _)| *owner)
            .collect()
    }

    /// The conflicting owners whose locks cannot be revoked.
    fn irrevocable_owners(&self, request: &LockRequest) -> BTreeSet<Owner> {
        let lasts = |owner: &Owner| !self.is_revocable(owner.session, request.ino);
        self.holders_against(request).into_iter().filter(lasts).collect()
    }

    /// Reachability in the wait-for graph. `strictly`: follow only process locks.
    fn reaches(&self, from: Owner, to: Owner, strictly: bool) -> bool {
        let mut reached = BTreeSet::from([from]);
        loop {
            let before = reached.len();
            for request in self.wishes.iter().filter(|w| w.lock.kind != Kind::Flock) {
                let counts = !strictly || request.lock.kind.deadlocks();
                if counts && reached.contains(&request.lock.owner) {
                    let holders = self.irrevocable_owners(request).into_iter();
                    reached.extend(holders.filter(|holder| kind_of(*holder).deadlocks()));
                }
            }
            if reached.len() == before {
                return reached.contains(&to);
            }
        }
    }

    /// Queues a request. As in flock(2), a blocked mode change loses the existing lock.
    pub fn arrived(&mut self, request: LockRequest) {
        self.wishes.push(request);
        let refused = self.lapsed.contains(&request.lock.owner.session);
        if request.lock.kind == Kind::Flock && !refused && self.blocked_by_live(&request) {
            self.set(request.ino, request.lock.owner, 0, BYTES, None);
        }
    }

    fn blocked_by_live(&self, request: &LockRequest) -> bool {
        !self.irrevocable_owners(request).is_empty()
    }

    fn blocked(&self, request: &LockRequest) -> bool {
        self.blocked_by_live(request)
            || !self.holders_against(request).is_empty()
            || self.taking.contains(&(request.lock.owner.session, request.ino))
    }

    fn deadlock(&self, request: &LockRequest) -> bool {
        let me = request.lock.owner;
        let reaches = |holder| self.reaches(holder, me, false);
        request.lock.kind.deadlocks() && self.irrevocable_owners(request).into_iter().any(reaches)
    }

    /// Whether the request is in a cycle that should have been reported as a deadlock.
    fn is_in_cycle(&self, request: &LockRequest) -> bool {
        let holders = self
            .irrevocable_owners(request)
            .into_iter()
            .filter(|holder| kind_of(*holder).deadlocks());
        let mut reach = holders.map(|holder| self.reaches(holder, request.lock.owner, true));
        request.lock.kind.deadlocks() && reach.any(|reached| reached)
    }

    fn find(&self, req: RequestId) -> LockRequest {
        *self.wishes.iter().find(|w| w.req == req).expect("an answer to an open request")
    }

    /// Checks one effect against the rules and applies it.
    pub fn apply(&mut self, effect: &Effect) {
        match *effect {
            Effect::Granted { req } => {
                let request = self.find(req);
                assert!(!self.blocked(&request), "{request:?} granted against {self:?}");
                self.wishes.retain(|w| w.req != req);
                let (range, mode) = (request.lock.range, Some(request.lock.exclusive));
                self.set(request.ino, request.lock.owner, range.start, range.end, mode);
            }
            Effect::Denied { req, denial } => {
                let request = self.find(req);
                match denial {
                    Denial::WouldBlock => assert!(!request.wait && self.blocked_by_live(&request)),
                    Denial::Deadlock => {
                        assert!(request.wait && self.deadlock(&request), "{request:?}")
                    }
                    Denial::SessionLost => {
                        assert!(self.lapsed.contains(&request.lock.owner.session));
                    }
                    Denial::Interrupted | Denial::NoLocks => {}
                }
                self.wishes.retain(|w| w.req != req);
            }
            Effect::JournalLost { session, ino } => {
                assert!(self.lapsed.contains(&session));
                assert!(self.taking.insert((session, ino)), "taken twice");
            }
        }
    }

    /// Checks that every waiter is blocked and that there is no wait cycle.
    pub fn check(&self) {
        for request in &self.wishes {
            assert!(self.blocked(request), "{request:?} waits for nothing: {self:?}");
            assert!(
                request.wait || !self.blocked_by_live(request),
                "{request:?} should be refused"
            );
            assert!(!self.is_in_cycle(request), "{request:?} waits for ever: {self:?}");
        }
        for holders in self.held.values() {
            for (one, _) in holders.iter().filter(|(_, exclusive)| **exclusive) {
                let met = holders.keys().filter(|o| kind_of(**o).meets(kind_of(*one)));
                assert_eq!(met.count(), 1, "not alone: {holders:?}");
            }
        }
    }
}
