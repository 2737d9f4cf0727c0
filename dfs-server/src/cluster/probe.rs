//! Finds the actual state of replicas, for checks, backups and health reports.
//!
//! The replica table only says which stores to ask first. It lags behind new writes, and it does
//! not know about files that were lost on a store's disk. Nothing here deletes a replica.

use super::Cluster;
use crate::storage::objects::{Depth, Health, ObjectStore};
use dfs_core::extent::ObjectName;
use dfs_core::{FsError, Result};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time in which a store notices that another one answers again, and reports that.
const LINK_REPORTS_WITHIN: Duration = Duration::from_secs(15);

/// One stored copy of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// Address of the file store; empty on a single server.
    pub store: String,
    /// The result of checking it.
    pub health: Health,
}

/// The file stores that a cluster has and should have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Stores that are registered now.
    pub registered: BTreeSet<String>,
    /// Known stores that are not registered.
    pub absent: BTreeSet<String>,
    /// Known stores, registered or not, that are sending their lists of replicas.
    pub registering: BTreeSet<String>,
    /// What stores with faulty disks have reported.
    pub faults: BTreeMap<String, String>,
    /// Number of stores in the complete cluster.
    pub expected: usize,
    /// Replicas of each object in the complete cluster.
    pub replicas: usize,
}

/// Checks replicas in batches. A store that fails once is not asked again.
pub struct Prober {
    cluster: Arc<Cluster>,
    /// Whether all lists were complete at the start. A store's quarantine is reviewed after its list.
    was_listed: bool,
    /// The stores that failed, with their errors.
    pub failed: BTreeMap<String, FsError>,
}

impl Cluster {
    /// The current membership.
    pub fn membership(&self) -> Membership {
        let registry = self.registry();
        let registered: BTreeSet<_> =
            registry.infos().into_iter().map(|info| info.address).collect();
        let known = &registry.addresses() | registry.absent();
        let (staying, absent) = (&known - &registry.draining, &known - &registered);
        let expected = self.plan.stores.max(registered.len() + absent.len());
        let replicas = self.plan.replicas.min(self.plan.stores.max(staying.len()));
        let registering = registry.registering().cloned().collect();
        Membership {
            registered,
            absent,
            registering,
            faults: registry.faults(),
            expected,
            replicas,
        }
    }

    /// The pairs of working stores of which the first does not reach the second.
    pub(crate) fn broken_links(&self) -> Vec<(String, String)> {
        let registry = self.registry();
        // Reports from before a store's return may not have been replaced yet.
        if registry.stable_for(self.now()) < LINK_REPORTS_WITHIN {
            return Vec::new();
        }
        let pairs = registry.infos().into_iter().flat_map(|from| {
            from.unreachable.into_iter().map(move |to| (from.address.clone(), to))
        });
        let works = |store: &str| registry.is_registered(store) && !registry.is_down(store);
        pairs.filter(|(from, to)| works(from) && works(to)).collect()
    }

    /// Waits until the stores have listed their replicas, or their time to register is over.
    pub async fn await_registration(&self) {
        self.await_listed().await;
    }

    /// Reads an object of `len` bytes from one store, which verifies it.
    pub async fn read_replica(&self, store: &str, object: ObjectName, len: u64) -> Result<Vec<u8>> {
        self.client.read_replica(store, object, len).await
    }

    /// Has `store` rewrite its corrupt replica from the store `from`.
    pub async fn repair_replica(&self, store: &str, object: ObjectName, from: &str) -> Result<()> {
        self.client.repair_replica(store, object, from).await
    }
}

impl Prober {
    /// A prober that has not contacted any store yet.
    pub fn new(cluster: Arc<Cluster>) -> Prober {
        let was_listed = cluster.registry().listing().next().is_none();
        Prober { cluster, was_listed, failed: BTreeMap::new() }
    }

    /// Whether no store was listing its replicas when the checks began, and none is now.
    pub(crate) fn is_listed(&self) -> bool {
        self.was_listed && self.cluster.registry().listing().next().is_none()
    }

    /// The cluster that it checks.
    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// The replicas of each object on the stores that respond. Takes at most
    /// [`VERIFY_BATCH_MAX`](crate::storeserver::VERIFY_BATCH_MAX) objects, and blocks on the table.
    pub async fn probe(
        &mut self,
        objects: &[ObjectName],
        depth: Depth,
    ) -> Result<Vec<Vec<Replica>>> {
        let membership = self.cluster.membership();
        let holders = objects.iter().map(|name| self.cluster.holders(&ObjectStore::text(*name)));
        let holders = holders.collect::<Result<Vec<_>>>()?;
        let mut found = vec![Vec::new(); objects.len()];
        self.verify_at(objects, &holders, depth, &mut found).await;
        // A replica that was just written or moved is not in the table yet.
        let others = |(holders, found): (&Vec<String>, &Vec<Replica>)| -> Vec<String> {
            let intact = found.iter().filter(|replica| replica.health.is_intact()).count();
            let others = membership.registered.iter().filter(|store| !holders.contains(store));
            others.filter(|_| intact < membership.replicas).cloned().collect()
        };
        let others: Vec<_> = holders.iter().zip(&found).map(others).collect();
        self.verify_at(objects, &others, depth, &mut found).await;
        Ok(found)
    }

    /// Asks `stores[i]` about `objects[i]`, all stores concurrently, and adds to `found[i]`.
    async fn verify_at(
        &mut self,
        objects: &[ObjectName],
        stores: &[Vec<String>],
        depth: Depth,
        found: &mut [Vec<Replica>],
    ) {
        let mut by_store = BTreeMap::<&String, Vec<usize>>::new();
        for (index, stores) in stores.iter().enumerate() {
            for store in stores.iter().filter(|store| !self.failed.contains_key(*store)) {
                by_store.entry(store).or_default().push(index);
            }
        }
        let cluster = &self.cluster;
        let replies = by_store.iter().map(|(store, indexes)| {
            let objects: Vec<_> = indexes.iter().map(|index| objects[*index]).collect();
            async move { cluster.client.verify(store, &objects, depth, "").await }
        });
        let replies = join_all(replies.collect::<Vec<_>>()).await;
        for ((store, indexes), reply) in by_store.into_iter().zip(replies) {
            match reply {
                Ok(healths) => {
                    for (index, health) in indexes.into_iter().zip(healths) {
                        let replica = |health| Replica { store: store.clone(), health };
                        found[index].extend(health.map(replica));
                    }
                }
                Err(error) => {
                    self.failed.insert(store.clone(), error);
                }
            }
        }
    }
}
