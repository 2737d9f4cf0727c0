//! Reads the entries of the trash.

use crate::storage::metadata::Read;
use crate::storage::metadata::records::{self, Removal, Scan, Stored, Table};
use dfs_core::{Ino, Result};

/// The entry of the trash with this ID, if it still exists.
pub(super) fn removal(store: &dyn Read, id: u64) -> Result<Option<Removal>> {
    let value = records::get(store, &Table::Removal.key(&[id]))?;
    value.map(|value| Removal::from_bytes(&value)).transpose()
}

/// The IDs of the entries of the trash for an inode, oldest first.
pub(super) fn removal_ids(store: &dyn Read, ino: Ino) -> Result<Vec<u64>> {
    let mut ids = Vec::new();
    Scan::new(Table::RemovalOf.key(&[ino.0]))
        .each(store, |key, _| records::number_in(&key, 1).map(|id| ids.push(id)))?;
    Ok(ids)
}

/// The newest entry of the trash for an inode, and its ID. It accounts for the inode's bytes.
pub(super) fn latest_removal(store: &dyn Read, ino: Ino) -> Result<Option<(u64, Removal)>> {
    // A salvage can discard an entry but not its index row. Earlier entries still need the inode.
    for id in removal_ids(store, ino)?.into_iter().rev() {
        if let Some(entry) = removal(store, id)? {
            return Ok(Some((id, entry)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::metadata::{Batch, MemoryStore, Overlay};

    #[test]
    fn regression_index_row_without_its_entry_does_not_hide_an_earlier_entry() {
        let (entry, mut batch) = (Removal { ino: 5, ..Removal::default() }, Batch::default());
        batch.records.insert(Table::Removal.key(&[1]), Some(entry.to_bytes()));
        for id in [1, 2] {
            batch.records.extend(entry.index_keys(id).map(|key| (key, Some(Vec::new()))));
        }
        let view = Overlay { store: &MemoryStore::new(), batch: &batch };
        assert_eq!(latest_removal(&view, Ino(5)), Ok(Some((1, entry))));
    }
}
