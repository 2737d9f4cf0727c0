//! The input events and output effects of the callback manager.

use crate::callback::key::{Hold, IntentKey, Key};
use crate::{BootTime, Ino, Seq, SessionId, limits, name::Name};
use std::fmt;
use std::time::Duration;

/// Number of one mutation, chosen by the shell and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MutationId(pub u64);

impl fmt::Display for MutationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Limits and timeouts. The defaults come from `limits.rs` (PROTOCOL 0.2).
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Maximum promises per session.
    pub promises_per_session: usize,
    /// Maximum promises across all sessions.
    pub promises_total: usize,
    /// Unacknowledged push items of one session; more collapse to `DropAll`.
    pub push_queue: usize,
    /// Open holds of one session; more are not recorded.
    pub open_holds_per_session: usize,
    /// Pins of one session; more are not recorded.
    pub pins_per_session: usize,
    /// A push older than this is overdue; a `Trim` older than this is enforced.
    pub inval_deadline: Duration,
    /// Minimum time before an unlinked inode is freed.
    pub orphan_grace: Duration,
    /// Lifetime of the weak holds of a voided session.
    pub weak_hold_max: Duration,
    /// A key with more holders than this can become hot.
    pub hot_holders: usize,
    /// Such a key becomes hot with more changes per second than this.
    pub hot_changes_per_second: u32,
    /// How long a hot key gets no promises.
    pub hot_pause: Duration,
    /// Push numbers start above this value, so that a late ack from an earlier server run cannot
    /// match a new push.
    pub pushes_above: u64,
}

impl Config {
    /// The defaults for a server with `bytes` of memory. One session may use the whole budget.
    pub fn for_memory(bytes: u64) -> Config {
        let budget = usize::try_from(bytes / limits::MEMORY_PER_PROMISE).unwrap_or(usize::MAX);
        Config { promises_per_session: budget, promises_total: budget, ..Config::default() }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            promises_per_session: limits::PROMISES_PER_SESSION,
            promises_total: limits::PROMISES_TOTAL,
            push_queue: limits::PUSH_QUEUE,
            open_holds_per_session: limits::OPEN_HOLDS_PER_SESSION,
            pins_per_session: limits::PINS_PER_SESSION,
            inval_deadline: limits::INVAL_DEADLINE,
            orphan_grace: limits::ORPHAN_GRACE,
            weak_hold_max: limits::WEAK_HOLD_MAX,
            hot_holders: limits::HOT_KEY_HOLDERS,
            hot_changes_per_second: limits::HOT_KEY_CHANGES_PER_SECOND,
            hot_pause: limits::HOT_KEY_PAUSE,
            pushes_above: 0,
        }
    }
}

/// One invalidation (PROTOCOL 3.1, wire `InvalItem`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// Attributes, extended attributes or link target. Consumes the promise.
    Attr {
        /// The inode.
        ino: Ino,
    },
    /// Some names of a directory; its promise stays.
    DirNames {
        /// The directory.
        dir: Ino,
        /// Names added, removed or replaced.
        names: Vec<Name>,
    },
    /// Everything about a directory. Consumes its promise.
    DirAll {
        /// The directory.
        dir: Ino,
    },
    /// Data and attributes of an inode. Consumes the attribute promise.
    Data {
        /// The inode.
        ino: Ino,
        /// Content version before the change, which an ack may keep.
        old_ver: u64,
        /// If set, bytes below this offset are the same in both versions.
        unchanged_below: Option<u64>,
    },
    /// The last link of an inode is removed. Consumes the attribute promise.
    Nlink0 {
        /// The inode.
        ino: Ino,
    },
    /// Recalls a delegation because another session accesses the inode. The client must report its
    /// pending changes before the ack. The promise stays.
    Undelegate {
        /// The directory or file.
        dir: Ino,
    },
}

impl Item {
    /// The promise it concerns.
    pub fn key(&self) -> Key {
        match self {
            Item::Attr { ino } | Item::Data { ino, .. } | Item::Nlink0 { ino } => Key::Attr(*ino),
            Item::DirNames { dir, .. } | Item::DirAll { dir } | Item::Undelegate { dir } => {
                Key::Dir(*dir)
            }
        }
    }

    /// The affected inode.
    pub fn ino(&self) -> Ino {
        match self.key() {
            Key::Attr(ino) | Key::Dir(ino) => ino,
        }
    }

    /// Whether its ack ends the promise.
    pub fn ends_promise(&self) -> bool {
        !matches!(self, Item::DirNames { .. } | Item::Undelegate { .. })
    }

    /// Its weight toward the push queue limit.
    pub fn weight(&self) -> usize {
        match self {
            Item::DirNames { names, .. } => names.len().max(1),
            _ => 1,
        }
    }
}

/// A numbered message to one session, sent again after each `Attach` until it is acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Push {
    /// Invalidate these items.
    Inval {
        /// Consecutive number within the session.
        number: u64,
        /// The sequence number that the mutation took when it was pushed (PROTOCOL 3.3).
        seq: Seq,
        /// The invalidations, in the order of the mutation.
        items: Vec<Item>,
    },
    /// Invalidate everything. Its ack covers all earlier pushes and lists every open inode.
    DropAll {
        /// Number on this session.
        number: u64,
        /// Everything promised up to here is void.
        seq: Seq,
    },
    /// Too many promises.
    Trim {
        /// Number on this session.
        number: u64,
        /// Number of promises to release with `Forget` before the ack.
        count: usize,
    },
}

impl Push {
    /// Its number on its session.
    pub fn number(&self) -> u64 {
        match self {
            Push::Inval { number, .. } | Push::DropAll { number, .. } => *number,
            Push::Trim { number, .. } => *number,
        }
    }
}

