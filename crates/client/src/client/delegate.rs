//! Requests delegations when changes keep waiting for the server
//! (`docs/internals/design/delegated-directories.md`).

use crate::client::Client;
use crate::interrupt;
use crate::metadata::Key;
use dfs_core::access::Credentials;
use dfs_core::{Ino, Seq};
use dfs_proto::v1;
use std::sync::{Arc, atomic::Ordering};
use std::time::Duration;
use tokio::time::timeout;

/// How long a change waits for its request. The server waits for readers for at most a second.
const REPLY_WAIT: Duration = Duration::from_secs(5);

impl Client {
    /// Reports the directories of a completed change that are still not delegated.
    pub(super) async fn changed_names_synchronously(
        self: &Arc<Self>,
        creds: &Credentials,
        keys: &[Key],
    ) {
        let mut dirs = keys.iter().filter_map(|key| match key {
            Key::Name(dir, _) => Some(*dir),
            Key::Attr(_) | Key::Listing(_) | Key::Dir(_) => None,
        });
        if let Some(dir) = dirs.find(|dir| !self.metadata.is_delegated(*dir)) {
            self.missed_delegation(creds, dir).await;
        }
    }

    /// Reports a change that waited for the server because `ino` is not delegated. May request
    /// delegations, and then waits for the reply. An eviction after the change has returned would
    /// race with readers that react to it, and their kernel would discard the new attributes.
    pub(crate) async fn missed_delegation(self: &Arc<Self>, creds: &Credentials, ino: Ino) {
        if !self.session.delegates() || !self.acknowledges_early() {
            return;
        }
        let (client, creds) = (Arc::clone(self), creds.clone());
        let Some(budget) = self.metadata.missed_delegation(ino) else { return };
        let request = self.runtime.spawn(async move {
            let wanted = client.metadata.wanted_delegations(ino, budget);
            let (stamp, inos) = (client.metadata.stamp(), wanted.iter().map(|ino| ino.0).collect());
            let reply = match wanted.is_empty() {
                true => Ok(v1::DelegateRep::default()),
                false => client.rpc.call(&creds, v1::DelegateReq { caller: None, inos }).await,
            };
            let reply = reply.inspect_err(|error| tracing::debug!(%error, "no delegations"));
            let v1::DelegateRep { as_of, inos, has_owner_quotas, .. } = reply.unwrap_or_default();
            client.metadata.has_owner_quotas.fetch_or(has_owner_quotas, Ordering::SeqCst);
            let granted: Vec<Ino> = inos.into_iter().map(Ino).collect();
            client.metadata.delegations_granted(stamp, Seq(as_of), &wanted, &granted);
        });
        // The change has succeeded, however the wait ends.
        let _ = Box::pin(interrupt::wait(timeout(REPLY_WAIT, request))).await;
    }
}
