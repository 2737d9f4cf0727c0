//! The collector's operations on the file stores of a cluster.

use super::records::place_of;
use super::store_client::NAMES_MAX;
use super::{Cluster, RETRY_DELAY};
use crate::gc::{LocalStorage, Storage, collect, is_short};
use crate::nameserver::NameServer;
use crate::storage::objects::{ObjectStore, QuarantineEntry, Totals};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::{object_from, object_to};
use dfs_proto::v1::{QuarantineAction, QuarantinedObject};
use futures_util::TryFutureExt;
use futures_util::future::{BoxFuture, join_all};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;

/// A deletion waits this long for the copy of the metadata. That may itself wait for the space.
const COPY_WAIT: Duration = Duration::from_secs(2);

/// Where the objects of a name server are: in the file stores of its cluster, or on its own disk.
pub fn storage(server: &Arc<NameServer>, cluster: Option<&Arc<Cluster>>) -> Arc<dyn Storage> {
    match cluster.filter(|cluster| cluster.is_shared()) {
        Some(cluster) => Arc::new(cluster.clone()),
        None => Arc::new(LocalStorage::new(server.clone())),
    }
}

fn to_wire(name: ObjectName, since_s: i64) -> QuarantinedObject {
    QuarantinedObject { name: Some(object_to(name)), since_s, ..QuarantinedObject::default() }
}

fn texts(names: &[ObjectName]) -> Vec<String> {
    names.iter().copied().map(ObjectStore::text).collect()
}

impl Storage for Arc<Cluster> {
    fn is_ready(&self) -> Result<()> {
        self.replicas.is_listed()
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
        Box::pin(self.inventory.spawn_blocking(move |inventory| {
            let mut after = String::new();
            loop {
                let page = inventory.replicas.table.page(&after)?;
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
            let replicas = self.inventory.replicas_of(names).await?.into_iter();
            Ok(replicas.map(|holders| holders.values().next().map_or(0, |copy| copy.len)).collect())
        })
    }

    fn delete(&self, mut names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<ObjectName>>> {
        Box::pin(async move {
            // A rebuild must not find an earlier version of a file that refers to them.
            let activity = &self.server.activity;
            let copied = timeout(COPY_WAIT, activity.copy.wait_for(activity.changes.position()));
            if copied.await != Ok(Ok(())) && !self.is_space_short() {
                let text = "the file stores lack the latest changes of the metadata";
                return Err(FsError::new(Code::Grace(RETRY_DELAY), text));
            }
            let deletions = self.inventory.by_store(&names).await?.into_iter().map(
                |(store, held)| async move {
                    let dropped = self.client.drop_replicas(&store, &texts(&held)).await;
                    let failed = |error| tracing::info!(store, %error, "cannot delete garbage yet");
                    dropped.map_err(failed).map_or(held, |()| Vec::new())
                },
            );
            let left = join_all(deletions.collect::<Vec<_>>()).await;
            let left: BTreeSet<_> = left.into_iter().flatten().collect();
            names.retain(|name| !left.contains(name));
            Ok(names)
        })
    }

    fn quarantine(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut result = Ok(());
            for (store, held) in self.inventory.by_store(&names).await? {
                // A store of an earlier release has no quarantine and keeps its replicas.
                for held in held.chunks(NAMES_MAX).filter(|_| self.client.target(&store).is_some())
                {
                    let objects = held.iter().map(|name| to_wire(*name, 0)).collect();
                    if let Err(error) =
                        self.client.quarantine(&store, QuarantineAction::Add, objects, 0).await
                    {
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
                let page =
                    self.client.quarantine(store, QuarantineAction::List, after, 0).await?.objects;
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
            let replicas = self.inventory.replicas_of(names).await?.into_iter();
            Ok(replicas.map(|holders| holders.len() < self.plan.replicas).collect())
        })
    }

    fn restore<'a>(
        &'a self,
        store: &'a str,
        entries: Vec<QuarantineEntry>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (version, action) = (self.next_version().await?, QuarantineAction::Restore);
            for entries in entries.chunks(NAMES_MAX) {
                let objects =
                    entries.iter().map(|entry| to_wire(entry.name, entry.since_s)).collect();
                let reply = self.client.quarantine(store, action, objects, version).await?;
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
        let objects = entries.iter().map(|entry| to_wire(entry.name, entry.since_s)).collect();
        Box::pin(self.client.quarantine(store, QuarantineAction::Purge, objects, 0).map_ok(drop))
    }
}
