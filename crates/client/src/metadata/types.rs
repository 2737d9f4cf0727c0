//! The values that the metadata cache takes and returns.

use super::Edit;
use crate::kernel::StaleEntry;
use dfs_core::attr::Attr;
use dfs_core::callback::Key as Promise;
use dfs_core::name::Name;
use dfs_core::{Ino, Seq};

/// Names of an inode's extended attributes with their values, sorted by name.
pub type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// A unit of invalidation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    /// Attributes, extended attributes and link target of an inode.
    Attr(Ino),
    /// One name of a directory.
    Name(Ino, Name),
    /// The list of all names of a directory.
    Listing(Ino),
    /// Everything about the names of a directory.
    Dir(Ino),
}

impl Key {
    /// The promise that covers it.
    pub(super) fn promise(&self) -> Promise {
        match *self {
            Key::Attr(ino) => Promise::Attr(ino),
            Key::Name(dir, _) | Key::Listing(dir) | Key::Dir(dir) => Promise::Dir(dir),
        }
    }

    /// The keys touched by adding or removing a name in `dir`.
    pub(crate) fn touched_by(dir: Ino, name: &Name) -> Vec<Key> {
        vec![Key::Name(dir, name.clone()), Key::Listing(dir), Key::Attr(dir)]
    }
}

/// The target of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// An inode.
    Present(Ino),
    /// The name does not exist.
    Absent,
}

/// The era in which a request was sent. An era ends when promises are dropped that replies in
/// flight may still carry; those replies are not cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestStamp {
    pub(super) era: u64,
    /// The confirmations of released promises until then.
    pub(super) confirmations: u64,
}

/// A promise: the sequence number at which the reply was true, or none.
#[derive(Clone, Copy, Debug)]
pub(super) struct PromiseSeq(pub(super) Option<Seq>);

/// What the kernel may have cached and must invalidate.
#[derive(Debug, Default)]
pub struct Stale {
    /// Inodes whose attributes it may have.
    pub attrs: Vec<Ino>,
    /// Names it may have.
    pub entries: Vec<StaleEntry>,
    /// Directories of which it may have a listing.
    pub listings: Vec<Ino>,
}

impl Stale {
    /// Whether there is nothing to invalidate.
    pub fn is_empty(&self) -> bool {
        self.attrs.is_empty() && self.entries.is_empty() && self.listings.is_empty()
    }
}

/// Promises released to make room.
#[derive(Debug, Default)]
pub struct ReleasedPromises {
    /// Inodes.
    pub attrs: Vec<Ino>,
    /// Directories.
    pub dirs: Vec<Ino>,
    /// What the kernel must invalidate before the release is sent to the server.
    pub stale: Stale,
}

impl ReleasedPromises {
    /// Whether nothing was released.
    pub fn is_empty(&self) -> bool {
        self.attrs.is_empty() && self.dirs.is_empty()
    }
}

/// A local change of a directory's names, as described by its reply.
#[derive(Debug)]
pub struct NameChange<'a> {
    /// The directory after the change.
    pub dir: Attr,
    /// The name that changed.
    pub name: &'a Name,
    /// Its new target; `None` if the reply does not say.
    pub target: Option<Target>,
    /// How the listing changed, unless another part of the same change says so.
    pub edit: Option<Edit>,
}

/// The state of the cache, for `dfs status`.
#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) used_bytes: u64,
    pub(crate) limit_bytes: u64,
    pub(crate) inodes: u64,
    /// Much was evicted recently for the size limit.
    pub(crate) is_too_small: bool,
    /// Much was evicted recently for the server's budget.
    pub(crate) is_limited_by_server: bool,
}
