//! The random number by which the name server recognizes copies of a store's data directory.

use super::local::LocalReplicas;
use crate::storage::datadir;
use dfs_core::Result;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

const FILE: &str = datadir::STORE_ID;
/// Replaces the ID of a store that was refused, so that it cannot win a later race with the other.
const REFUSED: &str = "refused\n";

/// The file with the ID, as it was at the start.
struct IdFile {
    dir: PathBuf,
    /// `None` if the store was refused.
    id: Option<u64>,
}

/// The ID of this store, once it is loaded.
#[derive(Default)]
pub(super) struct StoreId(OnceLock<IdFile>);

impl StoreId {
    pub(super) fn load(&self, local: &LocalReplicas, dir: &Path) -> Result<()> {
        let has_replicas = local.copies.totals()?.0 > 0;
        let text = std::fs::read_to_string(dir.join(FILE)).ok().filter(|_| has_replicas);
        let text = text.unwrap_or_default();
        let id = (text != REFUSED).then(|| {
            u64::from_str_radix(text.trim(), 16).unwrap_or_else(|_| {
                let id = local.reporter.instance();
                write(dir, &format!("{id:016x}\n"));
                id
            })
        });
        self.0.get_or_init(|| IdFile { dir: dir.to_owned(), id });
        Ok(())
    }

    /// The ID to register with: 0 if none was loaded, and `None` if the store was refused.
    pub(super) fn get(&self) -> Option<u64> {
        self.0.get().map_or(Some(0), |file| file.id)
    }

    /// Records and reports that another store uses a copy of the same data directory.
    pub(super) async fn record_refusal(&self, local: &Arc<LocalReplicas>, reason: &str) {
        let dir = self.0.get().map(|file| file.dir.clone());
        let record = move |_: &LocalReplicas| {
            dir.inspect(|dir| write(dir, REFUSED));
            Ok(())
        };
        // It fails only when the process ends.
        let _ = local.spawn_blocking(record).await;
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
