//! The client's side of lock rights (`docs/internals/design/cached-locks.md`).
//!
//! A right is accepted only if the client and the server agree on the inode's locks, which they do
//! if no other request has overlapped with the one that obtained it. An accepted right ends only
//! when the server has confirmed its return. No request for the inode is sent before that.

use super::ranges::HeldLocks;
use super::recent::Recent;
use super::rights::LOCKS_PER_RIGHT;
use super::{Kind, RecordLock};
use crate::{BootTime, Ino};
use std::collections::BTreeMap;
use std::time::Duration;

/// A right is returned after this time without use, because a sleeping holder delays others (P27).
pub const RIGHT_IDLE: Duration = Duration::from_secs(1);

/// The outcome of a lock request under a right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalDecision {
    /// The lock is granted.
    Granted,
    /// It conflicts, and the caller does not wait.
    WouldBlock,
    /// The right must be returned, so that the server can decide.
    AskServer,
}

/// What a client knows of a recalled right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recalled {
    /// It was accepted, and its return reports the locks.
    Accepted,
    /// It was not accepted and never will be, or its return is complete.
    Unknown,
}

/// An inode with a right, or with requests in flight.
#[derive(Debug, Default)]
struct File {
    requests: usize,
    /// The server may have seen something that the requests in flight do not reflect.
    is_disturbed: bool,
    right: Option<CachedRight>,
}

#[derive(Clone, Copy, Debug)]
struct CachedRight {
    id: u64,
    /// The last use; `None` while the right is being returned.
    used: Option<BootTime>,
}

/// The rights of one client.
#[derive(Debug, Default)]
pub struct RightCache {
    files: BTreeMap<Ino, File>,
    locked: Recent<()>,
    contended: Recent<()>,
}

impl RightCache {
    /// Records a lock request for the server, and returns whether it should ask for a right. A
    /// program that locks only once gains nothing from one.
    pub fn wants_right(&mut self, now: BootTime, ino: Ino) -> bool {
        let is_repeated = self.locked.get(now, ino).is_some();
        self.locked.set(now, ino, ());
        is_repeated && self.contended.get(now, ino).is_none()
    }

    /// Records that a request begins. It may be sent once [`has_right`](Self::has_right) is false.
    pub fn begin_request(&mut self, ino: Ino) {
        let file = self.files.entry(ino).or_default();
        file.is_disturbed = file.requests > 0;
        file.requests += 1;
    }

    /// Records that a request has ended, and that the client's locks reflect its reply.
    pub fn end_request(&mut self, ino: Ino) {
        self.change(ino, |file| file.requests -= 1);
    }

    /// Whether a request is in flight.
    pub fn has_requests(&self, ino: Ino) -> bool {
        self.files.get(&ino).is_some_and(|file| file.requests > 0)
    }

    /// Accepts the right in the reply to a request that has not ended, if that is safe. `locks` is
    /// the number of held locks. A refused right must be returned as unused.
    pub fn accept(&mut self, now: BootTime, ino: Ino, id: u64, locks: usize) -> bool {
        let Some(file) = self.files.get_mut(&ino) else { return false };
        let is_safe = !file.is_disturbed && file.right.is_none() && locks <= LOCKS_PER_RIGHT;
        if is_safe {
            file.right = Some(CachedRight { id, used: Some(now) });
        }
        is_safe
    }

    /// Adds a right of an earlier daemon. The caller ends it before any use.
    pub fn inherit(&mut self, ino: Ino, id: u64) {
        let used = Some(BootTime::default());
        self.files.entry(ino).or_default().right = Some(CachedRight { id, used });
    }

    /// Whether the inode has a right that is usable or being returned.
    pub fn has_right(&self, ino: Ino) -> bool {
        self.right(ino).is_some()
    }

    /// Whether the inode's right is being returned.
    pub fn is_returning(&self, ino: Ino) -> bool {
        self.right(ino).is_some_and(|right| right.used.is_none())
    }

    /// Records a use of the inode's right. Returns false if there is no usable one.
    pub fn use_right(&mut self, now: BootTime, ino: Ino) -> bool {
        let right = self.files.get_mut(&ino).and_then(|file| file.right.as_mut());
        let Some(used) = right.and_then(|right| right.used.as_mut()) else { return false };
        *used = now;
        self.locked.set(now, ino, ());
        true
    }

    /// When right `id` becomes idle; `None` if it is no longer usable.
    pub fn idle_at(&self, ino: Ino, id: u64) -> Option<BootTime> {
        Some(self.right(ino).filter(|right| right.id == id)?.used? + RIGHT_IDLE)
    }

    /// Decides on a lock request, given the `held` locks of the inode.
    pub fn lock(
        &mut self,
        now: BootTime,
        ino: Ino,
        held: &[RecordLock],
        (lock, wait): (&RecordLock, bool),
    ) -> LocalDecision {
        if !self.may_change(now, ino, held.len()) {
            return LocalDecision::AskServer;
        }
        let mut conflicts = held.iter().filter(|held| held.conflicts(lock)).peekable();
        if conflicts.peek().is_none() {
            return LocalDecision::Granted;
        }
        // The server queues, finds deadlocks, converts a flock, and waits for a closing file.
        let ends_with_file = |it: &RecordLock| matches!(it.kind, Kind::OpenFile | Kind::Flock);
        if wait || lock.kind == Kind::Flock || conflicts.any(ends_with_file) {
            self.contended.set(now, ino, ());
            return LocalDecision::AskServer;
        }
        LocalDecision::WouldBlock
    }

    /// Whether the client may change the inode's locks itself. A change adds at most two.
    pub fn may_change(&mut self, now: BootTime, ino: Ino, locks: usize) -> bool {
        locks + 2 <= LOCKS_PER_RIGHT && self.use_right(now, ino)
    }

    /// Stops using the inode's right, and refuses those in pending replies. Returns the ID of a right
    /// whose return begins now. That return must report the locks that are held at this moment.
    pub fn end(&mut self, ino: Ino) -> Option<u64> {
        let file = self.files.get_mut(&ino)?;
        file.is_disturbed = true;
        let right = file.right.as_mut()?;
        right.used.take().map(|_| right.id)
    }

    /// Classifies a recall. The caller then calls [`end`](Self::end), because the recall may have
    /// overtaken the grant.
    pub fn recalled(&self, ino: Ino, id: u64) -> Recalled {
        match self.right(ino) {
            Some(right) if right.id == id => Recalled::Accepted,
            _ => Recalled::Unknown,
        }
    }

    /// Records that the server has confirmed the return of the inode's right.
    pub fn returned(&mut self, ino: Ino) {
        self.change(ino, |file| file.right = None);
    }

    /// The inodes with a right or a request.
    pub fn inodes(&self) -> Vec<Ino> {
        self.files.keys().copied().collect()
    }

    fn right(&self, ino: Ino) -> Option<CachedRight> {
        self.files.get(&ino)?.right
    }

    fn change(&mut self, ino: Ino, change: impl FnOnce(&mut File)) {
        let Some(file) = self.files.get_mut(&ino) else { return };
        change(file);
        if file.requests == 0 && file.right.is_none() {
            self.files.remove(&ino);
        }
    }
}

/// F_GETLK among the `held` locks of an inode, with the result that the server would give.
pub fn first_conflict(held: &[RecordLock], lock: &RecordLock) -> Option<RecordLock> {
    let mut merged = HeldLocks::default();
    for lock in held {
        merged.set(*lock);
    }
    merged.conflicting(lock).next().copied()
}
