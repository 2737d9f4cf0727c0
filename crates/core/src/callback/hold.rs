//! What keeps an inode without links alive (PROTOCOL 3.6, I19, I20), and pinned versions (4.3).
//!
//! An orphan hold is an open hold on an inode that has lost its last link: one record serves both.
//! A weak hold is what is left of an attribute promise when its session lapses.

use crate::callback::event::Config;
use crate::limits::ORPHAN_SETTLED;
use crate::{BootTime, Ino, SessionId};
use std::collections::{BTreeMap, BTreeSet};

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
#[derive(Debug)]
struct WeakHolds {
    until: BootTime,
    inos: BTreeSet<Ino>,
}

/// The open inodes that the name server must track.
#[derive(Debug, Default)]
pub(super) struct Holds {
    open: Claims<Ino>,
    weak: BTreeMap<SessionId, WeakHolds>,
    /// Inodes without links, and the earliest time at which each may be freed.
    orphans: BTreeMap<Ino, BootTime>,
}

impl Holds {
    /// The session has `ino` open.
    pub fn open(&mut self, session: SessionId, ino: Ino, config: &Config) {
        self.open.add(session, ino, config.open_holds_per_session);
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

    /// H7: adds weak holds on inodes that a lapsed session may have open, up to a total of
    /// `promises_per_session`. Returns whether the session has any.
    pub fn weaken(
        &mut self,
        session: SessionId,
        inos: Vec<Ino>,
        until: BootTime,
        config: &Config,
    ) -> bool {
        if inos.is_empty() && !self.weak.contains_key(&session) {
            return false;
        }
        let empty = || WeakHolds { until, inos: BTreeSet::new() };
        let weak = self.weak.entry(session).or_insert_with(empty);
        weak.until = until;
        let room = config.promises_per_session.saturating_sub(weak.inos.len());
        weak.inos.extend(inos.into_iter().take(room));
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
        self.weak.remove(&session).map_or_else(Vec::new, |weak| weak.inos.into_iter().collect())
    }

    /// Removes a session. Returns the inodes on which it had any hold.
    pub fn remove_session(&mut self, session: SessionId) -> Vec<Ino> {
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
        self.orphans.remove(&ino);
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
        due && !self.is_held(ino) && self.orphans.remove(&ino).is_some()
    }

    /// The orphans that are not known to stay open.
    pub fn expiring_orphans(&self, now: BootTime) -> Vec<Ino> {
        let expiring = self.orphans.iter().filter(|(ino, at)| **at > now || !self.is_held(**ino));
        expiring.map(|(ino, _)| *ino).collect()
    }

    /// The orphans that are held beyond the grace period, or only by lapsed sessions.
    pub fn held_orphans(&self, now: BootTime) -> BTreeSet<Ino> {
        let held = self.orphans.iter().filter(|(ino, at)| **at <= now && self.is_held(**ino));
        held.map(|(ino, _)| *ino).chain(self.weakly_held_orphans()).collect()
    }

    /// The orphans that only lapsed sessions hold.
    pub fn weakly_held_orphans(&self) -> Vec<Ino> {
        let is_weak = |ino: &Ino| !self.open.claimed(*ino) && self.is_held(*ino);
        self.orphans.keys().copied().filter(is_weak).collect()
    }

    fn is_held(&self, ino: Ino) -> bool {
        self.open.claimed(ino) || self.weak.values().any(|weak| weak.inos.contains(&ino))
    }

    /// Counts of open holds, weak holds and orphans.
    pub fn counts(&self) -> (usize, usize, usize) {
        let weak = self.weak.values().map(|w| w.inos.len()).sum();
        (self.open.len(), weak, self.orphans.len())
    }
}
