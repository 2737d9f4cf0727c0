//! The namespace operations: the keys that each touches, its preconditions, and its changes.
//!
//! An operation is data plus three pure steps over a view of the store. The mutation pipeline takes
//! the intents, runs `check`, invalidates the items that `check` returns, and runs `effect` in the
//! next batch (PROTOCOL 3.2). Nothing here waits, locks or sends.

/// Implements those methods of [`Op`] whose result is the same for every value of the type.
macro_rules! constants {
    ($($method:ident = $value:expr),+) => { $(constants!($method: $value);)+ };
    (verb: $value:expr) => { constants!(verb -> &'static str, $value); };
    (flush: $value:expr) => { constants!(flush -> Flush, $value); };
    (grows: $value:expr) => { constants!(grows -> bool, $value); };
    (quota_rule: $value:expr) => { constants!(quota_rule -> Enforcement, $value); };
    ($method:ident -> $result:ty, $value:expr) => {
        fn $method(&self) -> $result {
            $value
        }
    };
}

mod attributes;
mod clone;
mod commit;
mod compact;
mod copy_file;
mod create;
mod edit;
mod free_orphan;
mod install;
mod intents;
mod link;
mod make_file;
mod mkdir;
mod mknod;
mod node;
mod outcome;
mod persistent_lock;
mod precondition;
pub mod recent;
mod remove;
mod rename;
mod repair;
mod rules;
mod session;
mod setattr;
mod setxattr;
mod symlink;
#[cfg(test)]
pub(in crate::nameserver) mod tests;
mod transaction;
mod truncate;
mod unnamed;
mod wrappers;
mod write;
mod xattr;

pub use clone::CloneRange;
pub use commit::{Commit, after_clock_step};
pub use compact::Compact;
pub use copy_file::{CopyFile, CopyTo};
pub use create::Create;
pub use free_orphan::FreeOrphan;
pub use link::Link;
pub(crate) use link::may_link;
pub use make_file::MakeFile;
pub use mkdir::Mkdir;
pub use mknod::Mknod;
pub use node::root;
pub use persistent_lock::{
    BreakLocks, PERSISTENT_LOCKS_USED_KEY, SetPersistentLock, holders, lock_conflict,
};
pub(crate) use precondition::Precondition;
pub use remove::{Rmdir, Unlink};
pub use rename::Rename;
pub use repair::Repair;
pub use session::{close_session, keep_answer, open_session, record_loss};
pub use setattr::SetAttributes;
pub use setxattr::{RemoveXattr, SetXattr, XattrMode};
pub use symlink::{MakeSymlink, Symlink};
pub use transaction::{Change, Condition, Content, Expected, Transaction};
pub use truncate::Truncate;
pub use unnamed::{CreateUnnamed, LinkUnnamed};
#[doc(hidden)]
pub use wrappers::{AtPath, ExpectedInode, target_changed};
pub use wrappers::{Backdated, ConditionalRemove};
pub use write::{Write, WriteExtents};

#[doc(hidden)]
pub use ConditionalRemove as Exactly;
#[deprecated]
#[doc(hidden)]
pub use {
    PERSISTENT_LOCKS_USED_KEY as EVER_STOOD, SetPersistentLock as Stand,
    lock_conflict as in_the_way,
};

use crate::nameserver::resolve::Context;
use crate::storage::metadata::{Batch, Overlay, Read};
use dfs_core::attr::{Attr, Kind};
use dfs_core::callback::{Hold, IntentKey, Item};
use dfs_core::quota::Enforcement;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};

/// The attributes after an operation. Stored as its reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The inode the call is about (created, changed, moved, unlinked).
    pub object: Option<Attr>,
    /// The directory of the (old) name.
    pub dir: Option<Attr>,
    /// The directory of the new name, if it is another.
    pub to_dir: Option<Attr>,
    /// The inode that had the new name before.
    pub replaced: Option<Attr>,
    /// Whether `object` is new.
    pub created: bool,
    /// The former parents of moved directories, which other clients' processes may be using.
    pub moved_from: Vec<Ino>,
}

impl Outcome {
    /// The outcome of an operation that concerns one existing inode and no name.
    fn of(object: Attr) -> Outcome {
        Outcome { object: Some(object), ..Outcome::default() }
    }

    /// The directory that was created, if any.
    pub fn made_directory(&self) -> Option<&Attr> {
        self.object.as_ref().filter(|attr| self.created && attr.kind == Kind::Directory)
    }
}

/// What `check` decided. Lives for one call, so its size costs nothing.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub enum Verdict {
    /// Nothing needs to change; this is the reply.
    Done(Outcome),
    /// Make the change after invalidating these items.
    Change(Vec<Item>),
}

/// Whether an operation's reply waits until its effect is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// In every mode. Used for content covered by `fsync`.
    Always,
    /// If the server runs `--durability strict`.
    AsSet,
    /// Never; the next flush, within 10 ms, makes it durable. Not for namespace changes, which a
    /// client cannot repeat after a power loss (`docs/internals/design/durability.md`).
    Later,
}

/// An operation with its arguments.
pub trait Op: Send + Sync {
    /// The name of the operation, for logs and metrics.
    fn verb(&self) -> &'static str;
    /// When its reply waits for the flush.
    fn flush(&self) -> Flush {
        Flush::AsSet
    }
    /// Whether it may need space. If so, a nearly full disk rejects it; deletions still work.
    fn grows(&self) -> bool {
        true
    }
    /// How quotas apply to it.
    fn quota_rule(&self) -> Enforcement {
        Enforcement::Exact
    }

    /// Whether checking or executing it takes too long for a thread that serves connections.
    fn is_large(&self) -> bool {
        false
    }
    /// Whether it changes neither content nor names.
    fn only_sets_attributes(&self) -> bool {
        false
    }
    /// Whether it sets the owner or the group of an inode.
    fn sets_owner(&self) -> bool {
        false
    }
    /// The time at which its client acknowledged it to a program, if that has already happened.
    fn acknowledged_at(&self) -> Option<Timestamp> {
        None
    }
    /// The keys it touches in the current view. Called again once they are held; if the result
    /// differs, the pipeline starts over.
    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>>;
    /// The inodes whose name it removes or gives to another inode. Its intents cover their
    /// attributes. A persistent lock of another owner on one of them blocks the operation.
    fn displaced(&self, _cx: &Context<'_>, _view: &dyn Read) -> Result<Vec<Ino>> {
        Ok(Vec::new())
    }
    /// Checks permissions and preconditions, and returns the items to invalidate.
    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict>;
    /// Writes the change. `check` has passed and the intents have been held since, so only state
    /// under shared intents (a parent's times and counters) can have changed.
    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome>;
}

/// Allocates inode and version numbers for a transaction.
pub trait Allocate {
    /// An inode number never used before.
    fn new_ino(&mut self, batch: &mut Batch) -> Ino;
    /// A content version never used before.
    fn new_ver(&mut self, batch: &mut Batch) -> u64;
}

/// The batch being built, and the store as it will be with it.
pub struct Txn<'a> {
    /// The store.
    pub store: &'a dyn Read,
    /// What changes.
    pub batch: &'a mut Batch,
    /// The allocator of new numbers.
    pub numbers: &'a mut dyn Allocate,
    /// The server's wall time, the same for the whole operation.
    pub now: Timestamp,
}

impl Txn<'_> {
    /// The store with this batch overlaid.
    pub fn view(&self) -> Overlay<'_> {
        Overlay { store: self.store, batch: self.batch }
    }
}
