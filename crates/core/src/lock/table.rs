//! The lock table: requests, per-inode wait queues, and revocation from lapsed sessions.

use super::ranges::HeldLocks;
use super::rights::{LOCKS_PER_RIGHT, Rights};
use super::weight::Weights;
use super::{Config, Denial, Effect, Event, Kind, Owner, RecordLock, Waiting};
use crate::range::Range;
use crate::{BootTime, Ino, RequestId, SessionId};
use std::collections::{BTreeMap, BTreeSet};

/// Locks and waiting requests of one inode. Exists only while it has any, or a right.
#[derive(Debug, Default)]
struct Inode {
    held: HeldLocks,
    /// In order of arrival.
    queue: Vec<Waiting>,
    /// Sessions whose locks here are being revoked; the journal entry is not durable yet.
    revoking: BTreeSet<SessionId>,
}

impl Inode {
    /// The quota usage of one session here, or of all. A pending revocation adds one, even if the
    /// locks were since released, so that the session stays indexed until the journal is durable.
    fn weight(&self, session: Option<SessionId>) -> usize {
        let ours = |owner: Owner| session.is_none_or(|s| s == owner.session);
        let held = self.held.iter().filter(|l| ours(l.owner)).count();
        let taking = self.revoking.iter().filter(|s| session.is_none_or(|own| own == **s)).count();
        held + taking + 2 * self.queue.iter().filter(|w| ours(w.lock.owner)).count()
    }
}

/// What blocks a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Blocker {
    Nothing,
    /// Only locks of lapsed sessions, which can be revoked.
    Lapsed,
    /// The right of a live session, which is being recalled.
    Right,
    Others,
}

/// All record locks of a name server.
#[derive(Debug, Default)]
pub struct LockTable {
    config: Config,
    inodes: BTreeMap<Ino, Inode>,
    /// Where each waiting request waits.
    requests: BTreeMap<RequestId, Ino>,
    /// The waiting requests of each owner.
    waiting: BTreeMap<Owner, BTreeSet<RequestId>>,
    weights: Weights,
    lapsed: BTreeSet<SessionId>,
    pub(super) rights: Rights,
}

impl LockTable {
    /// An empty table.
    pub fn new(config: Config) -> LockTable {
        LockTable { config, ..LockTable::default() }
    }

    /// Processes one event. The caller executes the effects in order. There are no timers.
    pub fn step(&mut self, now: BootTime, event: Event) -> Vec<Effect> {
        let mut out = Vec::new();
        match event {
            Event::Lock { req, ino, lock, wait } => {
                self.lock(ino, Waiting { req, lock, wait, since: now }, &mut out);
            }
            Event::Unlock { req, ino, owner, kind, range } => {
                self.rights.record_use(now, ino, owner.session);
                self.unlock(req, ino, (owner, kind), range, &mut out);
            }
            Event::Cancel { req } => {
                if let Some(ino) = self.requests.get(&req).copied() {
                    self.deny(ino, req, Denial::Interrupted, &mut out);
                    self.grant_waiters(ino, &mut out);
                }
            }
            Event::ReleaseOwner { ino, owner } => {
                self.clear(ino, (owner, Kind::Any), Range::ALL);
                self.grant_waiters(ino, &mut out);
            }
            Event::Gone { session } => self.remove_session(session, &mut out),
            Event::Lapsed { session } => self.lapse(session, &mut out),
            Event::Back { session } => drop(self.lapsed.remove(&session)),
            Event::Reclaim { req, ino, lock } => self.reclaim(req, ino, lock, &mut out),
            Event::LostDurable { session, ino } => self.lost(session, ino, &mut out),
        }
        out
    }

    fn lock(&mut self, ino: Ino, want: Waiting, out: &mut Vec<Effect>) {
        assert!(!want.lock.range.is_empty(), "request {} has an empty range", want.req);
        let deny = |denial| Effect::Denied { req: want.req, denial };
        if self.lapsed.contains(&want.lock.owner.session) {
            return out.push(deny(Denial::SessionLost));
        }
        if !self.is_within_quota(ino, want.lock.owner.session) {
            return out.push(deny(Denial::NoLocks));
        }
        let obstacle = self.blocker(ino, &want.lock);
        self.rights.record_use(want.since, ino, want.lock.owner.session);
        if obstacle == Blocker::Right || obstacle == Blocker::Others && want.wait {
            self.rights.record_contention(want.since, ino);
            self.rights.recall(want.since, ino);
        }
        if obstacle == Blocker::Others && want.lock.kind == Kind::Flock {
            self.clear(ino, (want.lock.owner, Kind::Flock), Range::ALL);
        }
        match obstacle {
            Blocker::Nothing => {
                self.grant(ino, want, out);
                return self.grant_waiters(ino, out);
            }
            Blocker::Lapsed | Blocker::Right => {}
            Blocker::Others if !want.wait => {
                out.push(deny(Denial::WouldBlock));
                return self.grant_waiters(ino, out);
            }
            Blocker::Others if self.deadlocks(ino, &want.lock) => {
                return out.push(deny(Denial::Deadlock));
            }
            Blocker::Others => {}
        }
        let inode = self.inodes.entry(ino).or_default();
        inode.queue.push(want);
        self.requests.insert(want.req, ino);
        self.waiting.entry(want.lock.owner).or_default().insert(want.req);
        self.update_usage(ino, want.lock.owner.session);
        self.grant_waiters(ino, out);
    }

