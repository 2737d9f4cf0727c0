//! The directories in which their creator may have acknowledged exclusive creations that the server
//! lacks (`docs/internals/design/delegated-directories.md`).
//!
//! While the creator is reachable, its delegation protects those names. If its session lapses, the
//! directories are *abandoned* until it finishes them or the session ends.
//!
//! The batch of the change that begins the protection of a directory also stores its mark. The
//! record of a lapse says which of the marked directories are abandoned.

use super::inode_table::UnfinishedTable;
use super::lapses;
use crate::nameserver::op::Outcome;
use crate::storage::metadata::Read;
use dfs_core::attr::Kind;
use dfs_core::limits::UNFINISHED_MAX;
use dfs_core::{Ino, OpId, Result, SessionId};
use std::collections::{BTreeMap, HashMap, HashSet};

/// Also covers the directories that a client has finished since its last renewal.
const PER_SESSION_MAX: usize = 4 * UNFINISHED_MAX;

/// The unfinished directories of all sessions.
#[derive(Debug, Default)]
pub(crate) struct UnfinishedDirectories {
    by_session: HashMap<SessionId, BTreeMap<Ino, Directory>>,
    /// A part of those.
    abandoned: HashMap<Ino, SessionId>,
    /// Those that are being filled.
    pub(crate) marks: UnfinishedTable,
}

/// What a request says about the inode that it may create.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Creation {
    pub(crate) sid: SessionId,
    pub(crate) op: OpId,
    /// It is a `mkdir` of an unfinished directory.
    pub(crate) is_unfinished: bool,
    /// It creates a file with `O_EXCL`.
    pub(crate) is_exclusive: bool,
    /// Its client has acknowledged it.
    pub(crate) is_early: bool,
}

#[derive(Clone, Copy, Debug)]
struct Directory {
    /// The operation that has created it.
    op: OpId,
    /// It has had an exclusive creation, or its parent was unfinished. Until then its client waits.
    is_filling: bool,
}

impl UnfinishedDirectories {
    /// The directories that earlier leaders have stored for these sessions.
    pub(crate) fn load(store: &dyn Read, sids: impl Iterator<Item = SessionId>) -> Result<Self> {
        let mut all = Self { marks: UnfinishedTable::load(store, sids)?, ..Self::default() };
        for (dir, sid) in Vec::from_iter(all.marks.holders()) {
            all.add(sid, dir, OpId(0), true);
        }
        for (&sid, own) in &all.by_session {
            let abandoned = lapses::load_abandoned(store, sid)?.into_iter();
            all.abandoned
                .extend(abandoned.filter(|dir| own.contains_key(dir)).map(|dir| (dir, sid)));
        }
        Ok(all)
    }

    /// Records the outcome of a change, if it is a `mkdir`, a `symlink` or an `O_EXCL`.
    pub(crate) fn record(&mut self, creation: Creation, outcome: &Outcome) {
        let Outcome { dir: Some(dir), object: Some(made), created: true, .. } = outcome else {
            return;
        };
        let Creation { sid, op, is_unfinished, is_exclusive, is_early } = creation;
        if made.kind == Kind::File && !is_exclusive {
            return;
        }
        let is_filling = self.fill(sid, dir.ino) || is_early;
        if is_unfinished {
            self.add(sid, made.ino, op, is_filling);
            if self.abandoned_by(dir.ino) == Some(sid) {
                // Its own names may date from before the lapse too.
                self.abandoned.insert(made.ino, sid);
            }
        }
    }

    /// Records a new directory. Above the limit, the session's oldest one counts as finished.
    fn add(&mut self, sid: SessionId, dir: Ino, op: OpId, is_filling: bool) {
        let own = self.by_session.entry(sid).or_default();
        if own.len() >= PER_SESSION_MAX
            && let Some((oldest, _)) = own.pop_first()
        {
            self.abandoned.remove(&oldest);
            self.marks.set(oldest, None);
        }
        own.insert(dir, Directory { op, is_filling });
        self.marks.set(dir, is_filling.then_some(sid));
    }

    /// Records an exclusive creation in a directory. Returns whether that is unfinished.
    fn fill(&mut self, sid: SessionId, dir: Ino) -> bool {
        let own = self.by_session.get_mut(&sid).and_then(|own| own.get_mut(&dir));
        let Some(own) = own else { return false };
        own.is_filling = true;
        self.marks.set(dir, Some(sid));
        true
    }

    /// Finishes the directories of a session's operations before `below`, with some exceptions.
    /// Returns whether that has removed a mark.
    pub(crate) fn finish(&mut self, sid: SessionId, below: OpId, except: &[Ino]) -> bool {
        let except: HashSet<Ino> = except.iter().copied().collect();
        self.retain(sid, |dir, own, _| own.op >= below || except.contains(&dir))
    }

