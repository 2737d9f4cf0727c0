//! The name server's view of the file stores (PROTOCOL 6): membership, replica locations,
//! re-replication, version renewal and removal of surplus replicas.
//!
//! Only the stores' addresses are persisted. Each new leader rebuilds the replica table from their
//! registrations and keeps it current from their reports. `dfs_core::stores` decides where replicas
//! are placed and when old ones are dropped.

mod clones;
mod compat;
mod files;
mod inventory;
mod listings;
mod log;
mod naming;
mod objects;
mod orders;
pub(crate) mod other_stores;
pub(crate) mod parts;
mod probe;
pub(crate) mod probes;
mod rebalance;
pub mod rebuild;
mod record_writer;
mod records;
mod registration;
mod registry;
mod renewal;
mod repair;
mod replica_map;
pub(crate) mod space;
mod storage;
mod store_client;
mod store_lists;
mod surplus;
mod table;
mod unmetered;

use crate::coordination::Key;
use crate::nameserver::NameServer;
use crate::nameserver::committer::Scope;
use crate::paths::{Paths, User};
use crate::storeserver::Peers;
use crate::storeserver::names::cluster_of;
use dfs_core::Result;
use dfs_core::access::Credentials;
use dfs_core::stores::Stripes;
use dfs_proto::convert::identity_to;
use dfs_proto::v1;
use inventory::Inventory;
use naming::{Namer, NamingQueue};
use parking_lot::Mutex;
pub use probe::{Membership, Prober, Replica};
use record_writer::RecordWriter;
pub use replica_map::Replicas;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
pub use storage::storage;
use store_client::StoreClient;
use store_lists::StoreLists;
use surplus::SurplusDropper;

/// The timeout for any request to a store, including copying an object.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The retry delay for requests that arrive before the cluster is ready.
const RETRY_DELAY: Duration = Duration::from_millis(500);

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
    /// Writes fail if fewer stores than this are available; `None` is the default quorum.
    pub min_write_replicas: Option<usize>,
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
            min_write_replicas: None,
            rebalance_rate: rebalance::DEFAULT_RATE,
        }
    }
}

/// The leader's coordinator for the file stores.
pub struct Cluster {
    server: Arc<NameServer>,
    replicas: Arc<Replicas>,
    /// This server's advertised address.
    address: String,
    client: Arc<StoreClient>,
    inventory: Arc<Inventory>,
    lists: StoreLists,
    claims: clones::Claims,
    /// Where the further parts of each store's list go.
    parts: Mutex<BTreeMap<String, parts::PartQueue>>,
    namer: Arc<Namer>,
    dropper: SurplusDropper,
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
        let queue = NamingQueue::new(replicas.oracle.get(Key::Maxver).await?);
        replicas.minver.store(minver, Ordering::Release);
        replicas.connect(peers.clone());
        if replicas.is_shared() {
            server.activity.groups.start(server.leader_epoch);
            server.activity.changes.start(Scope::Tree);
        }
        let (records, leader, written, unanswered, claims) = Default::default();
        let inventory =
            Arc::new(Inventory { server: server.clone(), replicas: replicas.clone(), records });
        let namer = Arc::new(Namer {
            server: server.clone(),
            replicas: replicas.clone(),
            inventory: inventory.clone(),
            paths: Paths::own(server.clone()),
            peers: peers.clone(),
            queue,
        });
        let client = Arc::new(StoreClient {
            server: server.clone(),
            replicas: replicas.clone(),
            peers,
            leader,
        });
        let rate_bytes = replicas.plan.rebalance_rate;
        Ok(Arc::new(Cluster {
            lists: StoreLists { replicas: replicas.clone(), time: server.clock.clone(), written },
            dropper: SurplusDropper {
                replicas: replicas.clone(),
                client: client.clone(),
                unanswered,
            },
            server,
            replicas,
            address,
            client,
            inventory,
            claims,
            parts: Mutex::default(),
            namer,
            rebalance: Mutex::new(v1::RebalanceProgress { rate_bytes, ..Default::default() }),
        }))
    }

    /// The stores, and the version for upcoming writes.
    pub async fn stores(&self) -> Result<v1::StoresRep> {
        let now = self.now();
        let shared = self.clock.lock().await.shared(now);
        let version = match shared {
            Some(version) => version,
            None => {
                let version = self.next_version().await?;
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
            min_write_replicas: self.write_quorum() as u32,
            rebalance: self.is_shared().then(|| self.rebalance.lock().clone()),
            maintenance: self.lists.maintenance_windows(),
            maintenance_overridden: self.lists.is_maintenance_overridden(),
            absent: self.absent(),
            ..v1::StoresRep::default()
        }
    }

    /// Handles a store's heartbeat.
    pub fn beat(&self, info: v1::StoreInfo) -> v1::HeartBeatRep {
        let now = self.now();
        let info = self.with_count(info);
        let registered = self.registry().record_heartbeat(info, now);
        let minver = self.minver();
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
            leader: self.client.leader.load(Ordering::Acquire),
            stores: stores.collect(),
            replicas: self.plan.replicas as u32,
            width: self.plan.stripes.width,
            absent: self.absent(),
            maintenance: match self.lists.is_maintenance_overridden() {
                true => Vec::new(),
                false => self.lists.maintenance_windows(),
            },
        })
    }

    /// Starts draining a store, or with `undo` lets it accept new data again.
    pub async fn drain(&self, store: &str, undo: bool) -> Result<()> {
        self.lists.drain(store, undo).await
    }

    /// Puts a store into maintenance for `duration` from now, or with `None` ends its maintenance.
    /// Fails with `NotFound` for an unknown store, and with `Busy` while repair is unfinished.
    pub async fn set_maintenance(&self, store: &str, duration: Option<Duration>) -> Result<()> {
        self.lists.set_maintenance(store, duration).await
    }

    /// Records a replica or tombstone that a store reports. With `is_new`, succeeds only once the
    /// file has its directory entry, and fails with `Grace` if the store is not registered.
    pub async fn record_replica(
        self: &Arc<Self>,
        store: &str,
        copy: v1::Copy,
        is_new: bool,
    ) -> Result<()> {
        self.namer.record_replica(store, copy, is_new).await
    }

    /// Settles queued paths and removes old records until the process ends.
    pub async fn keep_naming(self: Arc<Self>) {
        self.namer.run().await;
    }

    /// Keeps the copy of the metadata in the file stores up to date until the process ends.
    pub async fn keep_records(self: Arc<Self>) {
        let (server, replicas) = (self.server.clone(), self.replicas.clone());
        let records = self.inventory.records.clone();
        Box::pin(RecordWriter::new(server, replicas, records).run()).await;
    }

    /// Rebalances, and ends maintenance windows, until the process ends.
    pub async fn keep_balanced(self: Arc<Self>) {
        tokio::join!(rebalance::run(&self), self.lists.keep_expiring());
    }
}

/// The identity for the server's own file operations.
fn server_user() -> User {
    User { who: Credentials::root(), client: "file store".into() }
}

// Items of earlier releases.
#[allow(deprecated)]
#[doc(hidden)]
pub use compat::Stores;
