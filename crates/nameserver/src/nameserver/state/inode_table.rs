//! The stored form of delegations and of unfinished directories, from which the next leader
//! restores them (`docs/internals/formats.md`).
//!
//! Each session has an array of slots. It is stored in pages among the session's replies, and is
//! deleted with them. Pages are numbered without gaps, and free slots are reused.
//!
//! The store can name an inode for several sessions, because the pages of a session that has just
//! ended are not written again. The slot with the highest version applies.

use crate::storage::metadata::Read;
use dfs_core::{Ino, OpId, Result, SessionId};
use std::collections::{BTreeMap, BTreeSet};

const PAGE_SLOTS: usize = 64;
/// The table is not checked for ended delegations while it has at most this many.
const SWEEP_MIN: usize = 8192;

/// The inodes that may be delegated. Its pages follow those of lookups.
pub type DelegationTable = InodeTable<{ 3 << 61 }>;
/// The unfinished directories whose names are protected.
pub type UnfinishedTable = InodeTable<{ 7 << 60 }>;

/// The inodes of each session as the store has them, or will have them after the next save. Page
/// `n` is stored under the operation number `FIRST_PAGE + n`.
#[derive(Debug, Default)]
pub struct InodeTable<const FIRST_PAGE: u64> {
    sessions: BTreeMap<SessionId, Slots>,
    /// The session and slot of each inode.
    positions: BTreeMap<Ino, (SessionId, usize)>,
    /// The pages that are newer than the store, with the version of their last change.
    modified: BTreeMap<(SessionId, usize), u64>,
    /// Counts the changes, across all leaders.
    version: u64,
    /// The changes up to this version are durable.
    durable: u64,
    /// The number of inodes that the last sweep left.
    swept: usize,
}

#[derive(Debug, Default)]
struct Slots {
    all: Vec<Slot>,
    free: BTreeSet<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    ino: Ino,
    /// The version of the table that filled the slot.
    version: u64,
}

const FREE: Slot = Slot { ino: Ino(0), version: 0 };

fn encode(slots: &[Slot]) -> Vec<u8> {
    slots.iter().flat_map(|slot| [slot.ino.0, slot.version]).flat_map(u64::to_le_bytes).collect()
}

impl<const FIRST_PAGE: u64> InodeTable<FIRST_PAGE> {
    fn key_of(sid: SessionId, page: usize) -> (SessionId, OpId) {
        (sid, OpId(FIRST_PAGE + page as u64))
    }

    /// The slots of a session. Only the last page can be short.
    fn read_slots(store: &dyn Read, sid: SessionId) -> Result<Vec<Slot>> {
        let mut slots = Vec::new();
        loop {
            let (sid, op) = Self::key_of(sid, slots.len() / PAGE_SLOTS);
            let page = store.answer(sid, op)?.unwrap_or_default();
            let numbers = page.as_chunks::<8>().0.as_chunks::<2>().0;
            let numbers = numbers.iter().map(|slot| slot.map(u64::from_le_bytes));
            slots.extend(numbers.map(|[ino, version]| Slot { ino: Ino(ino), version }));
            if page.len() != PAGE_SLOTS * 16 {
                return Ok(slots);
            }
        }
    }

    /// Reads the pages of these sessions. Fails as the store does.
    pub fn load(store: &dyn Read, sessions: impl IntoIterator<Item = SessionId>) -> Result<Self> {
        let (mut table, mut filled) = (Self::default(), Vec::new());
        for sid in sessions {
            let all = Self::read_slots(store, sid)?;
            let mut free = BTreeSet::new();
            for (index, slot) in all.iter().enumerate() {
                match *slot {
                    FREE => drop(free.insert(index)),
                    Slot { ino, version } => filled.push((version, ino, sid, index)),
                }
            }
            table.sessions.insert(sid, Slots { all, free });
        }
        filled.sort_unstable();
        table.version = filled.last().map_or(0, |(version, ..)| *version);
        table.durable = table.version;
        for (_, ino, sid, index) in filled {
            table.set(ino, None);
            table.positions.insert(ino, (sid, index));
        }
        Ok(table)
    }

    /// The session for which an inode is recorded.
    pub fn holder(&self, ino: Ino) -> Option<SessionId> {
        self.positions.get(&ino).map(|(sid, _)| *sid)
    }

