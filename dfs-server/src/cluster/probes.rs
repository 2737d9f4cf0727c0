//! What the health checks ask of a cluster beyond its membership.

use super::Cluster;
use dfs_core::{Code, Result};
use dfs_proto::objects;

/// Sends an empty request to a store. A heartbeat shows only that the store reaches the leader.
pub(crate) async fn reach(cluster: &Cluster, store: &str) -> Result<()> {
    if store == cluster.address {
        return Ok(());
    }
    let request = Box::pin(objects::probe(cluster.client.peers.route(store)?));
    match cluster.unless_down(store, request).await {
        Err(error) if error.code == Code::Unavailable => Err(error),
        // A refusal is an answer too.
        _ => Ok(()),
    }
}

/// Has the copy of the metadata updated now. Returns false if the stores are not ready for that.
pub(crate) fn request_metadata_copy(cluster: &Cluster) -> bool {
    cluster.inventory.records.requested.notify_one();
    cluster.is_ready().is_ok()
}
