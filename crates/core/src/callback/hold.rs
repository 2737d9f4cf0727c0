//! What keeps an inode without links alive (PROTOCOL 3.6, I19, I20), and pinned versions (4.3).
//!
//! An orphan hold is an open hold on an inode that has lost its last link: one record serves both.
//! A weak hold is what is left of an attribute promise when its session lapses.

use crate::callback::event::Config;
use crate::limits::ORPHAN_SETTLED;
use crate::{BootTime, Ino, SessionId};
use std::collections::{BTreeMap, BTreeSet};

/// This part of the holds of a session is shed at its limit.
const SHED_PART: usize = 16;

/// A set of (item, session) pairs, indexed both ways.
#[derive(Debug)]
pub(super) struct Claims<T> {
    by_item: BTreeSet<(T, SessionId)>,
    by_session: BTreeMap<SessionId, BTreeSet<T>>,
}

impl<T> Default for Claims<T> {
    fn default() -> Claims<T> {
        Claims { by_item: BTreeSet::new(), by_session: BTreeMap::new() }
    }
}

impl<T: Copy + Ord> Claims<T> {
    /// Adds a pair unless the session already has `limit`. Returns whether the pair is present.
    pub fn add(&mut self, session: SessionId, item: T, limit: usize) -> bool {
        let own = self.by_session.entry(session).or_default();
        if own.len() >= limit && !own.contains(&item) {
            return false;
        }
        own.insert(item);
        self.by_item.insert((item, session));
        true
    }

    /// Removes a pair. Returns whether it was the item's last claim.
    pub fn remove(&mut self, session: SessionId, item: T) -> bool {
        if !self.by_item.remove(&(item, session)) {
            return false;
        }
        let own = self.by_session.get_mut(&session).expect("session of a claim");
        own.remove(&item);
        if own.is_empty() {
            self.by_session.remove(&session);
        }
        !self.claimed(item)
    }

    /// Removes all pairs of a session. Returns the items that are now unclaimed.
    pub fn clear(&mut self, session: SessionId) -> Vec<T> {
        let own = self.by_session.remove(&session).unwrap_or_default();
        for item in &own {
            self.by_item.remove(&(*item, session));
        }
        own.into_iter().filter(|item| !self.claimed(*item)).collect()
    }

    /// Removes all claims on an item. Returns their sessions.
    pub fn take(&mut self, item: T) -> Vec<SessionId> {
        let sessions: Vec<SessionId> = self.of(item).collect();
        for session in &sessions {
            self.remove(*session, item);
        }
        sessions
    }

    /// The sessions that claim an item, by ID.
    pub fn of(&self, item: T) -> impl Iterator<Item = SessionId> + '_ {
        self.between(item, item).map(|(_, session)| session)
    }

    /// The claims on the items from `first` to `last`, inclusive.
    pub fn between(&self, first: T, last: T) -> impl Iterator<Item = (T, SessionId)> + '_ {
        self.by_item.range((first, SessionId(0))..=(last, SessionId(u64::MAX))).copied()
    }

    /// Whether any session claims the item.
    pub fn claimed(&self, item: T) -> bool {
        self.of(item).next().is_some()
    }

    /// Number of pairs.
    pub fn len(&self) -> usize {
        self.by_item.len()
    }
}

/// Weak holds of one session.
#[derive(Debug, Default)]
struct WeakHolds {
    until: BootTime,
    inos: BTreeSet<Ino>,
    /// The session also holds [`Holds::recovered`].
    holds_recovered: bool,
    /// The session holds every orphan, because its open inodes are not all known.
    holds_all: bool,
}

/// The open inodes that the name server must track.
#[derive(Debug, Default)]
pub(super) struct Holds {
    open: Claims<Ino>,
    weak: BTreeMap<SessionId, WeakHolds>,
    /// Inodes without links, and the earliest time at which each may be freed.
    orphans: BTreeMap<Ino, BootTime>,
    /// The orphans from before the start of the server, which any earlier session may have open.
    recovered: BTreeSet<Ino>,
    /// See [`Holds::incomplete`].
    incomplete: BTreeSet<SessionId>,
}

impl Holds {
    /// The session has `ino` open. Returns false at the limit.
    pub fn open(&mut self, session: SessionId, ino: Ino, config: &Config) -> bool {
        self.open.add(session, ino, config.open_holds_per_session)
    }