    /// Records a lapse, and returns the directories that the session abandons. A directory whose
    /// delegation had ended is finished, because a recall waits for all changes.
    pub(crate) fn abandon(
        &mut self,
        sid: SessionId,
        is_delegated: impl Fn(Ino) -> bool,
    ) -> Vec<Ino> {
        self.retain(sid, |dir, own, is_abandoned| {
            is_abandoned || own.is_filling && is_delegated(dir)
        });
        let dirs = Vec::from_iter(self.by_session.get(&sid).into_iter().flatten().map(|it| *it.0));
        self.abandoned.extend(dirs.iter().map(|dir| (*dir, sid)));
        dirs
    }

    /// The session that has abandoned a directory.
    pub(crate) fn abandoned_by(&self, dir: Ino) -> Option<SessionId> {
        self.abandoned.get(&dir).copied()
    }

    /// Finishes all directories of a session that has ended.
    pub(crate) fn forget(&mut self, sid: SessionId) {
        self.retain(sid, |_, _, _| false);
        self.marks.forget(sid);
    }

    /// `keeps` gets each directory of a session, and whether it is abandoned. Returns whether a
    /// mark was removed.
    fn retain(&mut self, sid: SessionId, keeps: impl Fn(Ino, Directory, bool) -> bool) -> bool {
        let Some(own) = self.by_session.get_mut(&sid) else { return false };
        let mut has_unmarked = false;
        own.retain(|dir, state| {
            let is_kept = keeps(*dir, *state, self.abandoned.contains_key(dir));
            if !is_kept {
                self.abandoned.remove(dir);
                self.marks.set(*dir, None);
                has_unmarked |= state.is_filling;
            }
            is_kept
        });
        if own.is_empty() {
            self.by_session.remove(&sid);
        }
        has_unmarked
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::metadata::{Batch, Durability, MemoryStore, MetaStore};
    use dfs_core::Seq;

    const A: SessionId = SessionId(1);

    /// Operation `n` has created directory `n`.
    fn created(count: u64) -> UnfinishedDirectories {
        let mut all = UnfinishedDirectories::default();
        (1..=count).for_each(|n| all.add(A, Ino(n), OpId(n), true));
        all
    }

    #[test]
    fn lapse_abandons_only_what_is_unfinished_and_delegated() {
        let mut all = created(5);
        all.finish(A, OpId(4), &[Ino(2), Ino(9)]);
        assert_eq!(all.abandoned_by(Ino(2)), None, "the session is alive");
        assert_eq!(all.abandon(A, |dir| dir != Ino(5)), [Ino(2), Ino(4)]);
        let abandoned = [1, 2, 4, 5, 9].map(|dir| all.abandoned_by(Ino(dir)).is_some());
        assert_eq!(abandoned, [false, true, true, false, false]);
    }

    #[test]
    fn directory_without_an_exclusive_creation_is_not_abandoned() {
        let mut all = UnfinishedDirectories::default();
        [1, 2].into_iter().for_each(|n| all.add(A, Ino(n), OpId(n), false));
        assert!(all.fill(A, Ino(2)) && !all.fill(A, Ino(3)));
        assert_eq!(all.abandon(A, |_| true), [Ino(2)]);
    }

    #[test]
    fn directory_stays_abandoned_until_it_is_finished_or_its_session_ends() {
        let mut all = created(2);
        all.abandon(A, |_| true);
        all.finish(A, OpId(3), &[Ino(2)]);
        assert_eq!(all.abandon(A, |_| false), [Ino(2)], "a second lapse");
        assert_eq!((all.abandoned_by(Ino(1)), all.abandoned_by(Ino(2))), (None, Some(A)));
        all.forget(A);
        assert!(all.abandoned.is_empty() && all.by_session.is_empty());
    }

    #[test]
    fn next_leader_finds_the_unfinished_and_the_abandoned_directories() {
        let (store, mut batch, mut all) = (MemoryStore::new(), Batch::default(), created(3));
        lapses::store(&mut batch, A, Seq(7), &all.abandon(A, |_| true));
        assert!(all.finish(A, OpId(2), &[]));
        [4, 5].into_iter().for_each(|n| all.add(A, Ino(n), OpId(n), n == 4));
        all.marks.save(&mut batch.answers);
        store.commit(0, Seq(1), &batch, Durability::Strict).unwrap();
        let mut all = UnfinishedDirectories::load(&store, [A, SessionId(2)].into_iter()).unwrap();
        let abandoned = [1, 2, 3, 4].map(|dir| all.abandoned_by(Ino(dir)).is_some());
        assert_eq!(abandoned, [false, true, true, false]);
        assert_eq!(all.abandon(A, |_| true), [2, 3, 4].map(Ino));
        assert_eq!(lapses::Lapses::load(&store, [A].into_iter()).unwrap().last(A), Seq(7));
        assert!(all.finish(A, OpId(1), &[]) && all.marks.holders().next().is_none());
    }

    #[test]
    fn directories_of_a_session_are_bounded() {
        let mut all = created(PER_SESSION_MAX as u64 + 1);
        assert_eq!(all.abandon(A, |_| true).len(), PER_SESSION_MAX);
    }
}