    fn unlock(
        &mut self,
        req: RequestId,
        ino: Ino,
        owner_kind: (Owner, Kind),
        range: Range,
        out: &mut Vec<Effect>,
    ) {
        let splits = self.inodes.get(&ino).is_some_and(|i| i.held.splits(owner_kind, range));
        if splits && !self.is_within_quota(ino, owner_kind.0.session) {
            return out.push(Effect::Denied { req, denial: Denial::NoLocks });
        }
        self.clear(ino, owner_kind, range);
        out.push(Effect::Granted { req });
        self.grant_waiters(ino, out);
    }

    fn reclaim(&mut self, req: RequestId, ino: Ino, lock: RecordLock, out: &mut Vec<Effect>) {
        let taken = self.conflicting(ino, &lock).next().is_some();
        if taken || !self.is_within_quota(ino, lock.owner.session) {
            let denial = if taken { Denial::WouldBlock } else { Denial::NoLocks };
            return out.push(Effect::Denied { req, denial });
        }
        let want = Waiting { req, lock, wait: false, since: BootTime::default() };
        self.grant(ino, want, out);
    }

    fn remove_session(&mut self, session: SessionId, out: &mut Vec<Effect>) {
        let inos = self.weights.inodes(session);
        self.lapsed.remove(&session);
        for ino in &inos {
            self.deny_session(*ino, session, out);
            self.remove_locks(session, *ino);
        }
        self.grant_waiters_of_each(inos, out);
    }

    fn lapse(&mut self, session: SessionId, out: &mut Vec<Effect>) {
        let inos = self.weights.inodes(session);
        self.lapsed.insert(session);
        inos.iter().for_each(|ino| self.deny_session(*ino, session, out));
        self.grant_waiters_of_each(inos, out);
    }

    fn lost(&mut self, session: SessionId, ino: Ino, out: &mut Vec<Effect>) {
        let taking = self.inodes.get(&ino).is_some_and(|i| i.revoking.contains(&session));
        if taking {
            self.remove_locks(session, ino);
            self.grant_waiters(ino, out);
        }
    }

    /// Removes a session's locks on an inode.
    fn remove_locks(&mut self, session: SessionId, ino: Ino) {
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        inode.held.clear_session(session);
        inode.revoking.remove(&session);
        self.rights.remove(ino, session);
        self.update_usage(ino, session);
    }

    /// Whether only this live session holds locks on an inode, and has room for a right's locks.
    pub(super) fn is_sole_user(&self, ino: Ino, session: SessionId) -> bool {
        let is_alone = |inode: &Inode| {
            inode.queue.is_empty()
                && inode.revoking.is_empty()
                && inode.held.iter().all(|lock| lock.owner.session == session)
        };
        self.inodes.get(&ino).is_some_and(is_alone)
            && !self.lapsed.contains(&session)
            && LOCKS_PER_RIGHT < self.config.per_inode
            && self.weights.total(session) < self.config.per_session / 2
    }

    /// Adopts the locks of a returned right, and decides on the requests that have waited for it.
    pub(super) fn resume_after_right(
        &mut self,
        ino: Ino,
        session: SessionId,
        locks: Option<&[RecordLock]>,
        out: &mut Vec<Effect>,
    ) {
        let inode = self.inodes.get_mut(&ino).expect("inode of a right");
        if let Some(locks) = locks {
            inode.held.clear_session(session);
            for lock in locks {
                inode.held.set(*lock);
            }
        }
        let queue = inode.queue.clone();
        self.update_usage(ino, session);
        // A cycle through these requests was not visible when they arrived.
        for want in queue.iter().rev().filter(|want| want.wait) {
            if self.deadlocks(ino, &want.lock) {
                self.deny(ino, want.req, Denial::Deadlock, out);
            }
        }
        self.grant_waiters(ino, out);
    }

