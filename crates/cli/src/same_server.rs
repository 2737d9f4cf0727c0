//! Finds the mounts of a server, and other matches between addresses with different spellings.

use crate::mount_request::request_mount;
use dfs_paths::client::Client;
use dfs_paths::mounts::{self, Mount};
use dfs_proto::v1::MountStatusReq;
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::timeout;

/// Timeout for the lookup of a host name, and for a server to report the ID of its file system.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Like [`mounts::select`], but `named` selects the mounts of its file system at any address.
pub async fn select_mounts(path: Option<&Path>, named: Option<&str>) -> Vec<Mount> {
    let (None, Some(server)) = (path, named) else { return mounts::select(path, named) };
    let all = mounts::all_mounts();
    // An address also matches if the server and the daemon are both down.
    let by_address = join_all(all.iter().map(|mount| overlap(server, &mount.source.server))).await;
    if !by_address.contains(&false) {
        return all;
    }
    let wanted = Box::pin(id_of_server(server)).await;
    let matching = all.into_iter().zip(by_address).map(|(mount, has_address)| async move {
        let is_same =
            has_address || wanted.is_some() && Box::pin(id_of_mount(&mount)).await == wanted;
        is_same.then_some(mount)
    });
    join_all(matching).await.into_iter().flatten().collect()
}

/// Like [`mounts::server_to_query`], but recognizes the server of a mount by any name of its host.
pub async fn server_to_query<'a>(
    mounts: &'a [Mount],
    server: &'a str,
    path: Option<&Path>,
    named: Option<&str>,
) -> (&'a str, bool) {
    let (server, must_answer) = mounts::server_to_query(mounts, server, path, named);
    let overlaps = mounts.iter().map(|mount| overlap(server, &mount.source.server));
    (server, must_answer || join_all(overlaps).await.contains(&true))
}

/// Whether two addresses, or lists of them, have an IP address and port in common.
pub async fn overlap(one: &str, other: &str) -> bool {
    if one == other || hosts(one).any(|host| hosts(other).any(|it| it == host)) {
        return true;
    }
    let (ones, others) = tokio::join!(Box::pin(endpoints(one)), Box::pin(endpoints(other)));
    ones.iter().any(|endpoint| others.contains(endpoint))
}

/// `HOST:PORT` of each server in a list. A socket or a ZooKeeper path has none.
fn hosts(server: &str) -> impl Iterator<Item = &str> {
    let is_list = !server.contains('/');
    server.split(',').filter(move |_| is_list)
}

async fn endpoints(server: &str) -> Vec<SocketAddr> {
    let lookups = hosts(server).map(|host| timeout(LOOKUP_TIMEOUT, lookup_host(host)));
    join_all(lookups).await.into_iter().flatten().flatten().flatten().collect()
}

async fn id_of_server(server: &str) -> Option<u64> {
    let query = async { Client::connect(server, "status").await.ok()?.admin().status().await.ok() };
    let status = timeout(LOOKUP_TIMEOUT, Box::pin(query)).await.ok()??;
    Some(status.file_system_id).filter(|id| *id != 0)
}

/// The mount's server stands in for a daemon that is dead, stopped or of an earlier release.
async fn id_of_mount(mount: &Mount) -> Option<u64> {
    match request_mount(mount, MountStatusReq {}).await {
        Ok(status) if status.file_system_id != 0 => Some(status.file_system_id),
        _ => Box::pin(id_of_server(&mount.source.server)).await,
    }
}

#[tokio::test]
async fn addresses_overlap_by_endpoint() {
    assert!(overlap("localhost:1", "127.0.0.2:1,127.0.0.1:1").await);
    assert!(overlap("unix:/s", "unix:/s").await);
    assert!(!overlap("localhost:1", "127.0.0.1:2").await);
    assert!(!overlap("zookeeper://127.0.0.1:1,127.0.0.2:1/a", "127.0.0.2:1").await);
}
