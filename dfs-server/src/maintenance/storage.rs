//! The place where objects are stored: this server's disk, the file stores of a cluster, or a bucket.

use crate::cluster::{Cluster, Prober, Replica};
use crate::nameserver::NameServer;
use crate::storage::objects::{BucketObjects, Depth, ObjectStore};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use futures_util::future::try_join_all;
use std::sync::Arc;

/// The names of the two places of an object with a bucket.
const BUCKET: &str = "the bucket";
const DISK: &str = "the server's disk";

/// Access to the replicas of objects, for the duration of one check.
pub enum Storage {
    /// One replica of each object, in this directory.
    Local(ObjectStore),
    /// Replicas on file stores.
    Cluster(Prober),
    /// One replica in a bucket, or on the disk until it is uploaded.
    Bucket(BucketObjects),
}

impl Storage {
    /// The storage of a running server. `cluster` is `None` unless it has separate file stores.
    pub fn of(server: &NameServer, cluster: Option<&Arc<Cluster>>) -> Storage {
        match (cluster, server.objects.bucket()) {
            (Some(cluster), _) => Storage::Cluster(Prober::new(cluster.clone())),
            (None, Some(bucket)) => Storage::Bucket(bucket.clone()),
            (None, None) => Storage::Local(server.objects.local().clone()),
        }
    }

    /// The reachable replicas of each object. Blocks on the disk.
    pub async fn probe(
        &mut self,
        objects: &[ObjectName],
        depth: Depth,
    ) -> Result<Vec<Vec<Replica>>> {
        match self {
            Storage::Local(store) => {
                let local = |health| vec![Replica { store: String::new(), health }];
                Ok(objects.iter().map(|name| local(store.examine(*name, depth))).collect())
            }
            Storage::Cluster(prober) => prober.probe(objects, depth).await,
            Storage::Bucket(bucket) => {
                bucket.list(false).await?;
                try_join_all(objects.iter().map(|name| probe_bucket(bucket, *name, depth))).await
            }
        }
    }

    /// Rewrites the replica on `store` from the intact one on `source`.
    pub(super) async fn repair(&self, store: &str, object: ObjectName, source: &str) -> Result<()> {
        match self {
            Storage::Local(_) => fail!(NotSupported, "there is no other replica"),
            Storage::Cluster(prober) => {
                prober.cluster().repair_replica(store, object, source).await
            }
            Storage::Bucket(bucket) => bucket.repair(object).await,
        }
    }

    /// Number of intact replicas that each object should have.
    pub fn replicas_wanted(&self) -> usize {
        match self {
            Storage::Local(_) | Storage::Bucket(_) => 1,
            Storage::Cluster(prober) => prober.cluster().membership().replicas,
        }
    }

    /// Whether every store was checked. Only then is an object without an intact replica lost.
    pub fn is_complete(&self) -> bool {
        let Storage::Cluster(prober) = self else { return true };
        let membership = prober.cluster().membership();
        prober.failed.is_empty()
            && prober.is_listed()
            && membership.registered.len() >= membership.expected
    }
}

/// A cached copy counts only if the bucket has no intact one.
async fn probe_bucket(
    bucket: &BucketObjects,
    name: ObjectName,
    depth: Depth,
) -> Result<Vec<Replica>> {
    let remote =
        bucket.examine(name, depth).await?.map(|health| Replica { store: BUCKET.into(), health });
    if remote.as_ref().is_some_and(|replica| replica.health.is_intact()) {
        return Ok(Vec::from_iter(remote));
    }
    let local = Replica { store: DISK.into(), health: bucket.local().examine(name, depth) };
    let counts = remote.is_none() || local.health.is_intact();
    Ok(remote.into_iter().chain(counts.then_some(local)).collect())
}

/// The replicas that passed their check.
pub fn intact(replicas: &[Replica]) -> impl Iterator<Item = &Replica> {
    replicas.iter().filter(|replica| replica.health.is_intact())
}
