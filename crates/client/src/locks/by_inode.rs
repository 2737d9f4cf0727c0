//! The held locks of one inode.

use super::{HeldLocks, HeldRange};
use crate::types::RecordLock;
use dfs_core::lock::{self, Owner};
use dfs_core::{Ino, SessionId};
use dfs_proto::v1;

impl HeldLocks {
    /// The held locks of an inode, in the form of [`comparable`].
    pub(crate) fn of(&self, ino: Ino) -> Vec<lock::RecordLock> {
        self.map_held(ino, with_owner)
    }

    /// The held locks of an inode, for the server.
    pub(crate) fn claims_of(&self, ino: Ino) -> Vec<v1::ReclaimLock> {
        self.map_held(ino, |owner, held| held.claim(ino, owner))
    }

    /// Whether mapped stores under an owner's locks were refused, and no unlock has reported that.
    pub(crate) fn has_refusal(&self, ino: Ino, owner: u64) -> bool {
        self.all().held.get(&(ino, owner)).is_some_and(|held| held.iter().any(|it| it.has_refusal))
    }

    fn map_held<T>(&self, ino: Ino, convert: impl Fn(u64, &HeldRange) -> T) -> Vec<T> {
        let all = self.all();
        let owners = all.held.range((ino, 0)..=(ino, u64::MAX));
        let locks = owners.flat_map(|((_, owner), held)| held.iter().map(move |it| (*owner, it)));
        locks.map(|(owner, held)| convert(owner, held)).collect()
    }
}

/// A lock as the server sees it. Only those of one client are compared, so its session is arbitrary.
pub(crate) fn comparable(lock: &RecordLock, one_client: bool) -> lock::RecordLock {
    with_owner(lock.owner, &HeldRange::new(lock, one_client))
}

fn with_owner(owner: u64, held: &HeldRange) -> lock::RecordLock {
    let HeldRange { range, kind, exclusive, one_client, pid, .. } = *held;
    let owner = Owner { session: SessionId(0), owner };
    lock::RecordLock { owner, kind, pid, exclusive, one_client, range }
}
