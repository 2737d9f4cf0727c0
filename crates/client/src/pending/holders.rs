//! The programs that rely on exclusive locks (`docs/internals/design/lost-locks.md`).
//!
//! It executes [`dfs_core::loss::Holds`], and records each hold in the handover table and in the
//! journal. Its lock is taken after that of a file or of the queue, and before the journal's.

use super::journal::{HoldEntry, Record, Slot};
use super::queue::Queue;
use crate::handover::{Key, Kind};
use dfs_core::loss::{Hold, Holds};
use dfs_core::{Code, FsError, Ino, Seq, sqlite};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// The holds in the journal. Its other slots are for changes.
const JOURNALED_MAX: usize = 256;

/// The holds of one mount.
#[derive(Debug)]
pub(crate) struct Holders {
    state: Mutex<State>,
    queue: Arc<Queue>,
    /// The device number of the mount, as `major:minor`.
    pub(crate) device: OnceLock<String>,
    /// The thread that has last made a change under a lock, with its process and the ancestors.
    pub(crate) last_lineage: Mutex<(u32, Vec<u32>)>,
}

#[derive(Debug, Default)]
struct State {
    holds: Holds,
    /// By inode and owner.
    recorded: BTreeMap<(Ino, u64), (HoldEntry, Option<Slot>)>,
    /// The lost holds in the journal of an earlier mount.
    earlier: Vec<(HoldEntry, Slot)>,
}

/// The error of a change that a lost lock stops.
pub(crate) fn stopped(path: impl std::fmt::Display) -> FsError {
    FsError::new(Code::Io, format!("the program has lost its lock on {path}, and must release it"))
}

impl Holders {
    /// The holds that the handover table lists. They count as held until they are updated.
    pub(super) fn new(queue: &Arc<Queue>) -> Holders {
        let mut state = State::default();
        for (_, entry) in queue.table.all::<HoldEntry>(Kind::Hold) {
            state.holds.begin(entry.hold(), 0);
            state.recorded.insert(entry.key(), (entry, None));
        }
        let (state, queue) = (Mutex::new(state), Arc::clone(queue));
        Holders { state, queue, device: OnceLock::new(), last_lineage: Mutex::default() }
    }

    /// Reads the holds.
    pub(crate) fn with<T>(&self, read: impl FnOnce(&Holds) -> T) -> T {
        read(&self.state.lock().holds)
    }

    /// The recorded inodes and owners, and whether each has lost its locks.
    pub(crate) fn recorded(&self) -> Vec<((Ino, u64), bool)> {
        self.state.lock().recorded.iter().map(|(key, (entry, _))| (*key, entry.is_lost)).collect()
    }

    /// Adds the hold of a granted lock.
    pub(crate) fn begin(&self, entry: HoldEntry) {
        let mut state = self.state.lock();
        state.holds.begin(entry.hold(), self.queue.advance());
        self.record(&mut state, entry);
    }

    /// Ends the hold of an owner that no longer `holds` an exclusive lock, and its lost hold if it
    /// no longer `has_lost` one. Returns whether it had a hold.
    pub(crate) fn update(&self, key: (Ino, u64), holds: bool, has_lost: bool) -> bool {
        let all = &mut self.state.lock().holds;
        if has_lost || !all.is_open(key) {
            return false;
        }
        let position = self.queue.advance();
        all.release_lost(key, position);
        if !holds {
            all.release(key, position);
        }
        true
    }

    /// Records the lapse in which the locks on a file were lost. Call it before `lose`.
    pub(crate) fn set_lapse(&self, ino: Ino, lapse: Seq) {
        self.state.lock().holds.set_lapse(ino, lapse);
    }

