//! A file store's part of a renewal by watermark (PROTOCOL 6.8).

use super::FileStore;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::{BumpVersionRep, Watermark};
use std::sync::Arc;

impl FileStore {
    /// Executes a request. Fails with `Stale` if it is meant for another store, `StaleLeader` if a
    /// newer leader is known, or `Invalid`.
    pub async fn raise_watermark(self: &Arc<Self>, request: Watermark) -> Result<BumpVersionRep> {
        let invalid = |text| Err(FsError::new(Code::Invalid, text));
        if request.target.is_none() {
            return invalid("a watermark request must name its target");
        }
        if i64::try_from(request.version).is_err() {
            return invalid("a watermark must be below 2^63");
        }
        self.check_target(request.target.as_ref())?;
        self.spawn_blocking(move |store| {
            store.check_leader(request.leader)?;
            store.copies.expire(&request.expired)?;
            // First, so that a replica deleted after the listing passes it on to its tombstone.
            let watermark = store.copies.raise_watermark(request.version)?;
            let uncovered = store.copies.uncovered(request.version, &request.after)?;
            Ok(BumpVersionRep { watermark, uncovered, ..BumpVersionRep::default() })
        })
        .await
    }
}
