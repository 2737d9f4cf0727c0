//! The server's side of lock rights (`docs/internals/design/cached-locks.md`).
//!
//! The holder of a right grants the locks of one inode itself. The table keeps the locks that it had
//! at the grant, because the holder may never use the right. To other sessions, every byte counts as
//! locked until the right is returned or revoked.

use super::recent::Recent;
use super::table::LockTable;
use super::{Effect, Kind, Owner, RecordLock};
use crate::range::Range;
use crate::{BootTime, Ino, SessionId};
use std::collections::BTreeMap;

/// The most locks that a client holds under one right.
pub const LOCKS_PER_RIGHT: usize = 64;

/// The most rights of one session. With [`LOCKS_PER_RIGHT`], it bounds the unreported locks.
const RIGHTS_PER_SESSION: usize = 256;

/// A session's right to grant the locks of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Right {
    /// The inode.
    pub ino: Ino,
    /// The holder.
    pub session: SessionId,
    /// Never 0, and never used again.
    pub id: u64,
    /// When it was first recalled.
    pub recalled: Option<BootTime>,
}

impl Right {
    /// The lock that covers everything that the holder may have locked.
    pub(super) fn as_lock(&self) -> RecordLock {
        let (owner, kind) = (Owner { session: self.session, owner: 0 }, Kind::Any);
        RecordLock { owner, kind, pid: 0, exclusive: true, one_client: false, range: Range::ALL }
    }
}

/// The rights of all sessions, and the history that decides on new ones.
#[derive(Debug, Default)]
pub(super) struct Rights {
    by_inode: BTreeMap<Ino, Right>,
    counts: BTreeMap<SessionId, usize>,
    /// The recalls that the caller has not taken yet.
    recalls: Vec<Right>,
    /// The last session that has requested or released a lock.
    last_user: Recent<SessionId>,
    contended: Recent<()>,
}

impl Rights {
    pub(super) fn get(&self, ino: Ino) -> Option<&Right> {
        self.by_inode.get(&ino)
    }

    /// The right on an inode, unless `session` holds it.
    pub(super) fn of_other(&self, ino: Ino, session: SessionId) -> Option<&Right> {
        self.get(ino).filter(|right| right.session != session)
    }

    /// Records a request. An inode that two sessions use in turn is contended.
    pub(super) fn record_use(&mut self, now: BootTime, ino: Ino, session: SessionId) {
        if self.last_user.get(now, ino).is_some_and(|last| last != session) {
            self.record_contention(now, ino);
        }
        self.last_user.set(now, ino, session);
    }

    pub(super) fn record_contention(&mut self, now: BootTime, ino: Ino) {
        self.contended.set(now, ino, ());
    }

    pub(super) fn recall(&mut self, now: BootTime, ino: Ino) {
        if let Some(right) = self.by_inode.get_mut(&ino).filter(|it| it.recalled.is_none()) {
            right.recalled = Some(now);
            self.recalls.push(*right);
        }
    }

    /// Ends the right on an inode if `session` holds it.
    pub(super) fn remove(&mut self, ino: Ino, session: SessionId) {
        if self.get(ino).is_some_and(|right| right.session == session) {
            self.by_inode.remove(&ino);
            match self.counts.get_mut(&session) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.counts.remove(&session)),
            }
        }
    }
}

impl LockTable {
    /// Grants a right with this `id`, if the session is the only recent user of the inode's locks.
    pub fn grant_right(&mut self, now: BootTime, ino: Ino, session: SessionId, id: u64) -> bool {
        if self.rights.get(ino).is_some() {
            // The holder has missed the grant, or this request is a late duplicate.
            self.rights.recall(now, ino);
            return false;
        }
        let count = self.rights.counts.get(&session).copied().unwrap_or(0);
        let is_contended = self.rights.contended.get(now, ino).is_some();
        if is_contended || count >= RIGHTS_PER_SESSION || !self.is_sole_user(ino, session) {
            return false;
        }
        self.rights.counts.insert(session, count + 1);
        self.rights.by_inode.insert(ino, Right { ino, session, id, recalled: None });
        self.update_usage(ino, session);
        true
    }

    /// Ends a right, unless it has already ended. `locks` are those that the session holds now, or
    /// `None` if it has not used the right.
    pub fn return_right(
        &mut self,
        ino: Ino,
        (session, id): (SessionId, u64),
        locks: Option<&[RecordLock]>,
    ) -> Vec<Effect> {
        let mut out = Vec::new();
        if self.rights.get(ino).is_some_and(|right| (right.session, right.id) == (session, id)) {
            self.rights.remove(ino, session);
            self.resume_after_right(ino, session, locks, &mut out);
        }
        out
    }

    /// Recalls the right on an inode because another client needs its locks, and delays new ones.
    pub fn contend_for_right(&mut self, now: BootTime, ino: Ino) {
        self.rights.record_contention(now, ino);
        self.rights.recall(now, ino);
    }

    /// Recalls the right on an inode, if there is one.
    pub fn recall_right(&mut self, now: BootTime, ino: Ino) {
        self.rights.recall(now, ino);
    }

    /// Recalls all rights of a session, including those that were recalled before.
    pub fn recall_rights_of(&mut self, now: BootTime, session: SessionId) {
        let Rights { by_inode, recalls, .. } = &mut self.rights;
        for right in by_inode.values_mut().filter(|right| right.session == session) {
            right.recalled.get_or_insert(now);
            recalls.push(*right);
        }
    }

    /// The recalls to send. The caller takes them after every change of the table.
    pub fn take_recalls(&mut self) -> Vec<Right> {
        std::mem::take(&mut self.rights.recalls)
    }

    /// The right on an inode.
    pub fn right(&self, ino: Ino) -> Option<Right> {
        self.rights.get(ino).copied()
    }

    /// The rights on these inodes whose holders can return them, because they have not lapsed.
    pub fn live_rights(
        &self,
        inos: std::ops::RangeInclusive<Ino>,
    ) -> impl Iterator<Item = Right> + '_ {
        let rights = self.rights.by_inode.range(inos).map(|(_, right)| *right);
        rights.filter(|right| !self.is_revocable(right.ino, &right.as_lock()))
    }
}
