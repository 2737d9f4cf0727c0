//! The name server's view of the file stores (PROTOCOL 6): membership, replica locations,
//! re-replication, version renewal and removal of surplus replicas.
//!
//! Only the stores' addresses are persisted. Each new leader rebuilds the replica table from their
//! registrations and keeps it current from their reports. `dfs_core::stores` decides where replicas
//! are placed and when old ones are dropped.

mod clones;
mod compat;
mod files;
mod maintenance;
mod naming;
mod objects;
mod orders;
mod probe;
mod rebalance;
pub mod rebuild;
mod records;
mod registration;
mod registry;
mod renewal;
mod repair;
mod replica_map;
mod storage;
mod surplus;
mod table;
mod unmetered;
mod watermark;

use crate::coordination::Key;
use crate::nameserver::NameServer;
use crate::paths::{Paths, User};
use crate::storeserver::Peers;
use crate::storeserver::names::cluster_of;
use dfs_core::access::Credentials;
use dfs_core::stores::Stripes;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::identity_to;
use dfs_proto::v1;
pub use probe::{Membership, Prober, Replica};
use records::Records;
pub use replica_map::Replicas;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
pub use storage::storage;
use tokio::sync::Notify;

/// The timeout for any request to a store, including copying an object.
const COPY: Duration = Duration::from_secs(60);
/// The retry delay for requests that arrive before the cluster is ready.
const SOON: Duration = Duration::from_millis(500);

/// The cluster configuration from the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The replication factor.
    pub replicas: usize,
    /// The striping layout.
    pub stripes: Stripes,
    /// The number of stores in the complete cluster.
    pub stores: usize,
    /// Whether there are file stores outside this process.
    pub is_shared: bool,
    /// Writes fail if fewer stores than this are available.
    pub min_write_replicas: usize,
    /// The limit for rebalancing in bytes per second; 0 turns it off.
    pub rebalance_rate: u64,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan {
            replicas: 3,
            stripes: Stripes::default(),
            stores: 1,
            is_shared: false,
            min_write_replicas: 1,
            rebalance_rate: rebalance::DEFAULT_RATE,
        }
    }
}

/// The leader's coordinator for the file stores.
pub struct Cluster {
    server: Arc<NameServer>,
    paths: Paths,
    replicas: Arc<Replicas>,
    /// This server's advertised address.
    address: String,
    /// The absent and the listed stores as last written. Held while any list of stores is written.
    noted: tokio::sync::Mutex<[Option<BTreeSet<String>>; 2]>,
    /// Held while a store's ID is compared with those of the others.
    claims: tokio::sync::Mutex<clones::Claims>,
    peers: Peers,
    records: Records,
    naming: naming::NamingQueue,
    /// Names that stores have reported since the last check.
    recent: Mutex<BTreeSet<String>>,
    /// Replicas with a lower version are obsolete.
    minver: AtomicU64,
    /// A fencing token, higher than that of every previous leader.
    leader: AtomicU64,
    /// The number of missing replicas at the last full pass.
    missing: AtomicU64,
    /// Wakes the repair loop.
    changed: Notify,
    /// Held from confirming replicas to dropping others, so that two drops cannot each rely on the
    /// replica that the other removes.
    dropping: tokio::sync::Mutex<surplus::UnansweredDrops>,
    rebalance: Mutex<v1::RebalanceProgress>,
}

impl Deref for Cluster {
    type Target = Replicas;

    fn deref(&self) -> &Replicas {
        &self.replicas
    }
}

impl Cluster {
    /// Starts coordinating as the leader. The stores then register and report their replicas.
    pub async fn lead(
        server: Arc<NameServer>,
        replicas: Arc<Replicas>,
        address: String,
        peers: Peers,
    ) -> Result<Arc<Cluster>> {
        let minver = replicas.oracle.get(Key::Minver).await?;
        let naming = naming::NamingQueue::new(replicas.oracle.get(Key::Maxver).await?);
        replicas.connect(peers.clone());
        let rate_bytes = replicas.plan.rebalance_rate;
        Ok(Arc::new(Cluster {
            paths: Paths::own(server.clone()),
            server,
            replicas,
            address,
            claims: tokio::sync::Mutex::default(),
            noted: Default::default(),
            peers,
            records: Records::default(),
            naming,
            recent: Mutex::default(),
            minver: AtomicU64::new(minver),
            leader: AtomicU64::new(0),
            missing: AtomicU64::new(0),
            changed: Notify::new(),
            dropping: Default::default(),
            rebalance: Mutex::new(v1::RebalanceProgress { rate_bytes, ..Default::default() }),
        }))
    }

