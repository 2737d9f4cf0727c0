//! Record locks of all inodes (PROTOCOL 4.6 "flock, fcntl"; POSIX.1-2017 fcntl).
//!
//! Locks of one owner never conflict: a new one replaces, splits and merges the owner's existing
//! ones. Blocked requests wait in one FIFO queue per inode. As on a local disk, only held locks
//! block a request, because a waiting writer may be waiting for the reader that overtakes it. A
//! request that would close a wait cycle fails with `Deadlock`.
//!
//! The locks of a lapsed session stay until another session requests them. Their loss is then
//! journaled (I3) before the waiter gets them.
//!
//! `flock` and `fcntl` locks are independent, as on a local disk. A lock whose kind the client
//! cannot determine counts as both. Deadlocks are reported only for process locks, because another
//! thread may release an open-file lock (fcntl(2)). A `flock` lock whose mode cannot be changed
//! immediately is lost, as flock(2) specifies.
//!
//! The only session that uses an inode's locks can get a right to grant them itself.

mod cache;
mod graph;
mod ranges;
mod recall;
mod recent;
mod rights;
mod table;
mod weight;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use cache::{LocalDecision, RIGHT_IDLE, Recalled, RightCache, first_conflict};
#[doc(hidden)]
pub use rights::{LOCKS_PER_RIGHT, Right};
pub use table::LockTable;

use crate::range::Range;
use crate::{BootTime, Code, FsError, Ino, RequestId, Result, SessionId};

/// A lock owner: a session and its kernel's lock owner (a process or an open file).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner {
    /// The session.
    pub session: SessionId,
    /// Unique in the session.
    pub owner: u64,
}

/// The system call that took a lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Unknown; conflicts with every kind.
    #[default]
    Any,
    /// fcntl(2) for the process.
    Process,
    /// fcntl(2) for the open file (`F_OFD_SETLK`).
    OpenFile,
    /// flock(2).
    Flock,
}

impl Kind {
    /// The call, as operators know it.
    pub fn call(self) -> &'static str {
        match self {
            Kind::Any => "unknown",
            Kind::Process => "fcntl",
            Kind::OpenFile => "fcntl (open file)",
            Kind::Flock => "flock",
        }
    }

    /// Whether locks of these kinds can conflict.
    pub fn meets(self, other: Kind) -> bool {
        let any = self == Kind::Any || other == Kind::Any;
        any || (self == Kind::Flock) == (other == Kind::Flock)
    }

    /// Whether a cycle of waits through such a lock is refused.
    pub fn deadlocks(self) -> bool {
        matches!(self, Kind::Any | Kind::Process)
    }

    /// The name of the kind in `/proc/locks`.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Any => "ANY",
            Kind::Process => "POSIX",
            Kind::OpenFile => "OFDLCK",
            Kind::Flock => "FLOCK",
        }
    }
}

/// A held or requested lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordLock {
    /// The owner.
    pub owner: Owner,
    /// The kind of lock.
    pub kind: Kind,
    /// Process id on the owner's host, for `F_GETLK` only.
    pub pid: u32,
    /// A write lock; else a read lock.
    pub exclusive: bool,
    /// A read lock that only owners of one session may share.
    pub one_client: bool,
    /// The locked range; never empty.
    pub range: Range,
}

impl RecordLock {
    /// Whether both cannot be held at once.
    pub fn conflicts(&self, other: &RecordLock) -> bool {
        let abroad = self.owner.session != other.owner.session;
        self.owner != other.owner
            && self.kind.meets(other.kind)
            && (self.exclusive
                || other.exclusive
                || abroad && (self.one_client || other.one_client))
            && self.range.overlaps(other.range)
    }

    /// Whether it admits others that `other` would not.
    fn is_weaker_than(&self, other: &RecordLock) -> bool {
        other.exclusive && !self.exclusive || other.one_client && !self.one_client
    }
}

/// Converts the inclusive first and last byte of `fcntl` and the wire format into a range. A last
/// byte at or past the largest file offset means infinity. `Invalid` if the range is empty.
pub fn range_of(first: u64, last: u64) -> Result<Range> {
    let range = Range::new(first, if last >= i64::MAX as u64 { u64::MAX } else { last + 1 });
    if last < first || range.is_empty() {
        return Err(FsError::new(Code::Invalid, format!("invalid lock range {first} to {last}")));
    }
    Ok(range)
}