    fn clear(&mut self, ino: Ino, owner_kind: (Owner, Kind), range: Range) {
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        inode.held.clear(owner_kind, range);
        self.update_usage(ino, owner_kind.0.session);
    }

    /// Records and grants a lock. Returns whether that may unblock other requests.
    fn grant(&mut self, ino: Ino, want: Waiting, out: &mut Vec<Effect>) -> bool {
        let weaker = self.inodes.entry(ino).or_default().held.set(want.lock);
        self.update_usage(ino, want.lock.owner.session);
        out.push(Effect::Granted { req: want.req });
        weaker
    }

    /// What blocks `lock`.
    fn blocker(&self, ino: Ino, lock: &RecordLock) -> Blocker {
        let Some(inode) = self.inodes.get(&ino) else { return Blocker::Nothing };
        if let Some(right) = self.rights.of_other(ino, lock.owner.session) {
            let is_revocable = self.is_revocable(ino, &right.as_lock());
            return if is_revocable { Blocker::Lapsed } else { Blocker::Right };
        }
        // A session whose locks are being revoked must not get new ones, which would be lost too.
        let mut takeable = inode.revoking.contains(&lock.owner.session);
        for held in inode.held.conflicting(lock) {
            if !self.is_revocable(ino, held) {
                return Blocker::Others;
            }
            takeable = true;
        }
        if takeable { Blocker::Lapsed } else { Blocker::Nothing }
    }

    /// Walks the wait queue of an inode and grants every request that it can.
    fn grant_waiters(&mut self, ino: Ino, out: &mut Vec<Effect>) {
        let mut place = 0;
        while let Some(want) = self.inodes.get(&ino).and_then(|i| i.queue.get(place)).copied() {
            match self.blocker(ino, &want.lock) {
                Blocker::Nothing => {
                    self.unqueue(ino, want.req);
                    let weaker = self.grant(ino, want, out);
                    let in_the_way = self.inodes[&ino].queue[..place].iter().any(|w| !w.wait);
                    if weaker || in_the_way {
                        place = 0; // earlier requests may now be granted or denied
                    }
                }
                Blocker::Lapsed => {
                    self.start_revocation(ino, &want.lock, out);
                    place += 1;
                }
                Blocker::Others if !want.wait => {
                    self.deny(ino, want.req, Denial::WouldBlock, out);
                }
                Blocker::Others | Blocker::Right => place += 1,
            }
        }
        let idle = |i: &Inode| i.held.len() == 0 && i.queue.is_empty() && i.revoking.is_empty();
        if self.inodes.get(&ino).is_some_and(idle) && self.rights.get(ino).is_none() {
            self.inodes.remove(&ino);
        }
    }

    fn grant_waiters_of_each(&mut self, inos: Vec<Ino>, out: &mut Vec<Effect>) {
        for ino in inos {
            self.grant_waiters(ino, out);
        }
    }

    /// I3: starts a revocation. The loss must be durable before another session gets the lock.
    fn start_revocation(&mut self, ino: Ino, lock: &RecordLock, out: &mut Vec<Effect>) {
        let inode = self.inodes.get_mut(&ino).expect("inode of a waiting request");
        let right = self.rights.of_other(ino, lock.owner.session).map(|right| right.session);
        let sessions: BTreeSet<SessionId> =
            inode.held.conflicting(lock).map(|held| held.owner.session).chain(right).collect();
        let new: Vec<SessionId> =
            sessions.into_iter().filter(|s| inode.revoking.insert(*s)).collect();
        for session in new {
            self.update_usage(ino, session);
            out.push(Effect::JournalLost { session, ino });
        }
    }

    fn deny(&mut self, ino: Ino, req: RequestId, denial: Denial, out: &mut Vec<Effect>) {
        self.unqueue(ino, req);
        out.push(Effect::Denied { req, denial });
    }

    fn deny_session(&mut self, ino: Ino, session: SessionId, out: &mut Vec<Effect>) {
        let queue = self.inodes.get(&ino).map_or(&[][..], |inode| &inode.queue);
        let ours = queue.iter().filter(|w| w.lock.owner.session == session);
        for req in ours.map(|w| w.req).collect::<Vec<_>>() {
            self.deny(ino, req, Denial::SessionLost, out);
        }
    }

