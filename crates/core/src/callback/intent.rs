//! Intents: the locks that mutations take on keys, and their wait queues (H3, H4, H8, H9).
//!
//! A mutation acquires its keys one by one in [`IntentKey`] order, which prevents deadlock. Each
//! key is granted in FIFO order.

use crate::callback::event::{Item, MutationId};
use crate::callback::key::{Hold, IntentKey, Key};
use crate::{Ino, name::Name};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The holders and waiters of one key. Exists only while the key is held.
#[derive(Debug, Default)]
struct Slot {
    /// The key is held exclusively.
    exclusive: bool,
    holders: BTreeSet<MutationId>,
    queue: VecDeque<(MutationId, Hold)>,
}

impl Slot {
    fn admits(&self, hold: Hold) -> bool {
        self.holders.is_empty() || (hold == Hold::Shared && !self.exclusive)
    }

    fn admit(&mut self, m: MutationId, hold: Hold) {
        self.exclusive = hold == Hold::Exclusive;
        self.holders.insert(m);
    }
}

/// The keys of one mutation. It holds `keys[..held]` and waits for `keys[held]`.
#[derive(Debug)]
struct Claim {
    keys: Vec<(IntentKey, Hold)>,
    held: usize,
}

/// All intents of a name server.
#[derive(Debug, Default)]
pub(super) struct Intents {
    slots: BTreeMap<IntentKey, Slot>,
    claims: BTreeMap<MutationId, Claim>,
}

impl Intents {
    /// Starts taking `keys` for `m`; true when it has them all.
    pub fn begin(&mut self, m: MutationId, mut keys: Vec<(IntentKey, Hold)>) -> bool {
        keys.sort();
        // For a duplicate key, keep the stronger hold, which sorts last.
        keys.reverse();
        keys.dedup_by(|later, kept| later.0 == kept.0);
        keys.reverse();
        let old = self.claims.insert(m, Claim { keys, held: 0 });
        assert!(old.is_none(), "mutation {m} begins twice");
        self.advance(m)
    }

    /// Acquires further keys of `m` until one is unavailable. Returns true if it has them all.
    fn advance(&mut self, m: MutationId) -> bool {
        let claim = self.claims.get_mut(&m).expect("claim of a running mutation");
        while let Some((key, hold)) = claim.keys.get(claim.held) {
            let slot = self.slots.entry(key.clone()).or_default();
            if !slot.queue.is_empty() || !slot.admits(*hold) {
                slot.queue.push_back((m, *hold)); // H4
                return false;
            }
            slot.admit(m, *hold);
            claim.held += 1;
        }
        true
    }

    /// Whether `m` has all its keys.
    pub fn granted(&self, m: MutationId) -> bool {
        self.claims.get(&m).is_some_and(|c| c.held == c.keys.len())
    }

    /// Releases all keys of `m`. The caller must pass the result to [`Intents::wake`].
    pub fn release(&mut self, m: MutationId) -> Vec<IntentKey> {
        let Some(claim) = self.claims.remove(&m) else { return Vec::new() };
        let mut left = Vec::new();
        for (i, (key, _)) in claim.keys.into_iter().enumerate().take(claim.held + 1) {
            let slot = self.slots.get_mut(&key).expect("slot of a held or awaited key");
            if i < claim.held {
                slot.holders.remove(&m);
                slot.exclusive = false;
            } else {
                slot.queue.retain(|(waiting, _)| *waiting != m);
            }
            if slot.holders.is_empty() && slot.queue.is_empty() {
                self.slots.remove(&key);
            } else {
                left.push(key);
            }
        }
        left
    }

    /// Grants `keys` to their waiters. Returns the mutations that now hold all their keys.
    pub fn wake(&mut self, keys: Vec<IntentKey>) -> Vec<MutationId> {
        let mut granted = Vec::new();
        for key in keys {
            while let Some(slot) = self.slots.get_mut(&key) {
                let Some(&(m, hold)) = slot.queue.front() else { break };
                if !slot.admits(hold) {
                    break;
                }
                slot.queue.pop_front();
                slot.admit(m, hold);
                self.claims.get_mut(&m).expect("claim of a waiting mutation").held += 1;
                if self.advance(m) {
                    granted.push(m);
                }
            }
        }
        granted
    }

    /// The mutations that hold any key of an inode.
    pub fn holders(&self, ino: Ino) -> impl Iterator<Item = MutationId> + '_ {
        let slots = self.slots.range(IntentKey::Dir(ino)..=IntentKey::Attr(ino));
        slots.flat_map(|(_, slot)| slot.holders.iter().copied())
    }

    fn exclusive(&self, key: &IntentKey) -> bool {
        self.slots.get(key).is_some_and(|slot| slot.exclusive)
    }

    /// Whether a running mutation may change the state that a reader wants a promise on. For a
    /// directory, the reader saw `name`, or the whole listing if `name` is `None`.
    pub fn conflicts(&self, key: Key, name: Option<&Name>) -> bool {
        match (key, name) {
            (Key::Attr(ino), _) => self.slots.contains_key(&IntentKey::Attr(ino)),
            (Key::Dir(dir), Some(name)) => {
                self.exclusive(&IntentKey::Dir(dir))
                    || self.slots.contains_key(&IntentKey::Name(dir, name.clone()))
            }
            (Key::Dir(dir), None) => {
                let all = IntentKey::Dir(dir)..IntentKey::Attr(dir);
                self.slots.range(all).next().is_some()
            }
        }
    }

    /// Whether a running mutation may change what the origin of a committed one knows from its
    /// own change, which touched only names it held alone.
    pub fn conflicts_after_own(&self, key: Key) -> bool {
        match key {
            Key::Attr(_) => self.conflicts(key, None),
            Key::Dir(dir) => self.exclusive(&IntentKey::Dir(dir)),
        }
    }

    /// Whether `m` holds what it needs to change `item`.
    pub fn cover(&self, m: MutationId, item: &Item) -> bool {
        let held = |key: IntentKey, alone: bool| {
            let slot = self.slots.get(&key);
            slot.is_some_and(|s| s.holders.contains(&m) && (s.exclusive || !alone))
        };
        let attr = |ino: Ino| held(IntentKey::Attr(ino), false);
        match item {
            Item::Attr { ino } | Item::Data { ino, .. } | Item::Nlink0 { ino } => attr(*ino),
            Item::Undelegate { .. } => true,
            Item::DirAll { dir } => held(IntentKey::Dir(*dir), true),
            Item::DirNames { dir, names } => {
                names.iter().all(|n| held(IntentKey::Name(*dir, n.clone()), true))
            }
        }
    }
}
