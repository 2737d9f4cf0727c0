//! A file store in a cluster (PROTOCOL 6). It holds replicas of objects and whole files, each with
//! a version that identifies obsolete replicas.
//!
//! A write is pipelined along a chain of stores and is durable on all of them before it is
//! acknowledged (`receive`). `local` keeps the objects and their index, `reporter` reports them to
//! the name server and `gossip` to the other stores. `scrub` finds corrupt replicas, `fetch`
//! repairs them, and `leaderless` re-replicates while there is no leader.

mod announce;
mod binding;
mod bump;
mod condition;
mod deletions;
mod drain;
mod fetch;
mod gossip;
mod guard;
mod leaderless;
mod local;
pub mod names;
mod order;
mod peers;
mod quarantine;
mod receive;
mod replica_index;
mod reporter;
mod scrub;
mod send;
mod store_id;
mod verify;
mod watch;

use announce::Announcer;
use binding::Binding;
use drain::{DrainGate, WritePermit};
use fetch::Fetcher;
use gossip::{ClusterView, Gossip};
pub use guard::Guard;
use leaderless::LeaderlessRepair;
use local::LocalReplicas;
pub use order::execute;
pub use peers::Peers;
pub use replica_index::ReplicaIndex;
pub use reporter::{LeaderDiscovery, Reporter};
use scrub::Scrubber;
use store_id::StoreId;
pub use verify::VERIFY_BATCH_MAX;

use crate::auth::Peer;
use crate::clock::{Clock, SystemClock};
use crate::storage::identity::Abandon;
use crate::storage::objects::ObjectStore;
use crate::timers::timers;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::object_to;
use dfs_proto::v1;
use dfs_threads::Threads;
use names::Name;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc};

/// The replicas in one part of a registration: about 30 kB, which delays no heartbeat for long.
pub(crate) const REGISTRATION_PART: usize = 1024;

/// A file store: its objects, its replica index and its connections to the cluster.
pub struct FileStore {
    /// Its advertised address.
    pub address: String,
    /// Its objects.
    pub objects: ObjectStore,
    local: Arc<LocalReplicas>,
    peers: Peers,
    view: Arc<ClusterView>,
    binding: Binding,
    store_id: StoreId,
    announcer: Announcer,
    fetcher: Fetcher,
    gossip: Gossip,
}

impl FileStore {
    /// Creates a store for `objects`, indexed by `copies`, that reports through `reporter`.
    pub fn new(
        address: String,
        objects: ObjectStore,
        copies: ReplicaIndex,
        reporter: Reporter,
        threads: Threads,
    ) -> Arc<FileStore> {
        let view = Arc::new(ClusterView::open(&address, &copies));
        let peers = reporter.peers().clone();
        let drain = DrainGate::default();
        // A drain outlasts a restart, also while no name server is reachable.
        drain.update(&address, Some(&view.info()), false);
        let (local, (indexing, renewal)) = (objects.clone(), Default::default());
        let local = Arc::new(LocalReplicas {
            objects: local,
            copies,
            reporter,
            threads,
            drain,
            indexing,
            renewal,
        });
        Arc::new(FileStore {
            binding: Binding::new(local.clone(), view.clone()),
            store_id: StoreId::default(),
            announcer: Announcer { local: local.clone(), unannounced: Notify::new() },
            fetcher: Fetcher { local: local.clone(), view: view.clone(), peers: peers.clone() },
            gossip: Gossip { local: local.clone(), view: view.clone(), peers: peers.clone() },
            address,
            objects,
            local,
            peers,
            view,
        })
    }

    /// The name server that answered last.
    pub fn leader(&self) -> Option<String> {
        self.local.reporter.leader()
    }

    /// Records an attempt to renew the certificate, so that heartbeats report a lasting failure.
    pub(crate) fn note_renewal(&self, error: Option<&FsError>) {
        self.local.note_renewal(error);
    }

    /// Refuses a peer that is not a server of this cluster.
    ///
    /// An unknown store may have joined a moment ago. Its request waits for a new member list,
    /// because a refusal would take this store out of a write chain and cost a replica.
    pub async fn serves_server(self: &Arc<Self>, peer: &Peer) -> Result<()> {
        let is_unknown = || {
            self.guard().is_server(peer).is_err_and(|error| matches!(error.code, Code::Grace(_)))
        };
        if is_unknown() {
            tokio::time::sleep(self.guard().refresh_delay()).await;
            if is_unknown() && self.guard().refresh_delay().is_zero() {
                self.local.reporter.send_heartbeat(self).await?;
            }
        }
        self.guard().is_server(peer)
    }

    /// The store's authorization state.
    pub fn guard(&self) -> &Guard {
        self.local.reporter.guard()
    }

