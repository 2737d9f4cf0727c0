//! Whether a server with its own file store has further ones. Its data directory records that, so
//! that no option has to.

use super::Cluster;
use crate::coordination::{Key, Oracle};
use crate::storage::datadir;
use dfs_core::Result;
use std::path::Path;

/// Whether file data may be in other stores than the one at the address `own`.
pub(crate) async fn are_recorded(data: &Path, own: &str) -> Result<bool> {
    let oracle = Oracle::Alone(data.into());
    if oracle.read(Key::StoreRegistry).await?.is_none() {
        // Only a store of a cluster has an ID.
        return Ok(data.join(datadir::STORE_ID).exists());
    }
    let mut stores = oracle.stores(Key::StoreRegistry).await?;
    stores.extend(oracle.stores(Key::Absent).await?);
    Ok(!stores.iter().eq([own]))
}

/// Records in a new data directory that the file data is in stores whose addresses are unknown.
pub(crate) fn record_unknown(data: &Path) -> Result<()> {
    datadir::replace(data, Key::StoreRegistry.name(), b"")
}

/// Returns when another store has registered with a single server and was recorded. The server uses
/// it after a restart. Never returns in a cluster, or with a bucket.
pub(crate) async fn until_first_is_recorded(cluster: Option<&Cluster>) {
    let Some(cluster) = cluster.filter(|it| it.has_own_store && !it.is_shared()) else {
        return std::future::pending().await;
    };
    loop {
        // Repair, which waits for this in a cluster, is not running.
        cluster.changed.notified().await;
        let mut stores = cluster.registry().addresses();
        stores.insert(cluster.address.clone());
        if stores.len() > 1 {
            match cluster.oracle.set_stores(Key::StoreRegistry, &stores).await {
                Ok(()) => return,
                Err(error) => tracing::error!(%error, "cannot record and use a new file store"),
            }
        }
    }
}

#[tokio::test]
async fn only_a_directory_that_knows_no_other_store_is_a_single_server() {
    for (files, expected) in [
        (&[][..], false),
        (&[("store-id", "1")], true),
        (&[("roster", "")], true),
        (&[("roster", "own:1"), ("store-id", "1")], false),
        (&[("roster", "own:1"), ("absent", "other:1")], true),
        (&[("roster", "other:1\nown:1")], true),
        (&[("roster", "other:1")], true),
    ] {
        let data = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(data.path().join(name), text).unwrap();
        }
        assert_eq!(are_recorded(data.path(), "own:1").await, Ok(expected), "{files:?}");
    }
}
