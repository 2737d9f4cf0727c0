//! Watching the nodes that a file store acts on. This needs read access only.

use crate::session::request;
use crate::{LEADER, LeaderLookup, MINVER, service_of};
use dfs_core::{Code, FsError, Result};
use std::time::Duration;
use zookeeper_client::{Client, OneshotWatcher};

/// The node with the file system ID and its history position.
const IDENTITY: &str = "/identity";
/// The nodes are read again after this time, which also finds a session that no longer works.
const REFRESH: Duration = Duration::from_secs(30);

/// What the name servers have published.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Published {
    /// The `host:port` of the leader, if there is one.
    pub leader: Option<String>,
    /// The minimum replica version; `None` if the node is missing or does not hold a number.
    pub minver: Option<u64>,
    /// The text of `/identity`, which names the file system that `minver` belongs to.
    pub identity: Option<String>,
}

/// The watches on `/leader` and `/minver`.
pub struct Watch {
    leader: OneshotWatcher,
    minver: OneshotWatcher,
    /// Keeps the session open.
    _session: Client,
}

impl Watch {
    /// Waits until the nodes are to be read again.
    pub async fn changed(self) {
        tokio::select! {
            _ = self.leader.changed() => {}
            _ = self.minver.changed() => {}
            () = tokio::time::sleep(REFRESH) => {}
        }
    }
}

impl LeaderLookup {
    /// Reads the published values and watches them. Fails like [`leader`](LeaderLookup::leader).
    pub async fn watch(&self) -> Result<(Published, Watch)> {
        let client = self.take_session().await?;
        // The watches come first, so that no change after a read is missed.
        let (leader, minver) = (watch(&client, LEADER).await?, watch(&client, MINVER).await?);
        let published = Published {
            leader: text(&client, LEADER).await?.and_then(|text| service_of(text.as_bytes())),
            minver: text(&client, MINVER).await?.and_then(|text| text.trim().parse().ok()),
            // Last: another file system records its identity before it raises `/minver`.
            identity: text(&client, IDENTITY).await?,
        };
        self.keep_session(client.clone());
        Ok((published, Watch { leader, minver, _session: client }))
    }
}

async fn watch(client: &Client, path: &str) -> Result<OneshotWatcher> {
    let watched = request(&format!("watch {path}"), client.check_and_watch_stat(path)).await?;
    let refused = || FsError::new(Code::Unavailable, format!("ZooKeeper cannot watch {path}"));
    watched.map(|(_, watcher)| watcher).ok_or_else(refused)
}

async fn text(client: &Client, path: &str) -> Result<Option<String>> {
    let found = request(&format!("read {path}"), client.get_data(path)).await?;
    Ok(found.map(|(data, _)| String::from_utf8_lossy(&data).into_owned()))
}
