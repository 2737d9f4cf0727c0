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
    /// The directory's version, if `names` has the target of every name that exists.
    pub(super) complete_at: Option<u64>,
    /// A name that is not in `names` does not exist. Unlike `complete_at`, this outlasts the
    /// changes of other clients, which leave their names in `names` without a target.
    pub(super) has_all_names: bool,
    /// Lookups at the server since it was last listed for them.
    pub(super) misses: u64,
    /// Listings that were repeated since the last one that could be cached.
    pub(super) relistings: u8,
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

impl Dir {
    /// Drops the listing and its version, because a name changes.
    pub(super) fn end_listing(&mut self) {
        (self.listing, self.complete_at) = (None, None);
    }

    /// If needed, drops the names without an inode that the kernel no longer has.
    pub(super) fn prune(&mut self, now: BootTime) {
        if self.names.needs_pruning() {
            self.has_all_names &= self.names.values().all(|entry| entry.target.is_some());
            self.names.prune(now);
        }
    }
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

#[cfg(test)]
mod tests {
    use crate::clock::ManualClock;
    use crate::metadata::names::PRUNED_MIN;
    use crate::metadata::tests::name;
    use crate::metadata::{Listing, Metadata, Target};
    use dfs_core::{Ino, Seq};
    use dfs_proto::v1;
    use std::sync::Arc;
    use std::time::Duration;

    const DIR: Ino = Ino(5);

    /// An empty directory to which another client has added the names from 1 to `count`.
    fn changed_elsewhere(count: u64) -> Metadata {
        let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::from_secs(100))));
        metadata.store_listing(metadata.stamp(), Seq(1), DIR, Listing::new(0, Arc::default()));
        let names = (1..=count).map(|n| name(n).as_bytes().to_vec().into()).collect();
        let what = Some(v1::inval_item::What::DirNames(v1::DirNames { ino: DIR.0, names }));
        metadata.push(&v1::Inval { seq: 2, items: vec![v1::InvalItem { what }] });
        metadata
    }

    #[test]
    fn remote_change_leaves_all_other_names_absent() {
        let metadata = changed_elsewhere(1);
        assert_eq!(metadata.name(DIR, &name(0)), Some(Target::Absent));
        assert!(metadata.name(DIR, &name(1)).is_none() && metadata.listing(DIR).is_none());
    }

    #[test]
    fn pruning_does_not_turn_unknown_names_into_absent_ones() {
        let metadata = changed_elsewhere(PRUNED_MIN as u64);
        metadata.release_promises(0);
        assert!(metadata.cache().dirs.peek(&DIR).unwrap().names.is_empty());
        assert_eq!(metadata.name(DIR, &name(1)), None);
    }
}
