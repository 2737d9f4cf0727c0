//! The end of a cached listing, which a successor needs to continue it.
//!
//! The client appends new names to a cached listing with cookies of its own. The server lists them at
//! other positions, so a successor would repeat some and omit others.

use crate::handover::{Kind, Table};
use crate::metadata::Item;
use bytes::Bytes;
use dfs_core::Ino;
use dfs_core::name::Name;
use dfs_proto::{convert, v1};
use std::collections::HashSet;

/// The items with local cookies, in order.
pub(super) struct LocalNames {
    items: Vec<Item>,
    names: HashSet<Bytes>,
}

impl LocalNames {
    /// Replaces the local names of a directory handle.
    pub(super) fn record(table: &Table, fh: u64, items: &[Item]) {
        if items.is_empty() {
            return table.remove(Kind::LocalNames.of(fh));
        }
        let entry = |item: &Item| v1::DirEntry {
            name: Bytes::copy_from_slice(item.name.as_bytes()),
            ino: item.ino.0,
            kind: convert::kind_to(item.kind).into(),
            cookie: item.cookie,
            attr: None,
        };
        table.put(Kind::LocalNames.of(fh), || v1::ReadDirRep {
            entries: items.iter().map(entry).collect(),
            ..Default::default()
        });
    }

    pub(super) fn restore(table: &Table, fh: u64) -> Option<LocalNames> {
        let entries = table.get::<v1::ReadDirRep>(Kind::LocalNames.of(fh))?.entries;
        let item = |entry: &v1::DirEntry| {
            let (name, kind) = (Name::new(&entry.name).ok()?, convert::kind_from(entry.kind).ok()?);
            Some(Item { name, ino: Ino(entry.ino), kind, cookie: entry.cookie })
        };
        let items = entries.iter().map(item).collect::<Option<_>>()?;
        Some(LocalNames { items, names: entries.into_iter().map(|entry| entry.name).collect() })
    }

    /// Removes these names from a page, and newer ones that would take their positions.
    pub(super) fn hide_in(&self, page: &mut v1::ReadDirRep) {
        let first = self.items.first().map_or(u64::MAX, |item| item.cookie);
        page.entries.retain(|entry| entry.cookie < first && !self.names.contains(&entry.name));
    }

    pub(super) fn after(&self, cookie: u64) -> &[Item] {
        &self.items[self.items.partition_point(|item| item.cookie <= cookie)..]
    }
}
