//! The random number by which the name server recognizes copies of a store's data directory.

use super::FileStore;
use crate::storage::datadir;
use dfs_core::Result;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILE: &str = "store-id";
/// Replaces the ID of a store that was refused, so that it cannot win a later race with the other.
const REFUSED: &str = "refused\n";

/// The file with the ID, as it was at the start.
pub(super) struct StoreId {
    dir: PathBuf,
    /// `None` if the store was refused.
    id: Option<u64>,
}

impl FileStore {
    /// Loads or creates the ID in a data directory. Must follow [`FileStore::load_index`].
    ///
    /// An empty store gets a new ID, so that machines can be created from one image.
    pub fn load_store_id(&self, dir: &Path) -> Result<()> {
        let has_replicas = self.copies.totals()?.0 > 0;
        let text = std::fs::read_to_string(dir.join(FILE)).ok().filter(|_| has_replicas);
        let text = text.unwrap_or_default();
        let id = (text != REFUSED).then(|| {
            u64::from_str_radix(text.trim(), 16).unwrap_or_else(|_| {
                let id = self.reporter.instance();
                write(dir, &format!("{id:016x}\n"));
                id
            })
        });
        self.store_id.get_or_init(|| StoreId { dir: dir.to_owned(), id });
        Ok(())
    }

    /// The ID to register with: 0 if none was loaded, and `None` if the store was refused.
    pub(super) fn store_id(&self) -> Option<u64> {
        self.store_id.get().map_or(Some(0), |its| its.id)
    }

    /// Records and reports that another store uses a copy of the same data directory.
    pub(super) async fn stay_unused(self: &Arc<Self>, reason: &str) {
        let record = |store: &FileStore| {
            store.store_id.get().inspect(|its| write(&its.dir, REFUSED));
            Ok(())
        };
        // It fails only when the process ends.
        let _ = self.spawn_blocking(record).await;
        tracing::error!(
            reason,
            "this file store stays unused; if it is the original or has data of its own, remove \
             the file '{FILE}' from its data directory and restart it"
        );
    }
}

/// A store with a full disk must still start, in order to delete.
fn write(dir: &Path, text: &str) {
    if let Err(error) = datadir::replace(dir, FILE, text.as_bytes()) {
        tracing::warn!(%error, "a copy of this file store may not be recognized");
    }
}
