//! File stores that report neither stored nor free bytes. Such a store is assumed to have room;
//! when it has none, it fails the write and the writer uses another store.

use super::Replicas;
use dfs_proto::v1::StoreInfo;

/// The free space that such a store counts with if no other store reports any: 1 TiB.
const ASSUMED_FREE_BYTES: u64 = 1 << 40;

fn is_unmetered(store: &StoreInfo) -> bool {
    store.stored_bytes == 0 && store.free_bytes == 0
}

/// The free space to plan with, if the most that any store reports is `most`.
pub(super) fn free_bytes(store: &StoreInfo, most: u64) -> u64 {
    match is_unmetered(store) {
        true if most < dfs_core::limits::STRIPE_UNIT => ASSUMED_FREE_BYTES,
        true => most,
        false => store.free_bytes,
    }
}

/// The free space to plan with, for each of these stores.
pub(super) fn all_free_bytes(stores: &[StoreInfo]) -> impl Iterator<Item = u64> {
    let most = stores.iter().map(|store| store.free_bytes).max().unwrap_or(0);
    stores.iter().map(move |store| free_bytes(store, most))
}

impl Replicas {
    /// Fills in the number of replicas for a store that does not count them. A drained store must
    /// not look empty while it holds data.
    pub(super) fn with_count(&self, store: StoreInfo) -> StoreInfo {
        if store.copies != 0 || !is_unmetered(&store) {
            return store;
        }
        let failed = |error| tracing::warn!(%error, "cannot count the replicas of a file store");
        StoreInfo { copies: self.table.count(&store.address).map_err(failed).unwrap_or(1), ..store }
    }
}
