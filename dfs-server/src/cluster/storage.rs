//! The collector's operations on the file stores of a cluster.

use super::records::place_of;
use super::{COPY, Cluster};
use crate::gc::{LocalStorage, Storage, collect, is_short};
use crate::nameserver::NameServer;
use crate::storage::objects::{ObjectStore, QuarantineEntry, Totals};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use dfs_proto::call::answer;
use dfs_proto::convert::{object_from, object_to};
use dfs_proto::v1::file_store_client::FileStoreClient;
use dfs_proto::v1::{self, QuarantineAction, QuarantineRep, QuarantineReq, QuarantinedObject};
use futures_util::future::{BoxFuture, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Most names in one request.
const NAMES_MAX: usize = 1000;
/// Longest wait for a store to confirm its identity.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for a store to delete replicas.
const DELETE_TIMEOUT: Duration = Duration::from_secs(15);

/// Where the objects of a name server are: in the file stores of its cluster, or on its own disk.
pub fn storage(server: &Arc<NameServer>, cluster: Option<&Arc<Cluster>>) -> Arc<dyn Storage> {
    match cluster.filter(|cluster| cluster.is_shared()) {
        Some(cluster) => Arc::new(cluster.clone()),
        None => Arc::new(LocalStorage::new(server.clone())),
    }
}

impl Cluster {
    /// Identifies the process that registered under an address. `None` for a store of an earlier
    /// release.
    pub(super) fn target(&self, store: &str) -> Option<v1::StoreTarget> {
        let instance = self.registry().instance(store)?;
        Some(v1::StoreTarget { file_system_id: self.server.history.identity().id.0, instance })
    }

    /// Whether the process at an address is the one that registered under it. A store that
    /// restarts under a new address can still answer at the old one, and must not count twice.
    pub(super) async fn is_same_process(&self, store: &str) -> bool {
        let Some(target) = self.target(store) else { return true };
        self.runs_at(store, target.instance).await == Some(true)
    }

    /// Whether the process with this instance number is at an address; `None` after a timeout.
    pub(super) async fn runs_at(&self, store: &str, instance: u64) -> Option<bool> {
        let file_system_id = self.server.history.identity().id.0;
        let target = Some(v1::StoreTarget { file_system_id, instance });
        // A request without an action only checks the target.
        let request = QuarantineReq { target, ..QuarantineReq::default() };
        let probe = async {
            let mut client = FileStoreClient::new(self.peers.to(store)?);
            Box::pin(answer(COPY, client.quarantine(request))).await
        };
        tokio::time::timeout(PROBE_TIMEOUT, probe).await.ok().map(|reply| reply.is_ok())
    }

    /// Has a store delete replicas without leaving tombstones.
    pub(super) async fn drop_replicas(&self, store: &str, names: &[String]) -> Result<()> {
        let mut client = FileStoreClient::new(self.peers.to(store)?);
        for names in names.chunks(NAMES_MAX) {
            let request = v1::DeleteCopyReq {
                unused: names.to_vec(),
                leader: self.leader.load(Ordering::Acquire),
                target: self.target(store),
                ..v1::DeleteCopyReq::default()
            };
            self.reply_of(store, DELETE_TIMEOUT, client.delete(request)).await?;
            self.table.remove(store, names)?;
        }
        Ok(())
    }

    async fn ask(
        &self,
        store: &str,
        action: QuarantineAction,
        objects: Vec<QuarantinedObject>,
        version: u64,
    ) -> Result<QuarantineRep> {
        let (target, leader) = (self.target(store), self.leader.load(Ordering::Acquire));
        let request = QuarantineReq { target, leader, action: action.into(), objects, version };
        let mut client = FileStoreClient::new(self.peers.to(store)?);
        self.reply_of(store, COPY, client.quarantine(request)).await
    }

    /// The live replicas of each object, by store.
    async fn replicas_of(
        self: &Arc<Self>,
        names: Vec<ObjectName>,
    ) -> Result<Vec<BTreeMap<String, v1::Copy>>> {
        self.spawn_blocking(move |cluster| {
            let live = |name| {
                let mut holders = cluster.table.holders(&ObjectStore::text(name))?;
                holders.retain(|_, copy| !copy.tombstone);
                Ok(holders)
            };
            names.into_iter().map(live).collect()
        })
        .await
    }

    /// These objects, by the stores that have a replica.
    async fn by_store(
        self: &Arc<Self>,
        names: &[ObjectName],
    ) -> Result<BTreeMap<String, Vec<ObjectName>>> {
        let mut by_store = BTreeMap::<_, Vec<_>>::new();
        for (name, holders) in names.iter().zip(self.replicas_of(names.to_vec()).await?) {
            holders.into_keys().for_each(|store| by_store.entry(store).or_default().push(*name));
        }
        Ok(by_store)
    }
}

fn wire(name: ObjectName, since_s: i64) -> QuarantinedObject {
    QuarantinedObject { name: Some(object_to(name)), since_s, ..QuarantinedObject::default() }
}

fn texts(names: &[ObjectName]) -> Vec<String> {
    names.iter().copied().map(ObjectStore::text).collect()
}

impl Storage for Arc<Cluster> {
    fn is_ready(&self) -> Result<()> {
        self.replicas.is_ready()
    }

    fn is_space_short(&self) -> bool {
        let stores = self.registry().infos();
        let mut all = stores.iter().zip(super::unmetered::all_free_bytes(&stores));
        all.any(|(store, free)| !store.draining && is_short(store.stored_bytes, free))
    }

    /// Without the metadata records, which the repair loop replaces.
    fn inventory(&self) -> BoxFuture<'_, Result<Vec<(ObjectName, u64)>>> {
        Box::pin(collect(self))
    }

    fn list(&self, mut each: Box<dyn FnMut(ObjectName, u64) + Send>) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.spawn_blocking(move |cluster| {
            let mut after = String::new();
            loop {
                let page = cluster.table.page(&after)?;
                let Some((last, _)) = page.last() else { return Ok(()) };
                after.clone_from(last);
                for (name, holders) in &page {
                    let name = ObjectStore::named(name).filter(|name| place_of(*name).is_none());
                    let live = holders.values().find(|copy| !copy.tombstone);
                    name.zip(live).into_iter().for_each(|(name, copy)| each(name, copy.len));
                }
            }
        }))
    }

    fn sizes(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<u64>>> {
        Box::pin(async move {
            let replicas = self.replicas_of(names).await?.into_iter();
            Ok(replicas.map(|holders| holders.values().next().map_or(0, |copy| copy.len)).collect())
        })
    }

    fn delete(&self, mut names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<ObjectName>>> {
        Box::pin(async move {
            let deletions =
                self.by_store(&names).await?.into_iter().map(|(store, held)| async move {
                    let dropped = self.drop_replicas(&store, &texts(&held)).await;
                    let failed = |error| tracing::info!(store, %error, "cannot delete garbage yet");
                    dropped.map_err(failed).map_or(held, |()| Vec::new())
                });
            let left = join_all(deletions.collect::<Vec<_>>()).await;
            let left: BTreeSet<_> = left.into_iter().flatten().collect();
            names.retain(|name| !left.contains(name));
            Ok(names)
        })
    }

    fn quarantine(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut result = Ok(());
            for (store, held) in self.by_store(&names).await? {
                // A store of an earlier release has no quarantine and keeps its replicas.
                for held in held.chunks(NAMES_MAX).filter(|_| self.target(&store).is_some()) {
                    let objects = held.iter().map(|name| wire(*name, 0)).collect();
                    if let Err(error) = self.ask(&store, QuarantineAction::Add, objects, 0).await {
                        result = Err(error);
                        break;
                    }
                    self.table.remove(&store, &texts(held))?;
                }
            }
            result
        })
    }

    fn found_complete(&self) {
        let mut registry = self.registry();
        if self.missing.load(Ordering::Relaxed) == 0 && registry.count() >= self.plan.stores {
            for store in registry.absent().clone() {
                tracing::info!(store, "the replicas of an absent file store have been replaced");
                registry.give_up(&store);
            }
        }
    }

    fn has_absent_stores(&self) -> bool {
        !self.registry().absent().is_empty()
    }

    fn quarantine_totals(&self) -> Result<Totals> {
        let stores = self.registry().infos();
        let objects = stores.iter().map(|store| store.quarantined).sum();
        Ok(Totals { objects, bytes: stores.iter().map(|store| store.quarantined_bytes).sum() })
    }

    fn stores(&self) -> Vec<String> {
        let stores = self.registry().infos().into_iter();
        stores.filter(|store| store.instance != 0).map(|store| store.address).collect()
    }

    fn quarantined<'a>(
        &'a self,
        store: &'a str,
    ) -> BoxFuture<'a, Result<Vec<(QuarantineEntry, Duration)>>> {
        Box::pin(async move {
            let (mut found, mut after) = (Vec::new(), Vec::new());
            loop {
                let page = self.ask(store, QuarantineAction::List, after, 0).await?.objects;
                let Some(last) = page.last() else { return Ok(found) };
                after = vec![*last];
                for QuarantinedObject { name, since_s, age_s, bytes } in page {
                    let entry = QuarantineEntry { name: object_from(name)?, since_s, bytes };
                    found.push((entry, Duration::from_secs(age_s)));
                }
            }
        })
    }

    fn lack_replicas(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<bool>>> {
        Box::pin(async move {
            let replicas = self.replicas_of(names).await?.into_iter();
            Ok(replicas.map(|holders| holders.len() < self.plan.replicas).collect())
        })
    }

    fn restore<'a>(
        &'a self,
        store: &'a str,
        entries: Vec<QuarantineEntry>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let version = self.number().await?;
            for entries in entries.chunks(NAMES_MAX) {
                let objects = entries.iter().map(|entry| wire(entry.name, entry.since_s)).collect();
                let reply = self.ask(store, QuarantineAction::Restore, objects, version).await?;
                self.table.add(store, &reply.restored)?;
            }
            self.changed.notify_one();
            Ok(())
        })
    }

    fn purge<'a>(
        &'a self,
        store: &'a str,
        entries: Vec<QuarantineEntry>,
    ) -> BoxFuture<'a, Result<()>> {
        let objects = entries.iter().map(|entry| wire(entry.name, entry.since_s)).collect();
        Box::pin(
            async move { self.ask(store, QuarantineAction::Purge, objects, 0).await.map(drop) },
        )
    }
}
