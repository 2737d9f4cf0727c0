//! The leader's requests about the watermarks of the file stores (PROTOCOL 6.8).

use super::{COPY, Cluster};
use dfs_core::{Code, Result};
use dfs_proto::v1;
use dfs_proto::v1::file_store_client::FileStoreClient;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Cluster {
    /// Raises the watermark of a store, and learns the entries that stay below it. False if the
    /// store does not support a watermark. `generation` is that of the table when the renewal began.
    pub(super) async fn raise_watermark(
        self: &Arc<Self>,
        store: &str,
        version: u64,
        generation: u64,
    ) -> Result<bool> {
        if self.target(store).is_none() {
            return Ok(false);
        }
        let mut after = String::new();
        loop {
            let request = v1::Watermark { version, after, ..v1::Watermark::default() };
            let reply = match self.send_watermark(store, request).await {
                Ok(reply) if reply.watermark >= version => reply,
                Ok(_) => return Ok(false),
                // A third-party store may refuse a request that names no replica.
                Err(error) if matches!(error.code, Code::Invalid | Code::NotSupported) => {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            };
            let Some(last) = reply.uncovered.last() else {
                self.table.set_watermark(store, reply.watermark, generation);
                return Ok(true);
            };
            after = last.name.clone();
            // The store may not have reported a tombstone yet that `minver` is about to pass.
            let store = store.to_owned();
            self.spawn_blocking(move |cluster| cluster.table.add(&store, &reply.uncovered)).await?;
        }
    }

    /// Has a store forget files that its watermark would keep.
    pub(super) async fn expire_files(&self, store: &str, files: Vec<v1::Copy>) -> Result<()> {
        let request = v1::Watermark { expired: files.clone(), ..v1::Watermark::default() };
        self.send_watermark(store, request).await?;
        files.iter().try_for_each(|file| self.table.lost(store, file))
    }

    async fn send_watermark(
        &self,
        store: &str,
        request: v1::Watermark,
    ) -> Result<v1::BumpVersionRep> {
        let (target, leader) = (self.target(store), self.leader.load(Ordering::Acquire));
        let watermark = Some(v1::Watermark { target, leader, ..request });
        let request = v1::BumpVersionReq { watermark, ..v1::BumpVersionReq::default() };
        let mut client = FileStoreClient::new(self.peers.to(store)?);
        self.reply_of(store, COPY, client.bump_version(request)).await
    }
}
