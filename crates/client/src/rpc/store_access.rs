//! Chooses the path of file data, and records what each transfer waits for.
//!
//! An object normally goes directly to or from the file stores. If that fails while a store that the
//! name server uses does not answer this client, the name server relays it. After one such success
//! all objects are relayed, until one of those stores answers again or the relay fails. A new
//! object is also relayed if the client reaches too few stores for all its replicas.

use super::stores::Stores;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1::StoreWait;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Notify;
use tonic::transport::Channel;

/// A transfer is logged when it has failed this often.
const LOGGED_FAILURE: u32 = 3;

/// The state that the transfers of a client share.
#[derive(Default)]
pub(super) struct StoreAccess {
    state: Mutex<State>,
    relay_began: Notify,
}

#[derive(Default)]
struct State {
    /// The stores that were unreachable when the relay began; empty if it is not in use.
    relayed_for: BTreeSet<String>,
    /// The unreachable stores that the log has named.
    logged: BTreeSet<String>,
    transfers: BTreeMap<u64, Progress>,
    last_id: u64,
}

#[derive(Clone)]
struct Progress {
    file: Ino,
    name: ObjectName,
    /// The failure of the last attempt.
    error: Option<String>,
}

/// The transfer of one object, over all its attempts.
pub(super) struct Transfer<'a> {
    access: &'a StoreAccess,
    stores: &'a Stores,
    names: &'a Channel,
    id: u64,
    /// Whether the session may use the stores directly.
    has_stores: bool,
    is_relayed: bool,
    /// The last attempt was direct, and an unreachable store may explain its failure.
    wants_relay: bool,
    /// This attempt is relayed although a direct one may work, so it decides nothing for others.
    is_for_replicas: bool,
    failures: u32,
}

impl StoreAccess {
    /// Registers the transfer of an object of `file`. `names` is the channel to the name server.
    pub(super) fn begin<'a>(
        &'a self,
        stores: &'a Stores,
        names: &'a Channel,
        file: Ino,
        name: ObjectName,
    ) -> Transfer<'a> {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.transfers.insert(id, Progress { file, name, error: None });
        let (has_stores, is_relayed, wants_relay, is_for_replicas, failures) = Default::default();
        Transfer {
            access: self,
            stores,
            names,
            id,
            has_stores,
            is_relayed,
            wants_relay,
            is_for_replicas,
            failures,
        }
    }

    /// What the transfers in flight wait for, one entry for each file.
    pub(super) fn waits(&self, stores: &Stores) -> Vec<StoreWait> {
        let mut transfers = Vec::from_iter(self.state.lock().transfers.values().cloned());
        transfers.sort_by_key(|it| (it.file, it.error.is_none()));
        transfers.dedup_by_key(|it| it.file);
        let wait = |Progress { file, name, error }| StoreWait {
            ino: file.0,
            stores: if error.is_some() { stores.impaired() } else { stores.replica_set(name) },
            error: error.unwrap_or_default(),
        };
        transfers.into_iter().map(wait).collect()
    }

    /// Logs the stores that have become unreachable, and ends the relay if one answers again.
    /// Returns the unreachable stores.
    pub(super) fn update(&self, stores: &Stores) -> BTreeSet<String> {
        let (unreachable, mut state) = (stores.unreachable(), self.state.lock());
        for store in unreachable.difference(&state.logged) {
            tracing::warn!(store, "cannot reach a file store");
        }
        state.logged.clone_from(&unreachable);
        if !state.relayed_for.is_subset(&unreachable) {
            state.relayed_for.clear();
            tracing::info!("file data goes directly to the file stores again");
        }
        unreachable
    }

    fn is_relaying(&self) -> bool {
        !self.state.lock().relayed_for.is_empty()
    }

    fn begin_relay(&self, unreachable: BTreeSet<String>) {
        let mut state = self.state.lock();
        if state.relayed_for.is_empty() && !unreachable.is_empty() {
            tracing::warn!(?unreachable, "the name server relays the data of the file stores");
            state.relayed_for = unreachable;
            self.relay_began.notify_waiters();
        }
    }
}

impl Transfer<'_> {
    /// Begins an attempt, and returns whether it goes directly to the stores.
    pub(super) fn is_direct(&mut self, has_stores: bool) -> bool {
        self.has_stores = has_stores;
        self.is_relayed = !has_stores || self.wants_relay || self.access.is_relaying();
        !self.is_relayed
    }

    /// Like [`is_direct`](Self::is_direct), for a new object. If the relay has failed, the object
    /// goes to the stores that answer, and repair creates its other replicas.
    pub(super) fn is_direct_write(&mut self, has_stores: bool) -> bool {
        self.is_for_replicas =
            self.is_direct(has_stores) && self.failures == 0 && self.stores.lacks_replicas();
        self.is_relayed |= self.is_for_replicas;
        !self.is_relayed
    }

    /// Runs a direct attempt. It fails with `Retry` as soon as another transfer has begun the relay.
    pub(super) async fn direct(&self, attempt: impl Future<Output = Result<()>>) -> Result<()> {
        tokio::select! {
            biased;
            done = attempt => done,
            () = self.access.relay_began.notified() => Err(Code::Retry(Duration::ZERO).into()),
        }
    }

    /// Records the result of an attempt, and returns it as the retry rules should see it.
    pub(super) async fn end_attempt(&mut self, result: Result<()>) -> Result<()> {
        let is_fallback = self.is_relayed && self.has_stores;
        let is_outage = result.as_ref().is_err_and(|error| match error.code {
            // The relay of an earlier release reports an outage as `Io`.
            Code::Io => is_fallback,
            Code::Retry(_) => self.is_relayed,
            Code::Unavailable | Code::Grace(_) => self.has_stores,
            _ => false,
        });
        if is_outage || is_fallback {
            // The list tells which stores are down for everyone. An outdated one does no harm.
            let _ = Box::pin(self.stores.refresh(self.names)).await;
        }
        let unreachable = self.access.update(self.stores);
        self.wants_relay = false;
        match result {
            Err(error) if is_outage => Err(self.record_outage(error, &unreachable)),
            Ok(()) if is_fallback && !self.is_for_replicas => {
                self.access.begin_relay(unreachable);
                Ok(())
            }
            other => other,
        }
    }

    fn record_outage(&mut self, error: FsError, unreachable: &BTreeSet<String>) -> FsError {
        let FsError { mut code, message } = error;
        if self.has_stores && self.is_relayed {
            self.access.state.lock().relayed_for.clear();
            code = Code::Unavailable;
        } else if code == Code::Unavailable && !unreachable.is_empty() {
            self.wants_relay = true;
            code = Code::Retry(Duration::ZERO);
        }
        if let Some(progress) = self.access.state.lock().transfers.get_mut(&self.id) {
            progress.error = Some(message.clone());
        }
        let message = match self.stores.impaired().join(", ") {
            // The server may have no stores at all.
            stores if stores.is_empty() && !self.has_stores => return FsError::new(code, message),
            stores if stores.is_empty() => message,
            stores => format!("{message} (file stores that do not work: {stores})"),
        };
        self.failures += 1;
        if self.failures == LOGGED_FAILURE {
            tracing::warn!(error = message, "cannot transfer file data, still trying");
        }
        FsError::new(code, message)
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.access.state.lock().transfers.remove(&self.id);
    }
}
