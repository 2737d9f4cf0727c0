//! `FileStore.Hash`: computes block digests where the data is stored.

use super::FileStore;
use dfs_core::extent::Source;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::{Code, FsError, Result};
use dfs_proto::blocks::{self, Hasher};
use dfs_proto::convert::extents_from;
use dfs_proto::v1::{HashRep, HashReq};
use std::sync::Arc;

impl FileStore {
    /// The digests of the requested data. Fails with `Invalid`, or as a read of a local replica.
    pub async fn hash(self: &Arc<Self>, request: HashReq) -> Result<HashRep> {
        let extents = extents_from(request.extents)?;
        let len = extents.iter().map(|extent| extent.range.len()).sum();
        if len > STRIPE_UNIT {
            return Err(FsError::new(Code::Invalid, format!("cannot hash {len} bytes at once")));
        }
        blocks::count(len, request.block_bytes)?;
        let hashing = self.spawn_blocking(move |store| {
            let mut hasher = Hasher::new(request.block_bytes);
            for extent in extents {
                let len = extent.range.len();
                match extent.source {
                    Source::Inline(bytes) => hasher.add(&bytes),
                    Source::Object(name, off) => hasher.add(&store.objects.read(name, off, len)?),
                    Source::Hole => hasher.add_zeros(len),
                }
            }
            Ok(hasher.finish().into_flattened())
        });
        Ok(HashRep { fail: None, digests: hashing.await?.into() })
    }
}
