//! `FileStore.Verify`: checks replicas on request, and rewrites corrupt ones from another store.
//! `FileStore.Hash`: computes block digests where the data is stored.

use super::FileStore;
use super::names::Name;
use crate::storage::objects::{Depth, Health};
use dfs_core::Result;
use dfs_core::extent::Source;
use dfs_core::limits::STRIPE_UNIT;
use dfs_proto::blocks::{self, Hasher};
use dfs_proto::convert::{extents_from, object_from, range_to};
use dfs_proto::v1::{HashRep, HashReq, ReplicaState, VerifyRep, VerifyReq};
use std::sync::Arc;

/// Most objects in one request.
pub const VERIFY_BATCH_MAX: usize = 256;

impl FileStore {
    /// Reports the state of each requested replica, after any repair. Fails with `Invalid`, or with
    /// the error of a repair.
    pub async fn verify(self: &Arc<Self>, request: VerifyReq) -> Result<VerifyRep> {
        if request.objects.len() > VERIFY_BATCH_MAX {
            fail!(Invalid, "cannot verify more than {VERIFY_BATCH_MAX} objects in one request");
        }
        let objects = request.objects.into_iter().map(|object| object_from(Some(object)));
        let objects = objects.collect::<Result<Vec<_>>>()?;
        let depth = if request.data { Depth::Content } else { Depth::Footers };
        if !request.repair_from.is_empty() {
            for &object in &objects {
                let health =
                    self.local.spawn_blocking(move |local| local.examine(object, depth)).await?;
                if health.is_some_and(|health| !health.is_intact()) {
                    // The writer replaces only a file that fails verification.
                    Box::pin(self.fetcher.pull(Name::Object(object), &request.repair_from, 0))
                        .await?;
                    let (name, from) = (Name::Object(object), &request.repair_from);
                    tracing::warn!(%name, from, "a corrupt replica was repaired");
                }
            }
        }
        let replicas = self.local.spawn_blocking(move |local| {
            objects.into_iter().map(|object| Ok(state(local.examine(object, depth)?))).collect()
        });
        Ok(VerifyRep { fail: None, replicas: replicas.await? })
    }

    /// The digests of the requested data. Fails with `Invalid`, or as a read of a local replica.
    pub async fn hash(self: &Arc<Self>, request: HashReq) -> Result<HashRep> {
        let extents = extents_from(request.extents)?;
        let len = extents.iter().map(|extent| extent.range.len()).sum();
        require!(len <= STRIPE_UNIT, Invalid, "cannot hash {len} bytes at once");
        blocks::count(len, request.block_bytes)?;
        let hashing = self.local.spawn_blocking(move |local| {
            let mut hasher = Hasher::new(request.block_bytes);
            for extent in extents {
                let len = extent.range.len();
                match extent.source {
                    Source::Inline(bytes) => hasher.add(&bytes),
                    Source::Object(name, off) => hasher.add(&local.objects.read(name, off, len)?),
                    Source::Hole => hasher.add_zeros(len),
                }
            }
            Ok(hasher.finish().into_flattened())
        });
        Ok(HashRep { fail: None, digests: hashing.await?.into() })
    }
}

fn state(health: Option<Health>) -> ReplicaState {
    let Some(Health { len, bad, lost }) = health else { return ReplicaState::default() };
    ReplicaState {
        held: true,
        len,
        corrupt: bad.into_iter().map(range_to).collect(),
        unreadable: lost.unwrap_or_default().into(),
    }
}
