//! The callback manager: intents, callback promises and invalidations (pushes) of one name server
//! (PROTOCOL 3, 9.3).
//!
//! A mutation goes through `Begin` -> `Granted` -> the shell checks its preconditions -> `Push` ->
//! `Ready` -> the shell makes it durable -> `Committed`, or `Abort` at any earlier point. Every
//! client with a promise has therefore dropped the old state before the new state exists.
//!
//! A read calls [`CallbackManager::promise`], takes `as_of` from the sequencer atomically with that call, and
//! then reads the state. It never waits.
//!
//! Invariants:
//! * Everything that a client may serve from its cache is promised here until the client has
//!   acknowledged the invalidation or lapsed (I6). A consumed promise therefore ends only with the
//!   ack, and a further change to the same key waits for that client again.
//! * While a mutation holds an intent, no promise that it could break is issued.
//! * Every open handle of a live session is covered by a promise or a hold (I19).
//! * Only the delegation holder has a promise on a delegated directory or file.
//!
//! This module never commits, sends messages or checks permissions.

mod delegation;
mod event;
mod heat;
mod hold;
mod intent;
mod key;
mod mutation;
mod promise;
mod push;
mod queue;
mod timer;

#[cfg(test)]
mod tests;

pub use event::{Config, Effect, Event, Item, MutationId, Push};
pub use key::{Hold, IntentKey, Key};

use crate::seq::Sequencer;
use crate::{BootTime, Ino, SessionId, name::Name};
use heat::HeatMap;
use hold::{Claims, Holds};
use intent::Intents;
use mutation::Mutation;
use promise::Promises;
use queue::PushQueue;
use std::collections::{BTreeMap, BTreeSet};
use timer::Timer;

/// The callback state of one name server: intents, promises, push queues, holds and pins.
#[derive(Debug)]
pub struct CallbackManager {
    config: Config,
    intents: Intents,
    mutations: BTreeMap<MutationId, Mutation>,
    promises: Promises,
    queues: BTreeMap<SessionId, PushQueue>,
    holds: Holds,
    pins: Claims<(Ino, u64)>,
    /// Unlike that of a directory, the delegation of a file outlasts an invalidation.
    delegated_files: Claims<Ino>,
    /// The directories from which sessions were evicted.
    evicted: Claims<Ino>,
    heat: HeatMap,
    timers: BTreeSet<(BootTime, Timer)>,
    /// Push numbers of new sessions start above this value, so that a late ack for an ended session
    /// cannot match.
    pushes_above: u64,
}

/// Sizes of the manager's tables, all bounded (I16).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Sessions known, active or not.
    pub sessions: usize,
    /// Promises of all sessions.
    pub promises: usize,
    /// Mutations between `Begin` and `Committed` or `Abort`.
    pub mutations: usize,
    /// Pushes that await an ack.
    pub unacked: usize,
    /// Open holds, orphan holds included.
    pub open_holds: usize,
    /// Weak holds of voided sessions.
    pub weak_holds: usize,
    /// Inodes without links that are not freed yet.
    pub orphans: usize,
    /// Pins of old versions.
    pub pins: usize,
}

impl CallbackManager {
    /// An empty callback manager.
    pub fn new(config: Config) -> CallbackManager {
        CallbackManager {
            pushes_above: config.pushes_above,
            config,
            intents: Intents::default(),
            mutations: BTreeMap::new(),
            promises: Promises::default(),
            queues: BTreeMap::new(),
            holds: Holds::default(),
            pins: Claims::default(),
            delegated_files: Claims::default(),
            evicted: Claims::default(),
            heat: HeatMap::default(),
            timers: BTreeSet::new(),
        }
    }

    /// Processes one event. The caller executes the effects in order. Panics if a mutation's events
    /// are out of order, or if it pushes items that its intents do not cover.
    pub fn step(&mut self, now: BootTime, event: Event, seq: &mut Sequencer) -> Vec<Effect> {
        let mut out = Vec::new();
        self.run_timers(now, seq, &mut out);
        match event {
            Event::Begin { m, origin, intents } => self.begin(m, origin, intents, &mut out),
            Event::Push { m, items, origin_open } => {
                self.push(now, m, items, origin_open, seq, &mut out);
            }
            Event::Evict { m, wanted } => self.evict(now, m, &wanted, seq, &mut out),
            Event::Committed { m, keep, delegate } => {
                self.committed(now, m, keep, delegate, &mut out);
            }
            Event::Abort { m } => self.abort(m, &mut out),
            Event::Ack { session, number, open, keep } => {
                self.hold_open(session, &open);
                self.pin(session, &keep);
                self.settle(session, number, &mut out); // H5
            }
            Event::Forget { session, keys } => self.forget(session, keys),
            Event::Activate { session } => self.activate(now, session),
            Event::Attach { session } => self.resend(session, &mut out),
            Event::Void { session } => self.void(now, session, &mut out),
            Event::Gone { session } => self.remove_session(now, session, &mut out),
            Event::OpenHold { session, inos } => self.hold_open(session, &inos),
            Event::OrphanDone { session, inos } => self.close(now, session, inos, &mut out),
            Event::Unpin { session, versions } => self.unpin(session, versions, &mut out),
            Event::ReclaimOpen { session, inos } => {
                self.push_queue(session);
                self.hold_open(session, &inos);
            }
            Event::ReclaimPin { session, versions } => {
                self.push_queue(session);
                self.pin(session, &versions);
            }
            Event::WasDelegated { session, dirs } => self.restore_delegations(now, session, dirs),
            Event::Orphaned { ino } => self.orphan(now, ino),
            Event::Linked { ino } => self.holds.linked(ino),
            Event::Heard { until } => {
                for ino in self.holds.settled(now, until, &self.config) {
                    self.free(now, ino, &mut out);
                }
            }
            Event::Tick => {}
        }
        out
    }

