//! Sends the changed rows to the bucket, as numbered segments.

use super::Mirror;
use crate::storage::metadata::{self, Batch};
use bytes::Bytes;
use dfs_bucket::{EndMarker, LogPart};
use dfs_core::{Code, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;

/// Most bytes in one request. A segment that has just become full fits into one.
const PART_BYTES: usize = 24 << 20;
/// Parts in flight.
const WINDOW: usize = 4;
/// A new base is sent after this many segments, which a restore must read one by one.
const SEGMENTS_MAX: u64 = 1000;
/// The same after more bytes than the base has, but at least this many.
const BYTES_MIN: u64 = 256 << 20;

/// The position of the log.
#[derive(Default)]
pub(super) struct Log {
    pub(super) stream: u64,
    /// The number of the next segment that is taken from the change log.
    pub(super) next: u64,
    /// The segment before it, with its checkpoint, until it is in the bucket.
    unsent: Option<(Arc<Batch>, u64)>,
    /// The growth of the log since the last base began.
    pub(super) segments_since_base: u64,
    pub(super) bytes_since_base: u64,
    /// The size of that base.
    pub(super) base_bytes: u64,
    pub(super) marker: EndMarker,
}

impl Mirror {
    /// Sends all changes that were committed before the call, and confirms the ownership. Returns
    /// the stream and the number of the last segment.
    pub(crate) async fn send_changes(&self) -> Result<(u64, u64)> {
        let mut log = self.log.lock().await;
        self.claim()?;
        self.send_segment(&mut log).await?;
        // The bucket must not name a position that a power loss could take from this server.
        let seq = match self.server.history.checkpoint().await {
            Err(error) if error.code == Code::NoSpace => {
                self.server.flush().await?;
                self.server.history.identity().position.seq
            }
            identity => identity?.position.seq,
        };
        let changes = self.server.activity.changes.take();
        if changes.follows_gap {
            log.stream += 1;
            self.progress
                .lock()
                .without_base
                .get_or_insert(changes.since.unwrap_or_else(tokio::time::Instant::now));
            self.lose_base();
        }
        if changes.erases {
            self.base_wanted.notify_one();
        }
        self.progress.lock().unsent = changes.since;
        log.unsent = Some((Arc::new(changes.rows), seq));
        log.next += 1;
        self.send_segment(&mut log).await?;
        // Afterwards, so that every later owner finds this segment.
        self.confirm_owner().await?;
        Ok((log.stream, log.next - 1))
    }

    async fn send_segment(&self, log: &mut Log) -> Result<()> {
        let Some((rows, seq)) = log.unsent.clone() else { return Ok(()) };
        let bytes = Bytes::from(self.server.blocking(move |_| Ok(metadata::pack(&rows))).await?);
        let (owner, parts) = (self.claim()?.owner, bytes.len().div_ceil(PART_BYTES).max(1));
        let (stream, segment) = (log.stream, log.next - 1);
        let send = |part: usize| {
            let content = bytes.slice(part * PART_BYTES..bytes.len().min((part + 1) * PART_BYTES));
            let part =
                LogPart { owner, stream, segment, part: part as u64, parts: parts as u64, seq };
            async move { self.volume.put(&part.key(), content).await.map(drop) }
        };
        stream::iter(0..parts).map(send).buffered(WINDOW).try_collect::<()>().await?;
        (log.marker.segments, log.marker.seq) = (log.next, seq);
        log.marker.write(&self.volume, owner).await?;
        (log.unsent, self.progress.lock().unsent) = (None, None);
        self.progress.lock().sent = (stream, segment);
        log.segments_since_base += 1;
        log.bytes_since_base += bytes.len() as u64;
        if log.segments_since_base > SEGMENTS_MAX
            || log.bytes_since_base > log.base_bytes.max(BYTES_MIN)
        {
            self.base_wanted.notify_one();
        }
        Ok(())
    }
}
