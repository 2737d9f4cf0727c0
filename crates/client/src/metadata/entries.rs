//! What the metadata cache holds for an inode and for a directory.

use super::Xattrs;
use super::listing::{Item, Listing};
use super::names::Names;
use super::table::HeapSize;
use super::unconfirmed::Delegation;
use dfs_core::attr::Attr;
use dfs_core::name::Name;
use dfs_core::{BootTime, Ino};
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
    /// The directory and the name by which it was last seen.
    pub(super) location: Option<(Ino, Name)>,
}

impl HeapSize for Node {
    fn heap_bytes(&self) -> usize {
        let xattrs = self.xattrs.iter().flat_map(|all| all.iter());
        let xattrs = xattrs.map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len());
        self.attr.as_ref().map_or(0, |attr| attr.link_target.len()) + xattrs.sum::<usize>()
    }
}

/// The names of a directory under promise.
#[derive(Default)]
pub(super) struct Dir {
    pub(super) names: Names,
    /// The directory's version, if a name that is not in `names` does not exist.
    pub(super) complete_at: Option<u64>,
    /// Lookups at the server since it was last listed for them.
    pub(super) misses: u64,
    /// The order of the names, if they are complete.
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

impl HeapSize for Dir {
    fn heap_bytes(&self) -> usize {
        let items = self.listing.as_ref().map_or(0, |listing| listing.items.capacity());
        self.names.heap_bytes() + items * size_of::<Item>()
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
