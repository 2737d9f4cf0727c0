//! Sends a repair order from `dfs_core::stores` to a file store.

use super::Peers;
use dfs_core::Result;
use dfs_core::stores::Order;
use dfs_proto::call::answer;
use dfs_proto::v1::{CopyFileReq, DeleteCopyReq};
use std::time::Duration;

/// The timeout for an order, including copying an object.
const LIMIT: Duration = Duration::from_secs(60);

/// Executes an order and waits for it. Fails with `Unavailable` or the store's error.
pub async fn execute(peers: &Peers, name: String, order: Order) -> Result<()> {
    match order {
        Order::Copy { from, to, version } => {
            let mut store = peers.store(&to)?;
            answer(LIMIT, store.copy_file(CopyFileReq { name, from, version })).await.map(drop)
        }
        Order::Delete { to, tombstone } => {
            let mut store = peers.store(&to)?;
            let (version, born) = (tombstone.version, tombstone.born);
            let request = DeleteCopyReq { name, version, born, ..DeleteCopyReq::default() };
            answer(LIMIT, store.delete(request)).await.map(drop)
        }
    }
}
