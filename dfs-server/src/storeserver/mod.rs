//! A file store in a cluster (PROTOCOL 6). It holds replicas of objects and whole files, each with
//! a version that identifies obsolete replicas.
//!
//! A write is pipelined along a chain of stores and is durable on all of them before it is
//! acknowledged (`receive`). `copies` indexes versions and tombstones, `reporter` reports them to
//! the name server and `gossip` to the other stores. `scrub` finds corrupt replicas, and
//! `substitute` re-replicates while there is no leader.

mod announce;
mod binding;
mod bump;
mod condition;
mod deletions;
mod gossip;
mod guard;
mod hash;
pub mod names;
mod order;
mod peers;
mod quarantine;
mod receive;
mod renewal;
mod replica_index;
mod reporter;
mod scrub;
mod send;
mod store_id;
mod substitute;
mod verify;
mod watch;

use gossip::ClusterView;
pub use guard::Guard;
pub use order::execute;
pub use peers::Peers;
use replica_index::PAGE;
pub use replica_index::ReplicaIndex;
pub use reporter::{LeaderDiscovery, Reporter};
pub use verify::VERIFY_BATCH_MAX;

use crate::auth::Peer;
use crate::clock::{Clock, SystemClock};
use crate::storage::objects::{Entry, ObjectStore};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::object_to;
use dfs_proto::objects::ObjectReader;
use dfs_proto::v1;
use dfs_threads::Threads;
use names::{Name, objects_of};
use std::sync::{Arc, Mutex, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};

