//! The place where objects are stored: this server's disk, or the file stores of a cluster.

use crate::cluster::{Cluster, Prober, Replica};
use crate::nameserver::NameServer;
use crate::storage::objects::{Depth, ObjectStore};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use std::sync::Arc;

/// Access to the replicas of objects, for the duration of one check.
pub enum Storage {
    /// One replica of each object, in this directory.
    Local(ObjectStore),
    /// Replicas on file stores.
    Cluster(Prober),
}

impl Storage {
    /// The storage of a running server. `cluster` is `None` unless it has separate file stores.
    pub fn of(server: &NameServer, cluster: Option<&Arc<Cluster>>) -> Storage {
        match cluster {
            Some(cluster) => Storage::Cluster(Prober::new(cluster.clone())),
            None => Storage::Local(server.objects.local().clone()),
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
        }
    }

    /// Number of intact replicas that each object should have.
    pub fn replicas_wanted(&self) -> usize {
        match self {
            Storage::Local(_) => 1,
            Storage::Cluster(prober) => prober.cluster().membership().replicas,
        }
    }

    /// Whether every store was checked. Only then is an object without an intact replica lost.
    pub fn is_complete(&self) -> bool {
        let Storage::Cluster(prober) = self else { return true };
        let membership = prober.cluster().membership();
        prober.failed.is_empty() && membership.registered.len() >= membership.expected
    }
}

/// The replicas that passed their check.
pub fn intact(replicas: &[Replica]) -> impl Iterator<Item = &Replica> {
    replicas.iter().filter(|replica| replica.health.is_intact())
}
