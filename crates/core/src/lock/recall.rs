//! The operations of the lock table that grant, recall and end rights.

use super::rights::{Right, Rights};
use super::table::LockTable;
use super::{Effect, RecordLock};
use crate::{BootTime, Ino, SessionId};

/// The most rights of one session, which bounds its unreported locks.
const RIGHTS_PER_SESSION: usize = 256;

impl LockTable {
    /// Grants a right with this `id`, if the session is the only recent user of the inode's locks.
    #[doc(hidden)]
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
    #[doc(hidden)]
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
    #[doc(hidden)]
    pub fn contend_for_right(&mut self, now: BootTime, ino: Ino) {
        self.rights.record_contention(now, ino);
        self.rights.recall(now, ino);
    }

    /// Recalls the right on an inode, if there is one.
    #[doc(hidden)]
    pub fn recall_right(&mut self, now: BootTime, ino: Ino) {
        self.rights.recall(now, ino);
    }

    /// Recalls all rights of a session, including those that were recalled before.
    #[doc(hidden)]
    pub fn recall_rights_of(&mut self, now: BootTime, session: SessionId) {
        let Rights { by_inode, recalls, .. } = &mut self.rights;
        for right in by_inode.values_mut().filter(|right| right.session == session) {
            right.recalled.get_or_insert(now);
            recalls.push(*right);
        }
    }

    /// The recalls to send. The caller takes them after every change of the table.
    #[doc(hidden)]
    pub fn take_recalls(&mut self) -> Vec<Right> {
        std::mem::take(&mut self.rights.recalls)
    }

    /// The right on an inode.
    #[doc(hidden)]
    pub fn right(&self, ino: Ino) -> Option<Right> {
        self.rights.get(ino).copied()
    }

    /// The rights on these inodes whose holders can return them, because they have not lapsed.
    #[doc(hidden)]
    pub fn live_rights(
        &self,
        inos: std::ops::RangeInclusive<Ino>,
    ) -> impl Iterator<Item = Right> + '_ {
        let rights = self.rights.by_inode.range(inos).map(|(_, right)| *right);
        rights.filter(|right| !self.is_revocable(right.ino, &right.as_lock()))
    }
}