    fn unqueue(&mut self, ino: Ino, req: RequestId) {
        let inode = self.inodes.get_mut(&ino).expect("inode of a waiting request");
        let place = inode.queue.iter().position(|w| w.req == req).expect("a waiting request");
        let owner = inode.queue.remove(place).lock.owner;
        self.requests.remove(&req);
        let own = self.waiting.get_mut(&owner).expect("owner of a waiting request");
        own.remove(&req);
        if own.is_empty() {
            self.waiting.remove(&owner);
        }
        self.update_usage(ino, owner.session);
    }

    /// Recomputes a session's quota usage on an inode.
    pub(super) fn update_usage(&mut self, ino: Ino, session: SessionId) {
        let weight = self.inodes.get(&ino).map_or(0, |inode| inode.weight(Some(session)));
        let has_right = self.rights.get(ino).is_some_and(|right| right.session == session);
        self.weights.set(session, ino, weight + usize::from(has_right));
    }

    fn is_within_quota(&self, ino: Ino, session: SessionId) -> bool {
        let inode = self.inodes.get(&ino).map_or(0, |inode| inode.weight(None));
        let own = self.weights.total(session);
        inode + 2 <= self.config.per_inode && own + 2 <= self.config.per_session
    }

    /// The held locks that conflict with `lock`.
    fn conflicting<'a>(
        &'a self,
        ino: Ino,
        lock: &'a RecordLock,
    ) -> impl Iterator<Item = &'a RecordLock> + 'a {
        self.inodes.get(&ino).into_iter().flat_map(move |inode| inode.held.conflicting(lock))
    }

    /// Whether a lock can be revoked as soon as its loss is journaled.
    pub(super) fn is_revocable(&self, ino: Ino, held: &RecordLock) -> bool {
        let session = held.owner.session;
        self.lapsed.contains(&session)
            || self.inodes.get(&ino).is_some_and(|inode| inode.revoking.contains(&session))
    }

    /// The locks of [`LockTable::conflicting`] that cannot be revoked. Those under the right of
    /// another session are unknown.
    pub(super) fn irrevocable_conflicts<'a>(
        &'a self,
        ino: Ino,
        lock: &'a RecordLock,
    ) -> impl Iterator<Item = &'a RecordLock> + 'a {
        let is_known = self.rights.of_other(ino, lock.owner.session).is_none();
        self.conflicting(ino, lock).filter(move |held| is_known && !self.is_revocable(ino, held))
    }

    /// What an owner waits for.
    pub(super) fn requested_by(
        &self,
        owner: Owner,
    ) -> impl Iterator<Item = (Ino, RecordLock)> + '_ {
        let own = self.waiting.get(&owner).into_iter().flatten();
        own.filter_map(|req| {
            let ino = *self.requests.get(req)?;
            let want = self.inodes[&ino].queue.iter().find(|w| w.req == *req)?;
            Some((ino, want.lock))
        })
    }

    /// F_GETLK: the first lock that conflicts with `lock`. Locks of lapsed sessions are ignored,
    /// because they would be revoked. The right of another session counts as a lock on every byte.
    pub fn test(&self, ino: Ino, lock: &RecordLock) -> Option<RecordLock> {
        match self.rights.of_other(ino, lock.owner.session) {
            Some(right) => Some(right.as_lock()).filter(|held| !self.is_revocable(ino, held)),
            None => self.irrevocable_conflicts(ino, lock).next().copied(),
        }
    }

    /// All locks held, by inode and first byte.
    pub fn locks(&self) -> impl Iterator<Item = (Ino, RecordLock)> + '_ {
        self.inodes.iter().flat_map(|(ino, inode)| inode.held.iter().map(|lock| (*ino, *lock)))
    }

    /// The locks of inode `first` and above. For each inode, held locks come first, followed by
    /// waiting requests with their start time. A right appears as one lock on every byte.
    pub fn locks_from(
        &self,
        first: Ino,
    ) -> impl Iterator<Item = (Ino, RecordLock, Option<BootTime>)> + '_ {
        self.inodes.range(first..).flat_map(|(ino, inode)| {
            let right = self.rights.get(*ino).map(|right| right.as_lock());
            let held = inode.held.iter().copied().filter(move |_| right.is_none()).chain(right);
            let held = held.map(|lock| (*ino, lock, None));
            held.chain(inode.queue.iter().map(|w| (*ino, w.lock, Some(w.since))))
        })
    }

    /// All requests that wait, by inode and order.
    pub fn waiting(&self) -> impl Iterator<Item = (Ino, Waiting)> + '_ {
        self.inodes.iter().flat_map(|(ino, inode)| inode.queue.iter().map(|w| (*ino, *w)))
    }
}
