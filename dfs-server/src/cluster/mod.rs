//! The name server's side of many file stores (PROTOCOL 6): which of them are there, what they have, and what is to
//! be copied, renewed or removed.
//!
//! Only their addresses are stored: they say what they have when a server takes the lead. `dfs_core::stores` decides
//! where things go and when old copies do.

mod files;
mod objects;
mod probe;
pub mod rebuild;
mod records;
mod registration;
mod renewal;
mod repair;
mod replica_map;
mod roster;
mod storage;
mod surplus;
mod table;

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

/// A store takes no longer for anything, not even to copy an object.
const COPY: Duration = Duration::from_secs(60);
/// Who asks too early asks again.
const SOON: Duration = Duration::from_millis(500);

/// What was said when the server was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Copies of everything.
    pub replicas: usize,
    /// How the bytes of a file are spread.
    pub stripes: Stripes,
    /// Stores when the cluster is whole.
    pub stores: usize,
    /// Whether objects are in other stores than that of this process.
    pub is_shared: bool,
    /// Fewer stores than this take nothing new.
    pub min_write_replicas: usize,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan {
            replicas: 3,
            stripes: Stripes::default(),
            stores: 1,
            is_shared: false,
            min_write_replicas: 1,
        }
    }
}

/// See the module.
pub struct Cluster {
    server: Arc<NameServer>,
    paths: Paths,
    replicas: Arc<Replicas>,
    /// Where others reach this server.
    address: String,
    /// The absent and the listed stores as last written. Held while any list of stores is written.
    noted: tokio::sync::Mutex<[Option<BTreeSet<String>>; 2]>,
    peers: Peers,
    records: Records,
    /// Names that stores have reported since the last check.
    recent: Mutex<BTreeSet<String>>,
    /// Copies with a lower number go.
    minver: AtomicU64,
    /// A number that is higher than those of all name servers before.
    leader: AtomicU64,
    /// How many things have too few copies, as of the last look.
    missing: AtomicU64,
    /// Something is to be looked at.
    changed: Notify,
}

impl Deref for Cluster {
    type Target = Replicas;

    fn deref(&self) -> &Replicas {
        &self.replicas
    }
}

impl Cluster {
    /// Takes the lead over the stores that are going to say what they have.
    pub async fn lead(
        server: Arc<NameServer>,
        replicas: Arc<Replicas>,
        address: String,
        peers: Peers,
    ) -> Result<Arc<Cluster>> {
        let minver = replicas.oracle.get(Key::Minver).await?;
        replicas.connect(peers.clone());
        Ok(Arc::new(Cluster {
            paths: Paths::own(server.clone()),
            server,
            replicas,
            address,
            noted: Default::default(),
            peers,
            records: Records::default(),
            recent: Mutex::default(),
            minver: AtomicU64::new(minver),
            leader: AtomicU64::new(0),
            missing: AtomicU64::new(0),
            changed: Notify::new(),
        }))
    }

    /// As whom the server itself works with files.
    fn user() -> User {
        User { who: Credentials::root(), client: "file store".into() }
    }

    /// The stores, and the number for copies that are written soon.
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

    /// The stores, for who only looks.
    pub fn known(&self) -> v1::StoresRep {
        let stores = if self.is_shared() { self.roster().infos() } else { Vec::new() };
        v1::StoresRep {
            planned: self.plan.stores as u32,
            stores,
            replicas: self.plan.replicas as u32,
            width: self.plan.stripes.width,
            stripe_unit_bytes: self.plan.stripes.unit,
            missing: self.missing.load(Ordering::Relaxed),
            leader: self.address.clone(),
            min_write_replicas: self.plan.min_write_replicas as u32,
            ..v1::StoresRep::default()
        }
    }

    /// Runs something that waits for the disk beside the calls.
    async fn beside<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Cluster) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let me = self.clone();
        let done = self.server.beside(async move { work(&me) });
        done.await.map_err(|_| FsError::new(Code::Io, "the disk task was cut off"))?
    }

    /// Leaves word for the next leader, if the stores are others by now. What fails is tried again at the next look.
    async fn note_roster(&self) {
        let mut noted = self.noted.lock().await;
        let (stores, absent) = {
            let roster = self.roster();
            (roster.addresses(), roster.absent().clone())
        };
        // In this order, a store that is leaving the roster is always in one of the lists.
        for ((key, stores), noted) in
            [(Key::Absent, absent), (Key::Roster, stores)].into_iter().zip(&mut *noted)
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

    /// A store lives.
    pub fn beat(&self, info: v1::StoreInfo) -> v1::HeartBeatRep {
        let now = self.now();
        let registered = self.roster().seen(info, now);
        let minver = self.minver.load(Ordering::Acquire);
        let cluster = self.info();
        let identity = Some(identity_to(self.server.identity()));
        v1::HeartBeatRep { registered, minver, cluster, identity, ..v1::HeartBeatRep::default() }
    }

    /// What the stores know of each other; none: there is only that of this process.
    fn info(&self) -> Option<v1::ClusterInfo> {
        let short = |info: v1::StoreInfo| {
            let v1::StoreInfo { address, group, weight, draining, .. } = info;
            v1::StoreInfo { address, group, weight, draining, ..v1::StoreInfo::default() }
        };
        let stores = self.roster().infos().into_iter().map(short);
        self.is_shared().then(|| v1::ClusterInfo {
            id: cluster_of(&self.server.cookie_key()),
            leader: self.leader.load(Ordering::Acquire),
            stores: stores.collect(),
            replicas: self.plan.replicas as u32,
            width: self.plan.stripes.width,
            absent: self.absent(),
        })
    }

    fn knows(&self, store: &str) -> bool {
        let roster = self.roster();
        roster.addresses().contains(store) || roster.absent().contains(store)
    }

    /// Moves everything away from a store, or lets it have new things again.
    pub async fn drain(&self, store: &str, undo: bool) -> Result<()> {
        let _alone = self.noted.lock().await;
        let mut draining = self.roster().draining.clone();
        if !draining.remove(store) && !self.knows(store) {
            return Err(FsError::new(Code::NotFound, format!("there is no file store {store}")));
        }
        draining.extend((!undo).then(|| store.to_owned()));
        self.oracle.set_stores(Key::Draining, &draining).await?;
        self.roster().draining = draining;
        if !undo {
            self.roster().give_up(store);
        }
        self.changed.notify_one();
        Ok(())
    }
}