    /// All recorded inodes and their sessions.
    pub fn holders(&self) -> impl Iterator<Item = (Ino, SessionId)> + '_ {
        self.positions.iter().map(|(ino, (sid, _))| (*ino, *sid))
    }

    /// Records the holder of an inode, or that it has none.
    pub fn set(&mut self, ino: Ino, holder: Option<SessionId>) {
        if self.holder(ino) == holder {
            return;
        }
        self.version += 1;
        if let Some((sid, index)) = self.positions.remove(&ino) {
            let slots = self.sessions.get_mut(&sid).expect("the session of a slot");
            slots.all[index] = FREE;
            slots.free.insert(index);
            self.modified.insert((sid, index / PAGE_SLOTS), self.version);
        }
        if let Some(sid) = holder {
            let slots = self.sessions.entry(sid).or_default();
            let index = slots.free.pop_first().unwrap_or(slots.all.len());
            slots.all.resize(slots.all.len().max(index + 1), FREE);
            slots.all[index] = Slot { ino, version: self.version };
            self.positions.insert(ino, (sid, index));
            self.modified.insert((sid, index / PAGE_SLOTS), self.version);
        }
    }

    /// Frees the slots of ended delegations, if the table has doubled since the last sweep.
    pub fn sweep(&mut self, is_held: impl Fn(Ino, SessionId) -> bool) {
        if self.positions.len() <= SWEEP_MIN.max(2 * self.swept) {
            return;
        }
        let ended: Vec<_> = self.holders().filter(|(ino, sid)| !is_held(*ino, *sid)).collect();
        ended.into_iter().for_each(|(ino, _)| self.set(ino, None));
        self.swept = self.positions.len();
    }

    /// Forgets a closed session, whose pages the store deletes.
    pub fn forget(&mut self, sid: SessionId) {
        let Some(slots) = self.sessions.remove(&sid) else { return };
        for slot in slots.all.iter().filter(|slot| **slot != FREE) {
            self.positions.remove(&slot.ino);
        }
        self.modified.retain(|(of, _), _| *of != sid);
    }

    /// Whether a delegation of this inode is recorded but not yet durable.
    pub fn is_pending(&self, ino: Ino) -> bool {
        let version = |(sid, index): &(SessionId, usize)| self.sessions[sid].all[*index].version;
        self.positions.get(&ino).map(version).is_some_and(|version| version > self.durable)
    }

    /// Whether the store lacks a change.
    pub fn is_modified(&self) -> bool {
        !self.modified.is_empty()
    }

    /// Adds all modified pages to the rows of a batch, and returns their version. A page stays
    /// modified until [`saved`](Self::saved), so a failed commit leaves no gap.
    pub fn save(&self, answers: &mut BTreeMap<(SessionId, OpId), Vec<u8>>) -> u64 {
        for &(sid, page) in self.modified.keys() {
            let slots = self.sessions[&sid].all.chunks(PAGE_SLOTS).nth(page);
            answers.insert(Self::key_of(sid, page), encode(slots.expect("a modified page")));
        }
        self.version
    }

    /// Notes that the pages of `version` are committed.
    pub fn saved(&mut self, version: u64, is_durable: bool) {
        self.modified.retain(|_, changed| *changed > version);
        if is_durable {
            self.durable = self.durable.max(version);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::metadata::{Batch, Durability, MemoryStore, MetaStore};
    use dfs_core::Seq;

    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);

    /// Commits the modified pages, and returns their number.
    fn save(table: &mut DelegationTable, store: &MemoryStore) -> usize {
        let mut batch = Batch::default();
        let version = table.save(&mut batch.answers);
        store.commit(0, Seq(1), &batch, Durability::Strict).unwrap();
        table.saved(version, true);
        batch.answers.len()
    }

    fn load(store: &MemoryStore) -> DelegationTable {
        DelegationTable::load(store, [A, B]).unwrap()
    }

    #[test]
    fn delegations_are_read_back_and_free_slots_are_reused() {
        for count in [1, 63, 64, 65, 128, 200] {
            let (mut table, store) = (DelegationTable::default(), MemoryStore::new());
            (1..=count).for_each(|ino| table.set(Ino(ino << 20), Some(A)));
            assert_eq!(save(&mut table, &store), (count as usize).div_ceil(PAGE_SLOTS));
            table.set(Ino(1 << 20), Some(B));
            assert_eq!(save(&mut table, &store), 2);
            table.set(Ino(1 << 20), Some(B));
            assert!(!table.is_modified());
            let mut again = load(&store);
            assert!(again.holders().eq(table.holders()) && !again.is_modified());
            again.set(Ino(7), Some(A));
            assert_eq!(again.sessions[&A].all.len(), count as usize);
        }
    }

    #[test]
    fn later_holder_wins_over_a_session_whose_end_was_not_stored() {
        for (first, second) in [(A, B), (B, A)] {
            let (mut table, store) = (DelegationTable::default(), MemoryStore::new());
            table.set(Ino(5), Some(first));
            save(&mut table, &store);
            table = load(&store);
            table.set(Ino(6), Some(first));
            table.forget(first);
            table.set(Ino(5), Some(second));
            assert_eq!(save(&mut table, &store), 1, "a closed session gets no rows");
            assert!(load(&store).holders().eq([(Ino(5), second)]));
        }
    }

    #[test]
    fn delegation_is_pending_until_a_durable_commit_has_it() {
        let mut table = DelegationTable::default();
        table.set(Ino(5), Some(A));
        let version = table.save(&mut BTreeMap::new());
        table.set(Ino(6), Some(A));
        table.saved(version, false);
        assert!(table.is_pending(Ino(5)));
        table.saved(version, true);
        assert!(!table.is_pending(Ino(5)) && table.is_pending(Ino(6)) && table.is_modified());
    }

    #[test]
    fn ended_delegations_are_swept_when_the_table_has_doubled() {
        let (mut table, many) = (DelegationTable::default(), SWEEP_MIN as u64 + 2);
        (1..=many).for_each(|ino| table.set(Ino(ino), Some(A)));
        table.sweep(|ino, _| ino != Ino(1));
        assert_eq!((table.holder(Ino(1)), table.holder(Ino(2))), (None, Some(A)));
        table.sweep(|_, _| false);
        assert_eq!(table.holders().count(), SWEEP_MIN + 1);
    }
}
