//! The random number by which the name server recognizes copies of a store's data directory.

use super::FileStore;
use crate::storage::datadir;
use dfs_core::Result;
use std::path::Path;

const FILE: &str = "store-id";

/// What to do when the name server has found another store with the same ID.
pub(super) const REMEDY: &str = "stop the copy, and restart this store if it is the original; if \
    both have data of their own, remove the file 'store-id' from one and restart that store";

impl FileStore {
    /// Loads or creates the ID in a data directory. Must follow [`FileStore::load_index`].
    ///
    /// An empty store gets a new ID, so that machines can be created from one image.
    pub fn load_store_id(&self, dir: &Path) -> Result<()> {
        let has_replicas = self.copies.totals()?.0 > 0;
        let recorded = std::fs::read_to_string(dir.join(FILE)).ok().filter(|_| has_replicas);
        let recorded = recorded.and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
        let id = recorded.unwrap_or_else(|| {
            let id = self.reporter.instance();
            // A store with a full disk must still start, in order to delete.
            if let Err(error) = datadir::replace(dir, FILE, format!("{id:016x}\n").as_bytes()) {
                tracing::warn!(%error, "a copy of this file store will not be recognized");
            }
            id
        });
        self.store_id.get_or_init(|| id);
        Ok(())
    }

    /// The ID; 0 if none was loaded.
    pub(super) fn store_id(&self) -> u64 {
        self.store_id.get().copied().unwrap_or_default()
    }
}
