//! The cached names of one directory.

use super::Target;
use super::table::HeapSize;
use dfs_core::name::Name;
use dfs_core::{BootTime, Ino};
use std::collections::HashMap;
use std::ops::Deref;

/// The reference counts of a name and the allocator's rounding, in bytes.
const NAME_OVERHEAD: usize = 24;
/// A directory with fewer names is not pruned.
pub(super) const PRUNED_MIN: usize = 4096;

/// A name of a directory under promise; `target` may be missing as in [`Node`].
#[derive(Default)]
pub(super) struct Entry {
    pub(super) target: Option<Target>,
    /// The kernel was told that the target is a directory.
    pub(super) is_directory: bool,
    /// The kernel was told to look the name up again.
    pub(super) is_expired: bool,
    pub(super) kernel_until: BootTime,
}

impl Entry {
    /// The inode that has the name, if one is known.
    pub(super) fn inode(&self) -> Option<Ino> {
        match self.target? {
            Target::Present(ino) => Some(ino),
            Target::Absent => None,
        }
    }
}

/// A map of names that knows its memory.
#[derive(Default)]
pub(super) struct Names {
    entries: HashMap<Name, Entry>,
    name_bytes: usize,
    /// The number of names that the last pruning has left.
    unpruned: usize,
}

impl Names {
    pub(super) fn get_mut(&mut self, name: &Name) -> Option<&mut Entry> {
        self.entries.get_mut(name)
    }

    pub(super) fn get_or_default(&mut self, name: &Name) -> &mut Entry {
        self.entries.entry(name.clone()).or_insert_with(|| {
            self.name_bytes += bytes(name);
            Entry::default()
        })
    }

    pub(super) fn remove(&mut self, name: &Name) -> Option<Entry> {
        self.entries.remove(name).inspect(|_| self.name_bytes -= bytes(name))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Name, &mut Entry)> {
        self.entries.iter_mut()
    }

    /// Whether the names have doubled since they were pruned.
    pub(super) fn needs_pruning(&self) -> bool {
        self.len() >= PRUNED_MIN.max(2 * self.unpruned)
    }

    /// Drops the absent and unknown names that the kernel no longer has. A directory of temporary
    /// files would otherwise grow forever.
    pub(super) fn prune(&mut self, now: BootTime) {
        self.entries.retain(|_, entry| entry.inode().is_some() || entry.kernel_until > now);
        self.entries.shrink_to_fit();
        (self.name_bytes, self.unpruned) = (self.keys().map(bytes).sum(), self.len());
    }
}

impl Deref for Names {
    type Target = HashMap<Name, Entry>;

    fn deref(&self) -> &HashMap<Name, Entry> {
        &self.entries
    }
}

impl HeapSize for Names {
    fn heap_bytes(&self) -> usize {
        // On average, a hash table is two thirds full.
        self.name_bytes + self.len() * size_of::<(Name, Entry)>() * 3 / 2
    }
}

fn bytes(name: &Name) -> usize {
    NAME_OVERHEAD + name.as_bytes().len()
}
