//! Finding the leader, for file stores and clients. This needs read access only.

use crate::session::{READER_SILENCE, chroot, connect, request, split};
use crate::settings::{Access, Settings};
use crate::{LEADER, service_of};
use dfs_core::{Code, FsError, Result};
use std::sync::{Mutex, PoisonError};
use zookeeper_client::Client;

/// Looks up the leader, with a session that is opened when needed and replaced after any failure.
///
/// A failed session is never reused: it may have expired, and a ZooKeeper that lost its data
/// refuses every client that has seen a later transaction.
pub struct LeaderLookup {
    cluster: String,
    session: Mutex<Option<Client>>,
}

impl LeaderLookup {
    /// A lookup at `HOST:PORT,HOST:PORT[/PATH]`. It does not connect yet.
    pub fn new(cluster: &str) -> LeaderLookup {
        LeaderLookup { cluster: cluster.to_owned(), session: Mutex::new(None) }
    }

    /// The `host:port` of the leader, if there is one. Fails with `Unavailable`, or with `Invalid`
    /// for bad settings.
    pub async fn leader(&self) -> Result<Option<String>> {
        let client = self.take_session().await?;
        let found = request("look up the leader", client.get_data(LEADER)).await?;
        self.keep_session(client);
        Ok(found.and_then(|(data, _)| service_of(&data)))
    }

    /// The cached session or a new one. The caller returns it if its requests succeed.
    pub(crate) async fn take_session(&self) -> Result<Client> {
        let cached = self.session.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(client) = cached.filter(|client| !client.state().is_terminated()) {
            return Ok(client);
        }
        let (hosts, path) = split(&self.cluster);
        let settings = Settings::from_environment(Access::Read)?;
        chroot(Box::pin(connect(hosts, settings, READER_SILENCE)).await?, &path)
    }

    pub(crate) fn keep_session(&self, client: Client) {
        *self.session.lock().unwrap_or_else(PoisonError::into_inner) = Some(client);
    }
}

/// The `host:port` of the leader, by a session of its own. Fails with `Unavailable` if there is
/// no leader.
pub async fn leader_of(cluster: &str) -> Result<String> {
    let found = LeaderLookup::new(cluster).leader().await?;
    found.ok_or_else(|| FsError::new(Code::Unavailable, "no name server leads"))
}