    /// Records the loss of some holds. `processes` are the running ones.
    pub(crate) fn lose(
        &self,
        is_meant: impl Fn(&Hold) -> bool,
        processes: BTreeSet<u32>,
    ) -> Vec<Hold> {
        let mut state = self.state.lock();
        let lost = state.holds.lose(is_meant, self.queue.advance(), &Arc::new(processes));
        for hold in &lost {
            if let Some((entry, _)) = state.recorded.get(&(hold.ino, hold.owner)) {
                let entry = HoldEntry { is_lost: true, ..entry.clone() };
                self.record(&mut state, entry);
            }
        }
        lost
    }

    /// The position of the latest loss, or 0.
    pub(crate) fn last_loss(&self) -> u64 {
        self.with(|holds| holds.lost().next_back().map_or(0, |hold| hold.lost_at))
    }

    fn record(&self, state: &mut State, entry: HoldEntry) {
        let (key, has_room) = (entry.key(), state.recorded.len() < JOURNALED_MAX);
        let (known, slot) = state.recorded.entry(key).or_default();
        if *known != entry {
            self.queue.table.put(Key(Kind::Hold, key.0.0, key.1), || entry.clone());
            if has_room || slot.is_some() {
                self.queue.journal.write(slot, Record::of_hold(entry.clone()));
            }
            *known = entry;
        }
    }

    /// Takes over a hold from the journal of an earlier daemon.
    pub(crate) fn inherit(&self, entry: HoldEntry, slot: Slot) {
        let State { recorded, earlier, .. } = &mut *self.state.lock();
        match recorded.get_mut(&entry.key()) {
            Some((current, own)) => {
                self.queue.journal.clear(own.replace(slot));
                self.queue.journal.write(own, Record::of_hold(current.clone()));
            }
            None if entry.is_lost => earlier.push((entry, slot)),
            None => self.queue.journal.clear(Some(slot)),
        }
    }

    /// Whether a user, as the server knows it, has lost a lock. The unconfirmed changes of an
    /// earlier daemon name no process.
    pub(crate) fn has_stopped(&self, user: u32) -> bool {
        let state = self.state.lock();
        let own = state.recorded.values().map(|(entry, _)| entry);
        own.chain(state.earlier.iter().map(|(entry, _)| entry))
            .any(|entry| entry.is_lost && entry.user == user)
    }

    /// Whether a lock that an earlier mount has lost rejects the unsaved data of a user's file.
    pub(crate) fn rejects_earlier(&self, user: u32, ino: Ino, path: &[u8]) -> bool {
        let state = self.state.lock();
        let lost = || state.earlier.iter().map(|(entry, _)| entry);
        let is_locked = |entry: &HoldEntry| {
            entry.ino == ino.0 || sqlite::database_name(&entry.path) == sqlite::database_name(path)
        };
        let is_below = |entry: &HoldEntry| {
            let dir = entry.path.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
            let are_known = path.starts_with(b"/") && entry.path.starts_with(b"/");
            !are_known || path.starts_with(&entry.path[..dir])
        };
        !lost().any(is_locked) && lost().any(|entry| entry.user == user && is_below(entry))
    }

    /// Whether [`retire`](Self::retire) may have something to remove.
    pub(crate) fn has_released(&self) -> bool {
        let State { holds, recorded, earlier } = &*self.state.lock();
        !earlier.is_empty() || recorded.keys().any(|key| !holds.is_open(*key))
    }

    /// Forgets the released holds, given that all work before `position` is settled.
    pub(crate) fn retire(&self, position: u64) {
        let State { holds, recorded, earlier } = &mut *self.state.lock();
        holds.retire(position);
        let needed = holds.at_risk().chain(holds.lost().filter(|it| it.span.end > position));
        let needed = BTreeSet::from_iter(needed.map(|hold| (hold.ino, hold.owner)));
        for ((ino, owner), (_, slot)) in recorded.extract_if(.., |key, _| !needed.contains(key)) {
            self.queue.table.remove(Key(Kind::Hold, ino.0, owner));
            self.queue.journal.clear(slot);
        }
        if position > 0 {
            earlier.drain(..).for_each(|(_, slot)| self.queue.journal.clear(Some(slot)));
        }
    }
}
