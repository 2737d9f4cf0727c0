//! What the metadata cache holds for an inode, a directory and a name.

use super::listing::Listing;
use super::unconfirmed::Delegation;
use super::{Target, Xattrs};
use dfs_core::attr::Attr;
use dfs_core::name::Name;
use dfs_core::{BootTime, Ino};
use std::collections::HashMap;
use std::sync::Arc;

/// An inode under a callback promise. `attr` is missing after a local change with a partly unknown
/// outcome; the kernel's cache time must still be remembered then.
#[derive(Default)]
pub(super) struct Node {
    pub(super) attr: Option<Attr>,
    pub(super) xattrs: Option<Arc<Xattrs>>,
    pub(super) kernel_until: BootTime,
    /// Another client appends to it.
    pub(super) appended: bool,
    /// The directory that contains all its names, valid while this delegation lasts.
    pub(super) home: Option<(Ino, Delegation)>,
    /// A file that is delegated to this client.
    pub(super) delegated: bool,
}

/// A name of a directory under promise; `target` may be missing as in [`Node`].
#[derive(Default)]
pub(super) struct Entry {
    pub(super) target: Option<Target>,
    /// The kernel was told that the target is a directory.
    pub(super) is_directory: bool,
    pub(super) kernel_until: BootTime,
}

/// The names of a directory under promise.
#[derive(Default)]
pub(super) struct Dir {
    pub(super) names: HashMap<Name, Entry>,
    /// With a listing, a name that is not in `names` does not exist.
    pub(super) listing: Option<Listing>,
    /// The cookies of the listing from this one on were chosen here.
    pub(super) local_from: Option<u64>,
    /// The listing is long and was cached without the attributes of its entries.
    pub(super) names_only: bool,
    /// The kernel may have a listing.
    pub(super) in_kernel: bool,
    /// The directory is delegated: no other client has anything of it cached.
    pub(super) delegated: Option<Delegation>,
}

impl Dir {
    /// Its cost against the limit on cached names.
    pub(super) fn weight(&self) -> usize {
        self.names.len() + self.listing.as_ref().map_or(0, |l| l.items.len())
    }
}

/// An inode that the kernel knows by a name.
#[derive(Clone)]
pub(super) struct Reported {
    /// Its number, if it is a directory.
    pub(super) directory: Option<Ino>,
    /// Missing after an invalidation, which does not make the kernel forget the name.
    pub(super) attr: Option<Attr>,
}