/// An input to the callback manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A mutation requests its intents, in any order. Duplicate keys are merged.
    Begin {
        /// The mutation.
        m: MutationId,
        /// The requesting session, which receives no push.
        origin: SessionId,
        /// What it touches.
        intents: Vec<(IntentKey, Hold)>,
    },
    /// The preconditions hold: notify the holders. Each item must be covered by an intent of `m`:
    /// exclusive `Name` for each name of `DirNames`, exclusive `Dir` for `DirAll`, none for
    /// `Undelegate`, and `Attr` for the rest.
    Push {
        /// The mutation, after its `Granted`.
        m: MutationId,
        /// What changes.
        items: Vec<Item>,
        /// Inodes that the origin itself has open; only those of `Nlink0` items matter.
        origin_open: Vec<Ino>,
    },
    /// Instead of `Push`, for a mutation without intents: invalidates what other sessions cache of
    /// inodes that its origin wants delegated.
    Evict {
        /// The mutation, after its `Granted`.
        m: MutationId,
        /// [`Key::Dir`] for a directory, [`Key::Attr`] for a file.
        wanted: Vec<Key>,
    },
    /// The mutation is durable and applied.
    Committed {
        /// The mutation, after its `Ready`.
        m: MutationId,
        /// The keys on which the origin wants promises; answered by `Kept`.
        keep: Vec<Key>,
        /// Whether the origin accepts delegations (`docs/internals/design/delegated-directories.md`).
        delegate: bool,
    },
    /// Aborts the mutation. Allowed at any time before `Committed`, even for an unknown mutation.
    Abort {
        /// The mutation.
        m: MutationId,
    },
    /// A client acknowledges a push. Unknown numbers clear nothing.
    Ack {
        /// The client.
        session: SessionId,
        /// The push.
        number: u64,
        /// Inodes of the push that it has open (of all promises, after `DropAll`).
        open: Vec<Ino>,
        /// Old versions it still reads.
        keep: Vec<(Ino, u64)>,
    },
    /// A client releases promises.
    Forget {
        /// The client.
        session: SessionId,
        /// The released keys.
        keys: Vec<Key>,
    },
    /// The session is live and may hold promises.
    Activate {
        /// The session.
        session: SessionId,
    },
    /// The session has a new control stream.
    Attach {
        /// The session.
        session: SessionId,
    },
    /// The session has lapsed, so mutations no longer wait for it.
    Void {
        /// The session.
        session: SessionId,
    },
    /// The session is closed or expired; all its state is removed.
    Gone {
        /// The session.
        session: SessionId,
    },
    /// A client has inodes open and no promise on them.
    OpenHold {
        /// The client.
        session: SessionId,
        /// The inodes. The shell must check that they still exist.
        inos: Vec<Ino>,
    },
    /// A client closed its last handle of inodes it had an open hold on.
    OrphanDone {
        /// The client.
        session: SessionId,
        /// The inodes.
        inos: Vec<Ino>,
    },
    /// A client no longer reads these old versions.
    Unpin {
        /// The client.
        session: SessionId,
        /// Inode and version.
        versions: Vec<(Ino, u64)>,
    },
    /// `OpenHold` of a session that is not active yet (PROTOCOL 2.5).
    ReclaimOpen {
        /// The client.
        session: SessionId,
        /// All its open inodes.
        inos: Vec<Ino>,
    },
    /// Pins of a session that is not active yet (PROTOCOL 2.5).
    ReclaimPin {
        /// The client.
        session: SessionId,
        /// Inode and version.
        versions: Vec<(Ino, u64)>,
    },
    /// At startup: a session held delegations when the server stopped. Must precede every other
    /// event of that session.
    WasDelegated {
        /// The session.
        session: SessionId,
        /// The directories.
        dirs: Vec<Ino>,
    },
    /// An inode without links was found at startup, or was created without a link.
    Orphaned {
        /// The inode.
        ino: Ino,
    },
    /// A file that was created without a name (`O_TMPFILE`) got one and is no longer an orphan.
    Linked {
        /// The inode.
        ino: Ino,
    },
    /// Every live session has reported the inodes that it had open at a given time.
    Heard {
        /// That time.
        until: BootTime,
    },
    /// Time passed.
    Tick,
}

/// What the shell must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// All intents are held: check the preconditions.
    Granted {
        /// The mutation.
        m: MutationId,
    },
    /// No client serves the old state any longer: commit.
    Ready {
        /// The mutation.
        m: MutationId,
        /// The sessions that keep each `Nlink0` inode open, to be journaled as orphan holds.
        open: Vec<(SessionId, Ino)>,
        /// The sessions that pinned the old version of each `Data` item.
        kept: Vec<(SessionId, Ino, u64)>,
    },
    /// Answers `Committed`: the promises the origin has. Its reply is built after this step:
    /// `as_of` is the sequencer's last number now, and the state is read after that.
    Kept {
        /// The mutation.
        m: MutationId,
        /// A part of `Committed.keep`, in its order.
        keys: Vec<Key>,
        /// The directories among them that are delegated to the origin, newly or already.
        delegated: Vec<Ino>,
    },
    /// Send the push if the session has a control stream. Otherwise `Attach` repeats it.
    Send {
        /// The client.
        session: SessionId,
        /// The message.
        push: Push,
    },
    /// No link and no open handle is left: remove the inode.
    OrphanFree {
        /// The inode.
        ino: Ino,
    },
    /// The last pin of a version was removed.
    Unpinned {
        /// The inode.
        ino: Ino,
        /// The version.
        ver: u64,
    },
}