    /// Makes room at the limit by ending the holds of a session on old linked inodes, except those
    /// that are being `removed`. Clients do not report the close of those, so most are obsolete.
    pub fn shed(&mut self, session: SessionId, removed: &BTreeSet<Ino>, config: &Config) {
        let is_linked = |ino: &Ino| !self.is_orphan(*ino) && !removed.contains(ino);
        let count = config.open_holds_per_session.div_ceil(SHED_PART);
        for ino in Vec::from_iter(self.of_session(session).filter(is_linked).take(count)) {
            self.open.remove(session, ino);
        }
        self.incomplete.insert(session);
    }

    /// The sessions that may have any inode open, because some of their holds were shed.
    pub fn incomplete(&self) -> impl Iterator<Item = SessionId> + '_ {
        self.incomplete.iter().copied()
    }

    /// The session has closed `ino`.
    pub fn close(&mut self, session: SessionId, ino: Ino) {
        self.open.remove(session, ino);
        if let Some(weak) = self.weak.get_mut(&session) {
            weak.inos.remove(&ino);
        }
    }

    /// The sessions that have `ino` open, excluding weak holds.
    pub fn of(&self, ino: Ino) -> impl Iterator<Item = SessionId> + '_ {
        self.open.of(ino)
    }

    /// The inodes that a session has open, excluding weak holds.
    pub fn of_session(&self, session: SessionId) -> impl Iterator<Item = Ino> + '_ {
        self.open.by_session.get(&session).into_iter().flatten().copied()
    }

    /// H7: adds weak holds on inodes that a lapsed session may have open: on all of them beyond the
    /// limits of promises. Returns whether the session has any.
    pub fn weaken(
        &mut self,
        session: SessionId,
        inos: Vec<Ino>,
        until: BootTime,
        config: &Config,
    ) -> bool {
        let is_incomplete = self.incomplete.contains(&session);
        if inos.is_empty() && !is_incomplete && !self.weak.contains_key(&session) {
            return false;
        }
        let left = config.promises_total.saturating_sub(self.counts().1);
        let weak = self.weak.entry(session).or_default();
        weak.until = until;
        let room = config.promises_per_session.saturating_sub(weak.inos.len()).min(left);
        weak.holds_all |= is_incomplete || inos.len() > room;
        weak.inos.append(&mut inos.into_iter().take(room).collect());
        true
    }

    /// Marks an orphan as one from before the start.
    pub fn recover(&mut self, ino: Ino) {
        self.recovered.insert(ino);
    }

    /// Adds weak holds on the orphans from before the start. Returns whether there are any.
    pub fn hold_recovered(&mut self, session: SessionId, until: BootTime) -> bool {
        if self.recovered.is_empty() {
            return false;
        }
        let weak = self.weak.entry(session).or_default();
        (weak.until, weak.holds_recovered) = (until, true);
        true
    }

    /// Ends the weak holds of a returned session at `by`, when it has reported its open inodes.
    pub fn shorten(&mut self, session: SessionId, by: BootTime) -> bool {
        let weak = self.weak.get_mut(&session);
        weak.is_some_and(|weak| {
            weak.until = weak.until.min(by);
            true
        })
    }

    /// Ends the session's weak holds if they have expired. Returns their inodes.
    pub fn end_weak(&mut self, now: BootTime, session: SessionId) -> Vec<Ino> {
        match self.weak.get(&session) {
            Some(weak) if weak.until <= now => self.drop_weak(session),
            _ => Vec::new(),
        }
    }

    fn drop_weak(&mut self, session: SessionId) -> Vec<Ino> {
        let Some(mut weak) = self.weak.remove(&session) else { return Vec::new() };
        if weak.holds_all {
            weak.inos.extend(self.orphans.keys());
        } else if weak.holds_recovered {
            weak.inos.extend(&self.recovered);
        }
        weak.inos.into_iter().collect()
    }

    /// Removes a session. Returns the inodes on which it had any hold.
    pub fn remove_session(&mut self, session: SessionId) -> Vec<Ino> {
        self.incomplete.remove(&session);
        let mut inos = self.open.clear(session);
        inos.extend(self.drop_weak(session));
        inos
    }

    /// Marks `ino` as unlinked. It is freed once `free_at` has passed and no hold remains.
    pub fn orphan(&mut self, ino: Ino, free_at: BootTime) {
        self.orphans.entry(ino).or_insert(free_at);
    }

    /// `ino` has a link again and must not be freed.
    pub fn linked(&mut self, ino: Ino) {
        self.remove_orphan(ino);
    }

    fn remove_orphan(&mut self, ino: Ino) -> bool {
        self.recovered.remove(&ino);
        self.orphans.remove(&ino).is_some()
    }

    /// Ends the grace period of orphans created well before `heard`, the time as of which every
    /// session has reported its open inodes.
    pub fn settled(&mut self, now: BootTime, heard: BootTime, config: &Config) -> Vec<Ino> {
        let made_by = heard.0.saturating_sub(ORPHAN_SETTLED) + config.orphan_grace;
        let waiting = self.orphans.iter_mut().filter(|(_, at)| **at > now && at.0 <= made_by);
        let settled = waiting.map(|(ino, free_at)| {
            *free_at = now;
            *ino
        });
        settled.collect()
    }

    /// Whether an orphan still waits for the sessions to report that they have it open.
    pub fn has_unsettled_orphans(&self, now: BootTime) -> bool {
        self.orphans.values().any(|free_at| *free_at > now)
    }

    /// Whether there are orphans.
    pub fn has_orphans(&self) -> bool {
        !self.orphans.is_empty()
    }

    /// Whether `ino` lost its last link and is not freed yet.
    pub fn is_orphan(&self, ino: Ino) -> bool {
        self.orphans.contains_key(&ino)
    }

    /// Removes `ino` and returns true if it is an orphan past its grace period without holds.
    pub fn free(&mut self, now: BootTime, ino: Ino) -> bool {
        let due = self.orphans.get(&ino).is_some_and(|free_at| *free_at <= now);
        due && !self.is_held(ino) && self.remove_orphan(ino)
    }

    /// The orphans that are not known to stay open.
    pub fn expiring_orphans(&self, now: BootTime) -> Vec<Ino> {
        let expiring = self.orphans.iter().filter(|(ino, at)| **at > now || !self.is_held(**ino));
        expiring.map(|(ino, _)| *ino).collect()
    }

    /// The orphans that any session holds.
    pub fn held_orphans(&self) -> BTreeSet<Ino> {
        self.orphans.keys().copied().filter(|ino| self.is_held(*ino)).collect()
    }

    /// The orphans that only lapsed sessions hold.
    pub fn weakly_held_orphans(&self) -> Vec<Ino> {
        let is_weak = |ino: &Ino| !self.open.claimed(*ino) && self.is_held(*ino);
        self.orphans.keys().copied().filter(is_weak).collect()
    }

    fn is_held(&self, ino: Ino) -> bool {
        let holds = |weak: &WeakHolds| {
            weak.holds_all
                || weak.inos.contains(&ino)
                || weak.holds_recovered && self.recovered.contains(&ino)
        };
        self.open.claimed(ino) || self.weak.values().any(holds)
    }

    /// Counts of open holds, weak holds and orphans.
    pub fn counts(&self) -> (usize, usize, usize) {
        let weak = self.weak.values().map(|w| w.inos.len()).sum();
        (self.open.len(), weak, self.orphans.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const SESSION: SessionId = SessionId(1);
    const START: BootTime = BootTime(Duration::ZERO);
    const LATER: BootTime = BootTime(Duration::from_secs(60));

    #[test]
    fn regression_open_orphan_is_held_during_its_grace_period() {
        let mut holds = Holds::default();
        holds.open(SESSION, Ino(5), &Config::default());
        [5, 6].into_iter().for_each(|ino| holds.orphan(Ino(ino), LATER));
        assert_eq!(holds.held_orphans(), [Ino(5)].into());
    }

    #[test]
    fn regression_lapsed_session_keeps_an_orphan_whose_hold_was_shed() {
        let (mut holds, config) = (Holds::default(), Config::default());
        holds.open(SESSION, Ino(5), &config);
        holds.shed(SESSION, &BTreeSet::new(), &config);
        assert!(holds.weaken(SESSION, Vec::new(), LATER, &config));
        holds.orphan(Ino(5), START);
        assert!(!holds.free(START, Ino(5)));
        assert_eq!(holds.end_weak(LATER, SESSION), [Ino(5)]);
        assert!(holds.free(LATER, Ino(5)));
    }

    #[test]
    fn absent_session_holds_only_recovered_orphans_and_only_for_a_time() {
        let mut holds = Holds::default();
        [5, 6].into_iter().for_each(|ino| holds.orphan(Ino(ino), START));
        holds.recover(Ino(5));
        assert!(holds.hold_recovered(SESSION, LATER));
        assert_eq!([5, 6].map(|ino| holds.free(START, Ino(ino))), [false, true]);
        assert_eq!(holds.end_weak(LATER, SESSION), [Ino(5)]);
        assert!(holds.free(LATER, Ino(5)));
        assert!(!holds.hold_recovered(SESSION, LATER));
    }
}