/// A file store: its objects, its replica index and its connections to the cluster.
pub struct FileStore {
    /// Its advertised address.
    pub address: String,
    /// Its objects.
    pub objects: ObjectStore,
    copies: ReplicaIndex,
    peers: Peers,
    reporter: Reporter,
    cluster_view: ClusterView,
    binding: Mutex<binding::Binding>,
    store_id: OnceLock<store_id::StoreId>,
    /// Signals that the index may have files without a directory entry.
    unannounced: Notify,
    threads: Threads,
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
        let cluster_view = ClusterView::open(&address, &copies);
        let peers = reporter.peers().clone();
        Arc::new(FileStore {
            address,
            objects,
            copies,
            peers,
            reporter,
            cluster_view,
            binding: Mutex::default(),
            store_id: OnceLock::new(),
            unannounced: Notify::new(),
            threads,
        })
    }

    /// The name server that answered last.
    pub fn leader(&self) -> Option<String> {
        self.reporter.leader()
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
                self.reporter.hear(self).await?;
            }
        }
        self.guard().is_server(peer)
    }

    /// The store's authorization state.
    pub fn guard(&self) -> &Guard {
        self.reporter.guard()
    }

    /// Loads the identity of this store, and indexes the objects that the index lacks.
    pub fn load_index(&self) -> Result<()> {
        // The store of a name server shares that server's identity record.
        if !self.is_embedded() {
            self.bind()?;
        }
        let version = self.copies.minver()?.max(1);
        let mut found = Vec::new();
        for entry in self.objects.list() {
            let Entry::Object { name, .. } = entry? else { continue };
            if let Some(copy) = self.copies.get(&Name::Object(name))? {
                if copy.tombstone {
                    // The previous process died between the tombstone and the removal, or the index
                    // is wrong.
                    self.objects.quarantine(name, now_s())?;
                }
                continue;
            }
            let len = match self.objects.content_len(name) {
                // One corrupt file must not keep the store from starting.
                Err(error) if error.code == Code::BadChecksum => {
                    self.objects.quarantine(name, now_s()).map(|()| None)
                }
                len => len,
            };
            let Some(len) = len? else { continue };
            found.push(copy_of(name, version, len));
            if found.len() == PAGE {
                self.copies.add(&std::mem::take(&mut found))?;
            }
        }
        self.copies.add(&found)
    }

    /// Streams all replicas and tombstones in pages. The last page is empty, or an error.
    pub fn pages(self: &Arc<Self>) -> mpsc::Receiver<Result<Vec<v1::Copy>>> {
        let (tx, rx) = mpsc::channel(1);
        let me = self.clone();
        tokio::spawn(async move {
            let mut after = String::new();
            loop {
                let from = std::mem::take(&mut after);
                let page = me.spawn_blocking(move |its| its.copies.page(&from)).await;
                let last = page.as_ref().ok().and_then(|page| page.last());
                let last = last.map(|copy| copy.name.clone());
                if tx.send(page).await.is_err() {
                    return;
                }
                let Some(last) = last else { return };
                after = last;
            }
        });
        rx
    }

    /// The replicas and tombstones for these names.
    pub async fn some(self: &Arc<Self>, names: Vec<String>) -> Result<Vec<v1::Copy>> {
        self.spawn_blocking(move |its| {
            let known = names.iter().map(|name| its.copies.get(&Name::parse(name)?));
            known.filter_map(Result::transpose).collect()
        })
        .await
    }

    /// Runs blocking disk work off the async workers.
    pub async fn spawn_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&FileStore) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let me = self.clone();
        let done = self.threads.blocking(&Handle::current(), async move { work(&me) });
        done.await.map_err(|_| cut_off())?
    }

    /// Indexes and reports an object that the name server wrote directly into the object store.
    pub async fn note(self: &Arc<Self>, name: ObjectName, version: u64, len: u64) -> Result<()> {
        let copy = copy_of(name, version.max(self.copies.minver()?), len);
        self.put(&copy, false).await?;
        self.reporter.report(copy);
        Ok(())
    }

    /// See [`ReplicaIndex::put`].
    async fn put(self: &Arc<Self>, copy: &v1::Copy, is_new: bool) -> Result<()> {
        let copy = copy.clone();
        self.spawn_blocking(move |its| its.copies.put(&copy, is_new)).await
    }

    /// Removes a replica that is not newer than `version` and records a tombstone, which spreads to
    /// all stores. Returns whether there was a replica. For `born`, see `v1::Copy`.
    pub async fn delete(self: &Arc<Self>, name: Name, version: u64, born: u64) -> Result<bool> {
        self.spawn_blocking(move |its| {
            let has = its.copies.get(&name)?.filter(|copy| !copy.tombstone);
            let (version, born) = match (version, has) {
                // The tombstone must last as long as any replica that may have been renewed.
                (0, Some(has)) => (its.copies.highest()?, has.born),
                (0, None) => (its.copies.minver()?, 0),
                _ => (version, born),
            };
            let name = name.to_string();
            let deleted = v1::Copy { name, version, tombstone: true, len: 0, born };
            match its.bury(std::slice::from_ref(&deleted))?.first() {
                Some(had) => Ok(*had),
                None => {
                    let text = format!("{} is newer than version {version}", deleted.name);
                    Err(FsError::new(Code::StaleVersion, text))
                }
            }
        })
        .await
    }

    /// Records tombstones and removes their replicas. For each new tombstone, returns whether there
    /// was a replica.
    fn bury(&self, deleted: &[v1::Copy]) -> Result<Vec<bool>> {
        let buried = self.copies.delete(deleted)?;
        buried
            .into_iter()
            .map(|(tombstone, had)| {
                self.reporter.report(tombstone);
                had.as_ref().map_or(Ok(()), |copy| self.remove(copy)).map(|()| had.is_some())
            })
            .collect()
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
        self.spawn_blocking(move |its| {
            its.check_leader(leader)?;
            if leader != 0 && target.is_none() {
                // A leader of an earlier release deletes whatever its metadata does not mention.
                return its.take_out_of_service(names.into_iter());
            }
            let mut removed = Vec::new();
            for name in names {
                // The file first: on a full disk, that makes room for changing the index.
                if let Some(copy) = its.copies.get(&name)? {
                    its.remove(&copy)?;
                    removed.push(copy);
                }
            }
            its.copies.forget_all(&removed)
        })
        .await
    }

    /// Fails with `StaleLeader` if a newer leader than this one is known; 0 is not a leader.
    fn check_leader(&self, leader: u64) -> Result<()> {
        if leader != 0 && leader < self.copies.leader()? {
            return Err(FsError::new(Code::StaleLeader, "another name server has taken over"));
        }
        Ok(())
    }

    /// Removes the data of a replica. The objects of a whole file stay until their own versions
    /// become obsolete, because a mount may use them.
    fn remove(&self, copy: &v1::Copy) -> Result<()> {
        match Name::parse(&copy.name)? {
            Name::Object(name) => self.objects.remove(name).map(drop),
            Name::File(_) => Ok(()),
        }
    }

    /// Forgets tombstones and quarantines replicas with a lower version than `minver`. Returns
    /// whether there were such replicas.
    pub fn raise(&self, minver: u64) -> Result<bool> {
        if minver <= self.copies.minver()? {
            return Ok(false);
        }
        let mut quarantined = 0;
        for copy in self.copies.raise(minver)? {
            if self.copies.forget(&copy)?
                && !copy.tombstone
                && let Name::Object(name) = Name::parse(&copy.name)?
            {
                self.objects.quarantine(name, now_s())?;
                quarantined += 1;
            }
        }
        tracing::info!(minver, quarantined, "minver was raised");
        Ok(quarantined > 0)
    }

    /// Whether a replica's file is on disk with the right length.
    fn is_there(&self, copy: &v1::Copy) -> bool {
        match Name::parse(&copy.name) {
            Ok(Name::Object(name)) => {
                self.objects.content_len(name).is_ok_and(|len| len == Some(copy.len))
            }
            found => found.is_ok(),
        }
    }

    /// Copies a replica from another store. Fails with `NotFound`, `BadChecksum` or that store's
    /// error.
    pub async fn copy(self: &Arc<Self>, name: Name, from: &str, version: u64) -> Result<()> {
        let wanted = name.clone();
        let has = self.spawn_blocking(move |its| {
            let has = its.copies.get(&wanted)?.filter(|has| !has.tombstone);
            Ok(has.filter(|has| has.version >= version.max(1) && its.is_there(has)))
        });
        if let Some(has) = has.await? {
            self.reporter.report(has);
            return Ok(());
        }
        // In a task: if the leader fails meanwhile, a written replica must still enter the index.
        let (store, from) = (self.clone(), from.to_owned());
        let task = tokio::spawn(async move {
            let copy = store.pull(name, &from, version).await?;
            store.put(&copy, false).await?;
            store.reporter.report(copy);
            Ok(())
        });
        task.await.map_err(|_| cut_off())?
    }

    /// Rewrites a corrupt object from another replica. Fails with `BadChecksum` if none is intact.
    async fn mend(self: &Arc<Self>, object: ObjectName) -> Result<()> {
        let name = Name::Object(object);
        let mut last = FsError::new(Code::BadChecksum, format!("{name} is corrupt"));
        // If the name server cannot be asked, try all live stores.
        let found = self.reporter.find(object).await.unwrap_or_else(|_| self.cluster_view.alive());
        for store in found {
            if store == self.address {
                continue;
            }
            let pulled = match self.require_intact_at(&store, object).await {
                Ok(()) => self.pull(name.clone(), &store, 0).await,
                Err(error) => Err(error),
            };
            match pulled {
                Ok(_) => {
                    tracing::warn!(%name, from = store, "a corrupt replica was repaired");
                    // It may have been removed meanwhile.
                    return self
                        .spawn_blocking(move |its| match its.copies.get(&name)? {
                            Some(copy) if !copy.tombstone => Ok(()),
                            _ => its.objects.remove(object).map(drop),
                        })
                        .await;
                }
                Err(error) => last = FsError::new(Code::BadChecksum, error.message),
            }
        }
        Err(last)
    }

    /// Reads a replica from another store and writes it locally.
    async fn pull(self: &Arc<Self>, name: Name, from: &str, version: u64) -> Result<v1::Copy> {
        let request =
            v1::ReadObjectReq { path: name.to_string(), replica: true, ..Default::default() };
        let mut reading = ObjectReader::start(self.peers.route(from)?, request).await?;
        let first = reading.next().await?;
        let header = reading
            .header
            .ok_or_else(|| FsError::new(Code::Io, format!("{from} sent no header for {name}")))?;
        let mut put =
            receive::ReplicaWriter::start(self, name, header.len, (header.version, version))?;
        let mut piece = first;
        while let Some(data) = piece {
            let crc = crc32c::crc32c(&data);
            if !put.take(data, crc).await {
                break;
            }
            piece = reading.next().await?;
        }
        put.finish().await
    }

    /// Runs reporting, gossip, scrubbing and leaderless repair until the process ends.
    pub async fn keep_reporting(self: Arc<Self>) {
        let reporting = Box::pin(self.reporter.clone().run(self.clone()));
        let (talking, scrubbing) = (Box::pin(self.keep_talking()), Box::pin(self.keep_scrubbing()));
        let (announcing, watching) =
            (Box::pin(self.keep_announcing()), Box::pin(self.keep_watching()));
        let (substituting, checking) =
            (Box::pin(self.keep_substituting()), Box::pin(self.keep_checking_disk()));
        tokio::join!(reporting, talking, scrubbing, substituting, announcing, watching, checking);
    }

    /// The objects of a whole file, with their lengths.
    fn parts(&self, copy: &v1::Copy) -> Vec<(ObjectName, u64)> {
        let parts = objects_of(&copy.name, copy.born, copy.len);
        parts.map(|(name, range)| (name, range.len())).collect()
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

fn cut_off() -> FsError {
    FsError::new(Code::Io, "the disk task was interrupted")
}