/// The inverse: the last byte, the largest file offset for infinity.
pub fn last_byte(range: Range) -> u64 {
    if range.end == u64::MAX { i64::MAX as u64 } else { range.end.saturating_sub(1) }
}

/// Bounds of the table; the default is that of `limits.rs`.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Locks per inode. A waiting request counts as two, the most that it can add.
    pub per_inode: usize,
    /// Locks per session, counted the same way.
    pub per_session: usize,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            per_inode: crate::limits::LOCKS_PER_INODE,
            per_session: crate::limits::LOCKS_PER_SESSION,
        }
    }
}

/// An input to the lock table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// Requests a lock (F_SETLK, F_SETLKW). Answered by `Granted` or `Denied`, possibly later.
    Lock {
        /// The request, never used before.
        req: RequestId,
        /// The inode.
        ino: Ino,
        /// The lock.
        lock: RecordLock,
        /// Whether to wait for conflicts. Even without it, the answer may wait for `LostDurable`.
        wait: bool,
    },
    /// Unlocks a range (F_UNLCK). Answered immediately. Denied with `NoLocks` if it would split a
    /// lock while the table is full.
    Unlock {
        /// The request, never used before.
        req: RequestId,
        /// The inode.
        ino: Ino,
        /// The owner.
        owner: Owner,
        /// The kind of lock; `Any` matches every kind.
        kind: Kind,
        /// Which bytes.
        range: Range,
    },
    /// Cancels a waiting request after a signal. No effect if it was already answered.
    Cancel {
        /// The request.
        req: RequestId,
    },
    /// The owner closed the inode, which releases all its locks on it.
    ReleaseOwner {
        /// The inode.
        ino: Ino,
        /// The owner.
        owner: Owner,
    },
    /// The session is closed or expired. Its locks and requests are removed.
    Gone {
        /// The session.
        session: SessionId,
    },
    /// The session has lapsed. Its requests fail; its locks stay until another session needs them.
    Lapsed {
        /// The session.
        session: SessionId,
    },
    /// The session is active again and keeps the locks that were not revoked.
    Back {
        /// The session.
        session: SessionId,
    },
    /// Reclaims a lock held before a restart (PROTOCOL 2.5). Answered immediately.
    Reclaim {
        /// The request, never used before.
        req: RequestId,
        /// The inode.
        ino: Ino,
        /// The lock.
        lock: RecordLock,
    },
    /// The loss that `JournalLost` named is durable.
    LostDurable {
        /// The session that lost.
        session: SessionId,
        /// The inode whose locks it lost.
        ino: Ino,
    },
}

/// The reason why a request was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// It conflicts and the requester does not wait.
    WouldBlock,
    /// Waiting would close a cycle in the wait-for graph.
    Deadlock,
    /// It was cancelled.
    Interrupted,
    /// The table is full.
    NoLocks,
    /// The requester's session lapsed or is gone.
    SessionLost,
}

impl Denial {
    /// The error of the request.
    pub fn code(self) -> Code {
        match self {
            Denial::WouldBlock => Code::WouldBlock,
            Denial::Deadlock => Code::Deadlock,
            Denial::Interrupted => Code::Interrupted,
            Denial::NoLocks => Code::NoLocks,
            Denial::SessionLost => Code::SessionExpired,
        }
    }
}

/// What the shell must do, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The request is done.
    Granted {
        /// The request.
        req: RequestId,
    },
    /// The request failed.
    Denied {
        /// The request.
        req: RequestId,
        /// Why.
        denial: Denial,
    },
    /// Make durable that a lapsed session lost its locks on an inode; then send `LostDurable`.
    JournalLost {
        /// The session.
        session: SessionId,
        /// The inode.
        ino: Ino,
    },
}

/// A request that waits, as shown to administrators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The request.
    pub req: RequestId,
    /// The requested lock.
    pub lock: RecordLock,
    /// It waits for a conflicting lock, not only for a journal.
    pub wait: bool,
    /// When it started waiting.
    pub since: BootTime,
}
