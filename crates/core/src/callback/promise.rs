//! The promise table: the sessions to notify before each key changes (H1, H5, H8).
//!
//! Two ordered indexes, by key and by session, take about 60 bytes per promise. A promise that a
//! push consumes stays until the ack. Until then the client may serve from its cache, so further
//! mutations must wait for it too.

use crate::callback::key::{Key, PackedKey};
use crate::{Ino, SessionId};
use std::collections::{BTreeMap, BTreeSet};

/// The promises of one session.
#[derive(Debug, Default)]
struct SessionPromises {
    /// The value of `issued` when each promise was issued or last confirmed.
    keys: BTreeMap<PackedKey, u64>,
    /// The promises being consumed, each with the number of its push.
    consumed: BTreeMap<PackedKey, u64>,
}

/// All promises of a name server.
#[derive(Debug, Default)]
pub(super) struct Promises {
    by_key: BTreeSet<(PackedKey, SessionId)>,
    by_session: BTreeMap<SessionId, SessionPromises>,
    /// Delegated directories and their holders. A delegation never outlives its promise.
    delegated: BTreeMap<Ino, SessionId>,
    issued: u64,
}

impl Promises {
    /// Records or confirms a promise. A confirmed promise survives the ack of an earlier push.
    pub fn issue(&mut self, session: SessionId, key: Key) {
        let key = PackedKey::from(key);
        self.issued += 1;
        let held = self.by_session.entry(session).or_default();
        held.consumed.remove(&key);
        if held.keys.insert(key, self.issued).is_none() {
            self.by_key.insert((key, session));
        }
    }

    /// Whether the session has it.
    pub fn has(&self, session: SessionId, key: Key) -> bool {
        self.by_key.contains(&(key.into(), session))
    }

    /// Whether the session has it, and no push is consuming it.
    pub fn is_intact(&self, session: SessionId, key: Key) -> bool {
        let (held, key) = (self.by_session.get(&session), PackedKey::from(key));
        held.is_some_and(|held| held.keys.contains_key(&key) && !held.consumed.contains_key(&key))
    }

    /// Removes a promise. Returns whether it existed.
    pub fn remove(&mut self, session: SessionId, key: Key) -> bool {
        let key = PackedKey::from(key);
        if !self.by_key.remove(&(key, session)) {
            return false;
        }
        self.not_promised(session, key);
        let held = self.by_session.get_mut(&session).expect("session of a promise");
        held.keys.remove(&key);
        held.consumed.remove(&key);
        if held.keys.is_empty() {
            self.by_session.remove(&session);
        }
        true
    }

    /// Records that push `number` consumes a promise.
    pub fn consume(&mut self, session: SessionId, key: Key, number: u64) {
        let held = self.by_session.get_mut(&session).expect("session of a promise");
        held.consumed.insert(key.into(), number);
    }

    /// Handles the ack of push `number`: ends the promise unless it was since confirmed or consumed
    /// again.
    pub fn settle(&mut self, session: SessionId, key: Key, number: u64) {
        let held = self.by_session.get(&session);
        if held.and_then(|h| h.consumed.get(&key.into())) == Some(&number) {
            self.remove(session, key);
        }
    }

    /// Removes all promises of a session. Returns the inodes whose attributes were promised.
    pub fn clear(&mut self, session: SessionId) -> Vec<Ino> {
        let held = self.by_session.remove(&session).unwrap_or_default();
        let mut inos = Vec::new();
        for key in held.keys.into_keys() {
            self.by_key.remove(&(key, session));
            self.not_promised(session, key);
            if let Key::Attr(ino) = key.into() {
                inos.push(ino);
            }
        }
        inos
    }

    fn not_promised(&mut self, session: SessionId, key: PackedKey) {
        if let Key::Dir(dir) = key.into() {
            self.undelegate(session, dir);
        }
    }

    /// Delegates a directory whose names are promised to the session.
    pub fn delegate_to(&mut self, session: SessionId, dir: Ino) {
        debug_assert!(self.has(session, Key::Dir(dir)), "a delegation without promise");
        self.delegated.insert(dir, session);
    }

    /// The session that holds the delegation of a directory.
    pub fn delegate(&self, dir: Ino) -> Option<SessionId> {
        self.delegated.get(&dir).copied()
    }

    /// All delegated directories and their holders.
    pub fn delegations(&self) -> Vec<(Ino, SessionId)> {
        self.delegated.iter().map(|(dir, session)| (*dir, *session)).collect()
    }

    /// Ends the session's delegation of a directory, if it has it.
    pub fn undelegate(&mut self, session: SessionId, dir: Ino) {
        if self.delegate(dir) == Some(session) {
            self.delegated.remove(&dir);
        }
    }

    /// The sessions that have a promise on `key`, by ID.
    pub fn holders(&self, key: Key) -> impl Iterator<Item = SessionId> + '_ {
        let key = PackedKey::from(key);
        let all = (key, SessionId(0))..=(key, SessionId(u64::MAX));
        self.by_key.range(all).map(|(_, session)| *session)
    }

    /// The `count` least recently confirmed promises of a session, oldest first, excluding those
    /// being consumed.
    pub fn oldest(&self, session: SessionId, count: usize) -> Vec<Key> {
        let Some(held) = self.by_session.get(&session) else { return Vec::new() };
        let unused = held.keys.iter().filter(|(key, _)| !held.consumed.contains_key(key));
        let mut by_age: Vec<(u64, PackedKey)> = unused.map(|(key, at)| (*at, *key)).collect();
        if count < by_age.len() {
            by_age.select_nth_unstable(count);
            by_age.truncate(count);
        }
        by_age.sort_unstable();
        by_age.into_iter().map(|(_, key)| key.into()).collect()
    }

    /// Promises of one session.
    pub fn count(&self, session: SessionId) -> usize {
        self.by_session.get(&session).map_or(0, |held| held.keys.len())
    }

    /// Number of promises across all sessions.
    pub fn total(&self) -> usize {
        self.by_key.len()
    }

    /// The session with the most promises.
    pub fn largest(&self) -> Option<SessionId> {
        let counts = self.by_session.iter().map(|(session, held)| (held.keys.len(), *session));
        counts.max().map(|(_, session)| session)
    }
}