    /// Loads the identity of this store, and indexes the objects that the index lacks.
    pub fn load_index(&self) -> Result<()> {
        // The store of a name server shares that server's identity record.
        if !self.binding.is_embedded {
            self.binding.bind()?;
        }
        self.local.index_objects()
    }

    /// The replicas and tombstones for these names.
    pub async fn entries(self: &Arc<Self>, names: Vec<String>) -> Result<Vec<v1::Copy>> {
        let done = self.local.spawn_blocking(move |local| {
            let known = names.iter().map(|name| local.copies.get(&Name::parse(name)?));
            known.filter_map(Result::transpose).collect()
        });
        done.await
    }

    /// Runs blocking disk work off the async workers.
    pub async fn spawn_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&FileStore) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let me = self.clone();
        self.local.spawn_blocking(move |_| work(&me)).await
    }

    /// Indexes and reports an object that the name server wrote directly into the object store.
    pub async fn note(self: &Arc<Self>, name: ObjectName, version: u64, len: u64) -> Result<()> {
        let copy = copy_of(name, version.max(self.local.copies.minver()?), len);
        self.local.put(&copy, false).await?;
        self.local.reporter.report(copy);
        Ok(())
    }

    /// Removes a replica that is not newer than `version` and records a tombstone, which spreads to
    /// all stores. Returns whether there was a replica. For `born`, see `v1::Copy`.
    pub async fn delete(self: &Arc<Self>, name: Name, version: u64, born: u64) -> Result<bool> {
        let done = self.local.spawn_blocking(move |local| {
            let has = local.copies.get(&name)?.filter(|copy| !copy.tombstone);
            let (version, born) = match (version, has) {
                // The tombstone must last as long as any replica that may have been renewed.
                (0, Some(has)) => (local.copies.highest()?, has.born),
                (0, None) => (local.copies.minver()?, 0),
                _ => (version, born),
            };
            let name = name.to_string();
            let deleted = v1::Copy { name, version, tombstone: true, len: 0, born };
            match local.record_tombstones(std::slice::from_ref(&deleted))?.first() {
                Some(had) => Ok(*had),
                None => {
                    let text = format!("{} is newer than version {version}", deleted.name);
                    Err(FsError::new(Code::StaleVersion, text))
                }
            }
        });
        done.await
    }

    /// Deletes replicas without leaving tombstones. Fails with `StaleLeader` if a newer leader is
    /// known, or `Stale` if the request is meant for another store.
    pub async fn drop_unused(
        self: &Arc<Self>,
        names: Vec<Name>,
        leader: u64,
        target: Option<v1::StoreTarget>,
    ) -> Result<()> {
        self.check_target(target.as_ref())?;
        let done = self.local.spawn_blocking(move |local| {
            local.check_leader(leader)?;
            if leader != 0 && target.is_none() {
                // A leader of an earlier release deletes whatever its metadata does not mention.
                return local.take_out_of_service(names.into_iter());
            }
            let mut removed = Vec::new();
            for name in names {
                // The file first: on a full disk, that makes room for changing the index.
                if let Some(copy) = local.copies.get(&name)? {
                    local.remove(&copy)?;
                    removed.push(copy);
                }
            }
            local.copies.forget_all(&removed)
        });
        done.await
    }

    /// The current figures and condition of this store.
    pub(crate) async fn measure(&self) -> v1::StoreInfo {
        Box::pin(self.local.heartbeat_info()).await
    }

    /// Admits a new replica. Fails with `NoSpace` if this store is being drained.
    async fn begin_write(&self) -> Result<WritePermit> {
        if self.local.drain.state().is_draining {
            // The drain may have been undone a moment ago. Without a reply, it stays in force.
            let _ = self.local.reporter.send_heartbeat(self).await;
        }
        self.local.drain.admit()
    }

    /// Copies a replica from another store. Fails with `NotFound`, `BadChecksum`, `NoSpace` or that
    /// store's error.
    pub async fn copy(self: &Arc<Self>, name: Name, from: &str, version: u64) -> Result<()> {
        let wanted = name.clone();
        let has = self.local.spawn_blocking(move |local| {
            let has = local.copies.get(&wanted)?.filter(|has| !has.tombstone);
            Ok(has.filter(|has| has.version >= version.max(1) && local.is_on_disk(has)))
        });
        if let Some(has) = has.await? {
            self.local.reporter.report(has);
            return Ok(());
        }
        let permit = self.begin_write().await?;
        // In a task: if the leader fails meanwhile, a written replica must still enter the index.
        let (store, from) = (self.clone(), from.to_owned());
        let task = dfs_threads::spawn(async move {
            let copy = store.fetcher.pull(name, &from, version).await?;
            store.local.put(&copy, false).await?;
            drop(permit);
            store.local.reporter.report(copy);
            Ok(())
        });
        task.await.map_err(|_| interrupted())?
    }

    /// Streams all replicas and tombstones in pages. The last page is empty, or an error.
    pub fn pages(self: &Arc<Self>) -> mpsc::Receiver<Result<Vec<v1::Copy>>> {
        self.local.pages()
    }

    /// Forgets tombstones and quarantines replicas with a lower version than `minver`. Returns
    /// whether there were such replicas.
    pub fn raise(&self, minver: u64) -> Result<bool> {
        self.local.raise(minver)
    }

    /// See `FileStore.Quarantine`. Fails with `Stale` if the request is meant for another store,
    /// `StaleLeader` if a newer leader is known, or `Invalid`.
    pub async fn quarantine(
        self: &Arc<Self>,
        request: v1::QuarantineReq,
    ) -> Result<v1::QuarantineRep> {
        let missing = || FsError::new(Code::Invalid, "a quarantine request must name its target");
        self.check_target(Some(request.target.as_ref().ok_or_else(missing)?))?;
        self.local.quarantine(request).await
    }

    /// Lets this store give up a file system. Must precede [`FileStore::load_index`].
    pub fn allow_abandon(&self, abandon: Option<Abandon>) {
        self.binding.allow_abandon(abandon);
    }

    /// Fails with `Stale` unless a request is meant for this process, in this file system.
    pub fn check_target(&self, target: Option<&v1::StoreTarget>) -> Result<()> {
        self.binding.check_target(target)
    }

    /// What the first reply of a full listing says about this store and its cluster.
    pub fn describe(&self) -> Result<v1::ListCopiesRep> {
        let mut cluster = self.view.info();
        // The object directory still names the file system if the replica index was lost.
        cluster.id = self.binding.identity().map_or(cluster.id, |identity| identity.id.0);
        let cluster = Some(cluster);
        let (address, highest) = (self.address.clone(), self.local.copies.highest()?);
        let seq = self.binding.identity().map_or(0, |identity| identity.position.seq);
        let epoch = dfs_core::Seq(seq).epoch().into();
        Ok(v1::ListCopiesRep { cluster, address, highest, epoch, ..v1::ListCopiesRep::default() })
    }

    /// See `FileStore.Gossip`. Fails with `Invalid` if the sender belongs to another cluster.
    pub async fn gossip(self: &Arc<Self>, req: v1::GossipReq) -> Result<v1::GossipRep> {
        self.gossip.answer(req).await
    }

    /// Loads or creates the ID in a data directory. Must follow [`FileStore::load_index`].
    ///
    /// An empty store gets a new ID, so that machines can be created from one image.
    pub fn load_store_id(&self, dir: &std::path::Path) -> Result<()> {
        self.store_id.load(&self.local, dir)
    }

    /// The usage of this store, and whether it is registered with a leader.
    pub async fn status(self: &Arc<Self>) -> Result<(v1::StoreInfo, bool)> {
        let usage = self.local.heartbeat_info().await;
        Ok((usage, self.local.reporter.is_registered()))
    }

    /// Runs reporting, gossip, scrubbing and leaderless repair until the process ends.
    pub async fn keep_reporting(self: Arc<Self>) {
        let reporting = Box::pin(self.local.reporter.clone().run(self.clone()));
        let FileStore { local, peers, view, fetcher, .. } = &*self;
        let scrubber = Scrubber { local, view, fetcher };
        let repair = LeaderlessRepair { local, view, peers };
        tokio::join!(
            reporting,
            Box::pin(self.gossip.run_gossip()),
            Box::pin(scrubber.run()),
            Box::pin(repair.run()),
            Box::pin(self.announcer.run()),
            Box::pin(watch::keep_watching(local, &self.binding)),
            Box::pin(self.run_disk_checks()),
        );
    }

    /// Checks the disk until the process ends. A name server notices the failure of its own disk.
    async fn run_disk_checks(&self) {
        if !self.binding.is_embedded {
            let interval = timers().disk_check();
            self.objects.clone().run_disk_checks(self.local.threads, interval).await;
        }
    }
}

fn now_s() -> i64 {
    SystemClock.wall().seconds
}

fn copy_of(name: ObjectName, version: u64, len: u64) -> v1::Copy {
    let name = Name::Object(name).to_string();
    v1::Copy { name, version, len, ..v1::Copy::default() }
}

/// A request for a part of an object.
pub fn part_of(name: ObjectName, off: u64, len: u64) -> v1::ReadObjectReq {
    v1::ReadObjectReq { name: Some(object_to(name)), off, len, ..v1::ReadObjectReq::default() }
}

fn interrupted() -> FsError {
    FsError::new(Code::Io, "the disk task was interrupted")
}