    /// Whether an inode without links will be freed soon unless a session reports it open.
    pub fn has_unsettled_orphans(&self, now: BootTime) -> bool {
        self.holds.has_unsettled_orphans(now)
    }

    /// The orphans that any session holds.
    pub fn held_orphans(&self) -> BTreeSet<Ino> {
        self.holds.held_orphans()
    }

    /// The orphans that only lapsed sessions hold.
    pub fn weakly_held_orphans(&self) -> Vec<Ino> {
        self.holds.weakly_held_orphans()
    }

    /// The orphans that are not known to stay open.
    pub fn expiring_orphans(&self, now: BootTime) -> Vec<Ino> {
        self.holds.expiring_orphans(now)
    }

    /// Whether inodes without links wait to be freed.
    pub fn has_orphans(&self) -> bool {
        self.holds.has_orphans()
    }

    /// Whether an inode lost its last link and waits to be freed.
    pub fn is_orphan(&self, ino: Ino) -> bool {
        self.holds.is_orphan(ino)
    }

    /// When to send a `Tick` at the latest.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Requests a promise for a session that reads `key` (for a directory: `name`, or the whole
    /// listing if `None`). Returns whether the session may cache the result. Call this first, take
    /// `seq.last()` as `as_of` immediately, and then read the state. Any change in between then has
    /// a sequence number above `as_of`.
    pub fn promise(
        &mut self,
        now: BootTime,
        session: SessionId,
        key: Key,
        name: Option<&Name>,
    ) -> bool {
        if self.intents.conflicts(key, name) {
            return false; // H2
        }
        self.try_promise(now, session, key)
    }

    /// Records a promise if the session, the quotas and the key allow it.
    fn try_promise(&mut self, now: BootTime, session: SessionId, key: Key) -> bool {
        let live = |queue: &PushQueue| queue.active && queue.drop_all.is_none();
        if !self.queues.get(&session).is_some_and(live) || self.heat.is_hot(now, key) {
            return false; // H2
        }
        if self.delegated_from(session, key).is_some() {
            return false;
        }
        if let Key::Attr(ino) = key
            && self.holds.is_orphan(ino)
            && !self.holds.of(ino).any(|holder| holder == session)
        {
            return false; // H2: a promise would not keep it alive, as an open handle relies on
        }
        if !self.promises.has(session, key) && !self.has_room_for_promise(now, session) {
            return false;
        }
        self.promises.issue(session, key); // H1
        true
    }

    /// The number of the session's oldest push, if it has been unacknowledged for longer than
    /// `D_inval`. The session is then not renewed (S5). Only time since `open` counts: before it,
    /// the server accepted no changes, and the ack may depend on one.
    pub fn overdue(&self, session: SessionId, now: BootTime, open: BootTime) -> Option<u64> {
        let (number, oldest) = self.queues.get(&session)?.unacked.first_key_value()?;
        // H11
        let waited = now.since(oldest.sent.max(open));
        (waited > self.config.inval_deadline).then_some(*number)
    }

    /// The most promises that one session can have.
    pub fn promises_max(&self) -> usize {
        self.config.promises_per_session.min(self.config.promises_total)
    }

    /// Promises of a session.
    pub fn promises(&self, session: SessionId) -> usize {
        self.promises.count(session)
    }

    /// Whether a session has a promise, including one that is being consumed.
    pub fn promised(&self, session: SessionId, key: Key) -> bool {
        self.promises.has(session, key)
    }

    /// The sessions that have a promise on `key`, by ID.
    pub fn promised_to(&self, key: Key) -> impl Iterator<Item = SessionId> + '_ {
        self.promises.holders(key)
    }

    /// Pushes a session has not acknowledged.
    pub fn unacked(&self, session: SessionId) -> usize {
        self.queues.get(&session).map_or(0, |queue| queue.unacked.len())
    }

    /// Sessions with an open or orphan hold on an inode.
    pub fn holders(&self, ino: Ino) -> impl Iterator<Item = SessionId> + '_ {
        self.holds.of(ino)
    }

    /// The inodes that a session has reported as open.
    pub fn open_holds(&self, session: SessionId) -> impl Iterator<Item = Ino> + '_ {
        self.holds.of_session(session)
    }

    /// Whether any session keeps a version of an inode.
    pub fn pinned(&self, ino: Ino, ver: u64) -> bool {
        self.pins.claimed((ino, ver))
    }

    /// Old versions of an inode that sessions keep.
    pub fn pins(&self, ino: Ino) -> impl Iterator<Item = (u64, SessionId)> + '_ {
        let pins = self.pins.between((ino, 0), (ino, u64::MAX));
        pins.map(|((_, ver), session)| (ver, session))
    }

    /// Sizes of all tables; walks the sessions.
    pub fn totals(&self) -> Totals {
        let (open_holds, weak_holds, orphans) = self.holds.counts();
        Totals {
            sessions: self.queues.len(),
            promises: self.promises.total(),
            mutations: self.mutations.len(),
            unacked: self.queues.values().map(|queue| queue.unacked.len()).sum(),
            open_holds,
            weak_holds,
            orphans,
            pins: self.pins.len(),
        }
    }
}
