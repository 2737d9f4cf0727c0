//! The request, signals and result of a mutation.

use super::op::{Op, Outcome};
use dfs_core::callback::Key;
use dfs_core::range::Range;
use dfs_core::{Fence, GrantId, Ino, Seq, SessionId};
use std::sync::Arc;

/// A change that a client requests.
#[derive(Clone)]
pub struct Mutation {
    /// The operation.
    pub op: Arc<dyn Op>,
    /// Inodes the caller has open.
    pub open: Vec<Ino>,
    /// The write grants it needs.
    pub guards: Vec<Guard>,
    /// If not empty, `guards` are tokens of one file that together must cover these ranges.
    /// Otherwise each is a lease on a whole file.
    pub ranges: Vec<Range>,
    /// The caller is invalidated like any other client, and gets no promises.
    pub told: bool,
    /// The preallocated number of the new inode, with its fence.
    pub drawn: Option<(Ino, Fence)>,
    /// The caller may acknowledge exclusive creations early in the directory that this creates.
    pub is_unfinished: bool,
    /// It creates a file with `O_EXCL`, and its caller waits.
    pub is_exclusive: bool,
}

impl Mutation {
    /// A change that needs no grant and no preallocated inode number.
    pub fn new(op: impl Op + 'static) -> Mutation {
        Mutation {
            op: Arc::new(op),
            open: Vec::new(),
            guards: Vec::new(),
            ranges: Vec::new(),
            told: false,
            drawn: None,
            is_unfinished: false,
            is_exclusive: false,
        }
    }
}

/// A write grant that must be held when the change is committed (PROTOCOL 2.6).
#[derive(Clone, Copy, Debug)]
pub struct Guard {
    /// The inode.
    pub ino: Ino,
    /// The grant.
    pub grant: GrantId,
    /// Its fence.
    pub fence: Fence,
}

/// What a mutation did, and what the caller was promised about it.
#[derive(Clone, Debug)]
pub struct Applied {
    /// Attributes after it.
    pub outcome: Outcome,
    /// The sequence number as of which the outcome is valid.
    pub as_of: Seq,
    /// Promises the caller has.
    pub kept: GrantedPromises,
    /// Whether something changed, in which case the outcome is stored.
    pub changed: bool,
    /// Whether this is a replay of an earlier execution.
    pub again: bool,
    /// Whether a user or a group has a quota.
    pub has_owner_quotas: bool,
}

/// What a mutation waits for.
pub enum Signal {
    /// Its intents are held.
    Granted,
    /// No client serves the old state any more.
    Ready(Vec<(SessionId, Ino, u64)>),
}

/// What the origin of a change was promised.
#[derive(Clone, Debug, Default)]
pub struct GrantedPromises {
    /// The keys for which it has a callback promise.
    pub keys: Vec<Key>,
    /// Directories that are delegated to it.
    pub delegated: Vec<Ino>,
}

#[deprecated]
#[doc(hidden)]
pub type Kept = GrantedPromises;
