//! Finds the actual state of replicas, for checks, backups and health reports.
//!
//! The replica table only says which stores to ask first. It lags behind new writes, and it does
//! not know about files that were lost on a store's disk. Nothing here deletes a replica.

use super::{COPY, Cluster, SOON};
use crate::storage::objects::{Depth, Health, ObjectStore};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::{object_to, range_from};
use dfs_proto::objects;
use dfs_proto::v1::file_store_client::FileStoreClient;
use dfs_proto::v1::{ReadObjectReq, ReplicaState, VerifyReq};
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
    /// Those of them that are sending their lists of replicas.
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
        let registering = registry.registering(self.now()).cloned().collect();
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

    /// Waits until the stores have registered with a new leader, or their time to do so is over.
    pub async fn await_registration(&self) {
        while self.is_ready().is_err() {
            tokio::time::sleep(SOON).await;
        }
    }

    /// Reads an object of `len` bytes from one store, which verifies it.
    pub async fn read_replica(&self, store: &str, object: ObjectName, len: u64) -> Result<Vec<u8>> {
        let path = ObjectStore::text(object);
        let (request, mut pieces) = (ReadObjectReq { path, len, ..Default::default() }, Vec::new());
        let read = objects::read(self.peers()?.route(store)?, request, &mut pieces);
        self.unless_down(store, Box::pin(read)).await?;
        Ok(pieces.concat())
    }

    /// Has `store` rewrite its corrupt replica from the store `from`.
    pub async fn repair_replica(&self, store: &str, object: ObjectName, from: &str) -> Result<()> {
        match self.verify(store, &[object], Depth::Content, from).await?.pop().flatten() {
            Some(health) if !health.is_intact() => {
                Err(FsError::new(Code::BadChecksum, "the new replica is corrupt as well"))
            }
            _ => Ok(()),
        }
    }

    /// The health of each object's replica on one store; `None` where it holds none.
    pub(super) async fn verify(
        &self,
        store: &str,
        objects: &[ObjectName],
        depth: Depth,
        repair_from: &str,
    ) -> Result<Vec<Option<Health>>> {
        let request = VerifyReq {
            objects: objects.iter().copied().map(object_to).collect(),
            data: depth == Depth::Content,
            repair_from: repair_from.into(),
        };
        let mut client = FileStoreClient::new(self.peers()?.to(store)?);
        match self.reply_of(store, COPY, client.verify(request)).await {
            Ok(reply) => Ok(reply.replicas.into_iter().map(health_from).collect()),
            // A store of an earlier release cannot verify on request: trust its report.
            Err(error) if error.code == Code::TooOld && depth == Depth::Footers => {
                objects.iter().map(|object| self.reported(store, *object)).collect()
            }
            Err(error) if error.code == Code::TooOld && repair_from.is_empty() => {
                Box::pin(self.verify_by_reading(store, objects)).await
            }
            Err(error) => Err(error),
        }
    }

    /// For a store without `Verify`: a replica is intact if the store can send all of it.
    async fn verify_by_reading(
        &self,
        store: &str,
        objects: &[ObjectName],
    ) -> Result<Vec<Option<Health>>> {
        let mut healths = Vec::new();
        for object in objects {
            let Some(health) = self.reported(store, *object)? else {
                healths.push(None);
                continue;
            };
            healths.push(match self.read_replica(store, *object, health.len).await {
                Ok(_) => Some(health),
                Err(error) if error.code == Code::NotFound => None,
                Err(error) if error.code == Code::BadChecksum => {
                    Some(Health { lost: Some(Health::UNREADABLE), ..health })
                }
                Err(error) => return Err(error),
            });
        }
        Ok(healths)
    }

    fn reported(&self, store: &str, object: ObjectName) -> Result<Option<Health>> {
        let copy = self.table.holders(&ObjectStore::text(object))?.remove(store);
        let copy = copy.filter(|copy| !copy.tombstone);
        Ok(copy.map(|copy| Health { len: copy.len, bad: Vec::new(), lost: None }))
    }
}

impl Prober {
    /// A prober that has not contacted any store yet.
    pub fn new(cluster: Arc<Cluster>) -> Prober {
        Prober { cluster, failed: BTreeMap::new() }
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
        self.ask(objects, &holders, depth, &mut found).await;
        // A replica that was just written or moved is not in the table yet.
        let others = |(holders, found): (&Vec<String>, &Vec<Replica>)| -> Vec<String> {
            let intact = found.iter().filter(|replica| replica.health.is_intact()).count();
            let others = membership.registered.iter().filter(|store| !holders.contains(store));
            others.filter(|_| intact < membership.replicas).cloned().collect()
        };
        let others: Vec<_> = holders.iter().zip(&found).map(others).collect();
        self.ask(objects, &others, depth, &mut found).await;
        Ok(found)
    }

    /// Asks `stores[i]` about `objects[i]`, all stores concurrently, and adds to `found[i]`.
    async fn ask(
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
            async move { cluster.verify(store, &objects, depth, "").await }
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

fn health_from(state: ReplicaState) -> Option<Health> {
    let ReplicaState { held, len, corrupt, unreadable } = state;
    let known = Health::FAULTS.into_iter().find(|fault| *fault == unreadable);
    let lost = (!unreadable.is_empty()).then(|| known.unwrap_or(Health::UNREADABLE));
    let bad = corrupt.into_iter().map(|range| range_from(Some(range))).collect();
    held.then_some(Health { len, bad, lost })
}
