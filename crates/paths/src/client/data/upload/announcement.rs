//! Tells the server how much data an upload has, so that it gives up no history in vain.

use crate::client::data::upload_call::Call;
use crate::client::local_digests;
use crate::failure::joined;
use crate::local::next_data;
use dfs_core::Result;
use dfs_proto::blocks::Digest;
use dfs_proto::v1::UploadReq;
use std::fs::File;
use std::io;
use std::sync::Arc;
use tokio::time::timeout_at;

/// The local file of an upload, with the amount of its data. After a local error that amount is too
/// low, and reading the pieces reports the error.
#[derive(Clone)]
pub struct Announcement {
    file: Arc<File>,
    size: u64,
    pub(super) data_bytes: u64,
}

impl Announcement {
    /// Measures the first `size` bytes of a file. Blocks on the disk.
    pub fn new(file: Arc<File>, size: u64) -> Announcement {
        Announcement { data_bytes: data_bytes(&file, 0, size), file, size }
    }

    /// Reads the file, and announces the data in the blocks that differ from `base`.
    pub(super) async fn send_changed(
        self,
        call: &mut Call,
        base: Vec<Digest>,
        block: u64,
    ) -> Result<()> {
        let mut comparing = dfs_threads::spawn_blocking(move || self.changed_bytes(&base, block));
        let data_bytes = loop {
            match timeout_at(call.keepalive_at, &mut comparing).await {
                Ok(changed) => break joined(changed).unwrap_or(0),
                Err(_) => call.send(UploadReq::default()).await?,
            }
        };
        call.send(UploadReq { data_bytes, ..UploadReq::default() }).await
    }

    fn changed_bytes(&self, base: &[Digest], block: u64) -> io::Result<u64> {
        let own = local_digests(&self.file, self.size, block)?;
        let changed = (0..own.len()).filter(|index| own.get(*index) != base.get(*index));
        let starts = changed.map(|index| index as u64 * block);
        Ok(starts.map(|start| data_bytes(&self.file, start, self.size.min(start + block))).sum())
    }
}

/// The bytes of a range that are not holes.
fn data_bytes(file: &File, mut from: u64, to: u64) -> u64 {
    let mut bytes = 0;
    while from < to
        && let Ok(Some((start, end))) = next_data(file, from)
        && end > from
    {
        (bytes, from) = (bytes + end.min(to).saturating_sub(start), end);
    }
    bytes
}
