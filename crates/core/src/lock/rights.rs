//! The server's side of lock rights (`docs/internals/design/cached-locks.md`).
//!
//! The holder of a right grants the locks of one inode itself. The table keeps the locks that it had
//! at the grant, because the holder may never use the right. To other sessions, every byte counts as
//! locked until the right is returned or revoked.

use super::recent::Recent;
use super::{Kind, Owner, RecordLock};
use crate::range::Range;
use crate::{BootTime, Ino, SessionId};
use std::collections::BTreeMap;

/// The most locks that a client holds under one right.
pub const LOCKS_PER_RIGHT: usize = 64;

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
    pub(super) by_inode: BTreeMap<Ino, Right>,
    pub(super) counts: BTreeMap<SessionId, usize>,
    /// The recalls that the caller has not taken yet.
    pub(super) recalls: Vec<Right>,
    /// The last session that has requested or released a lock.
    last_user: Recent<SessionId>,
    pub(super) contended: Recent<()>,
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