    /// The identity for the server's own file operations.
    fn user() -> User {
        User { who: Credentials::root(), client: "file store".into() }
    }

    /// The stores, and the version for upcoming writes.
    pub async fn stores(&self) -> Result<v1::StoresRep> {
        let now = self.now();
        let shared = self.clock.lock().await.shared(now);
        let version = match shared {
            Some(version) => version,
            None => {
                let version = self.number().await?;
                self.clock.lock().await.share(now, version);
                version
            }
        };
        Ok(v1::StoresRep { version, ..self.known() })
    }

    /// The stores, without allocating a version.
    pub fn known(&self) -> v1::StoresRep {
        let stores = if self.is_shared() { self.registry().infos() } else { Vec::new() };
        v1::StoresRep {
            planned: self.plan.stores as u32,
            stores,
            replicas: self.plan.replicas as u32,
            width: self.plan.stripes.width,
            stripe_unit_bytes: self.plan.stripes.unit,
            missing: self.missing.load(Ordering::Relaxed),
            leader: self.address.clone(),
            min_write_replicas: self.plan.min_write_replicas as u32,
            rebalance: self.is_shared().then(|| self.rebalance_progress().clone()),
            maintenance: self.maintenance_windows(),
            maintenance_overridden: self.is_maintenance_overridden(),
            ..v1::StoresRep::default()
        }
    }

    /// Runs blocking disk work off the async workers.
    async fn spawn_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Cluster) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let me = self.clone();
        let done = self.server.spawn_blocking(async move { work(&me) });
        done.await.map_err(|_| FsError::new(Code::Io, "the disk task was interrupted"))?
    }

    /// Persists a changed membership for the next leader. A failure is retried at the next check.
    async fn record_membership(&self) {
        let mut noted = self.noted.lock().await;
        let (stores, absent) = {
            let registry = self.registry();
            (registry.addresses(), registry.absent().clone())
        };
        // In this order, a store that is leaving the membership is always in one of the lists.
        for ((key, stores), noted) in
            [(Key::Absent, absent), (Key::StoreRegistry, stores)].into_iter().zip(&mut *noted)
        {
            if !self.is_shared() || noted.as_ref() == Some(&stores) {
                continue;
            }
            match self.oracle.set_stores(key, &stores).await {
                Ok(()) => *noted = Some(stores),
                Err(error) => {
                    return tracing::warn!(%error, "cannot record the list of file stores");
                }
            }
        }
    }

    /// Handles a store's heartbeat.
    pub fn beat(&self, info: v1::StoreInfo) -> v1::HeartBeatRep {
        let now = self.now();
        let info = self.with_count(info);
        let registered = self.registry().seen(info, now);
        let minver = self.minver.load(Ordering::Acquire);
        let cluster = self.info();
        let identity = Some(identity_to(self.server.history.identity()));
        v1::HeartBeatRep { registered, minver, cluster, identity, ..v1::HeartBeatRep::default() }
    }

    /// The membership as sent to the stores; `None` if this process has the only store.
    fn info(&self) -> Option<v1::ClusterInfo> {
        let short = |info: v1::StoreInfo| {
            let v1::StoreInfo { address, group, weight, draining, .. } = info;
            v1::StoreInfo { address, group, weight, draining, ..v1::StoreInfo::default() }
        };
        let stores = self.registry().infos().into_iter().map(short);
        self.is_shared().then(|| v1::ClusterInfo {
            id: cluster_of(&self.server.cookie_key()),
            leader: self.leader.load(Ordering::Acquire),
            stores: stores.collect(),
            replicas: self.plan.replicas as u32,
            width: self.plan.stripes.width,
            absent: self.absent(),
            maintenance: match self.is_maintenance_overridden() {
                true => Vec::new(),
                false => self.maintenance_windows(),
            },
        })
    }

    fn knows(&self, store: &str) -> bool {
        let registry = self.registry();
        registry.addresses().contains(store) || registry.absent().contains(store)
    }

    /// Starts draining a store, or with `undo` lets it accept new data again.
    pub async fn drain(&self, store: &str, undo: bool) -> Result<()> {
        let _alone = self.noted.lock().await;
        let mut draining = self.registry().draining.clone();
        if !draining.remove(store) && !self.knows(store) {
            return Err(FsError::new(Code::NotFound, format!("there is no file store {store}")));
        }
        draining.extend((!undo).then(|| store.to_owned()));
        self.oracle.set_stores(Key::Draining, &draining).await?;
        self.registry().draining = draining;
        if !undo {
            self.registry().abandon(store);
        }
        self.changed.notify_one();
        Ok(())
    }
}

// Items of earlier releases.
#[allow(deprecated)]
#[doc(hidden)]
pub use compat::Stores;
