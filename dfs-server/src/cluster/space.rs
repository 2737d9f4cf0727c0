//! Frees space for a write that does not fit on a file store.

use super::Cluster;
use crate::gc::is_short;
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use dfs_core::limits::STRIPE_UNIT;
use dfs_proto::v1::{StoreCondition, StoreInfo};

/// The room for a store of an earlier release, which names no length and asks only once.
const UNANNOUNCED: u64 = 8 * STRIPE_UNIT;

/// Frees space until `store` has room for the `len` bytes of an `object`, of which it lacks
/// `missing`. Returns whether it has.
pub(crate) async fn make_room(
    cluster: &Cluster,
    store: &StoreInfo,
    object: Option<ObjectName>,
    len: u64,
    missing: u64,
) -> Result<bool> {
    if len <= STRIPE_UNIT && has_roomy_stores(cluster) {
        return Ok(false);
    }
    if cluster.own.get().is_some_and(|own| own.address == store.address) {
        // A single server deletes objects without its store, whose figures then lag.
        let missing =
            || Some(cluster.server.objects.local().shortfall(len)).filter(|bytes| *bytes > 0);
        return cluster.server.reclaim_if_enough(object, missing).await;
    }
    if store.condition() == StoreCondition::Failed || missing > store.stored_bytes {
        return Ok(false);
    }
    // An empty store reports one free byte even if it has none.
    let wanted = if len == 0 { UNANNOUNCED } else { len.max(2) };
    let still_missing = || {
        let now = cluster.registry().infos().into_iter().find(|it| it.address == store.address)?;
        let gained = now.free_bytes.saturating_sub(store.free_bytes);
        (now.free_bytes < wanted).then(|| missing.saturating_sub(gained).max(1))
    };
    cluster.server.reclaim_if_enough(object, still_missing).await
}

/// Whether a writer can turn to other stores, as it does once it knows that this one is full.
fn has_roomy_stores(cluster: &Cluster) -> bool {
    let mut stores = cluster.registry().infos();
    stores.retain(|it| it.weight > 0 && !is_short(it.stored_bytes, it.free_bytes));
    cluster.are_enough(stores.len()).is_ok()
}
