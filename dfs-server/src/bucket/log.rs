//! Sends the changed rows to the bucket, as numbered segments.

use super::Mirror;
use crate::storage::metadata::{self, Batch};
use bytes::Bytes;
use dfs_bucket::{CONCURRENCY, GenerationId, LogPart};
use dfs_core::{Code, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::time::Instant;

/// Most bytes in one request, which a failure can cost.
const PART_BYTES: usize = 4 << 20;
/// A new base is sent after so many segments, which a restore must read one by one. A base costs a
/// scan of all metadata, so each `BASE_BYTES_PER_SEGMENT` of it allow one segment.
const SEGMENTS_MAX: RangeInclusive<u64> = 1000..=50_000;
const BASE_BYTES_PER_SEGMENT: u64 = 16 << 10;
/// The same after more bytes than the base has, but at least this many.
const BYTES_MIN: u64 = 256 << 20;
/// The next start must upload the changes in the log again, as packs, before it can protect new
/// ones. A pause in the changes is therefore used for a base once the log has this fraction of the
/// size of the last one, and at least these bytes.
const IDLE_DIVISOR: u64 = 16;
const IDLE_BYTES_MIN: u64 = 4 << 20;

/// The end of a segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct End {
    /// The number of segments up to here.
    segments: u64,
    /// The last checkpoint.
    seq: u64,
    /// The position in the change log.
    pub(super) position: u64,
}

/// The position of the log.
#[derive(Default)]
pub(super) struct Log {
    pub(super) stream: u64,
    /// The number of the next segment that is taken from the change log.
    pub(super) next: u64,
    /// The segment before it, until it is in the bucket.
    unsent: Option<(Arc<Batch>, End)>,
    /// The parts of that segment that are in the bucket.
    sent_parts: BTreeSet<usize>,
    /// The growth of the log since the last base began.
    pub(super) segments_since_base: u64,
    pub(super) bytes_since_base: u64,
    /// The size of that base.
    pub(super) base_bytes: u64,
}

impl Log {
    /// Whether an idle server should replace the log with a base.
    pub(super) fn is_long(&self) -> bool {
        self.bytes_since_base > (self.base_bytes / IDLE_DIVISOR).max(IDLE_BYTES_MIN)
    }
}

impl Mirror {
    /// Sends all changes that were committed before the call, and confirms the ownership. Returns
    /// the stream and the number of the last segment.
    pub(crate) async fn send_changes(&self) -> Result<(u64, u64)> {
        let sent = self.append_changes().await?;
        self.seal_log().await.map(|()| sent)
    }

    /// Names the last segment in the end marker, and confirms the ownership. That comes last, so
    /// that every later owner finds the segment.
    pub(super) async fn seal_log(&self) -> Result<()> {
        self.write_marker(None).await?;
        self.confirm_owner().await.map(drop)
    }

    /// Like [`seal_log`](Mirror::seal_log), unless the marker names the last segment.
    pub(super) async fn seal_last_segment(&self) -> Result<()> {
        let marked = self.marker.lock().await.segments;
        let is_marked = marked == self.progress.lock().end.segments;
        if is_marked { Ok(()) } else { self.seal_log().await }
    }

    /// Replaces the end marker. `generation` is a new one.
    pub(super) async fn write_marker(&self, generation: Option<GenerationId>) -> Result<()> {
        let mut marker = self.marker.lock().await;
        let end = self.progress.lock().end;
        (marker.segments, marker.seq) = (end.segments, end.seq);
        generation.into_iter().for_each(|id| marker.generation = id.to_string());
        marker.write(&self.volume, self.claim()?.owner).await
    }

    /// Like [`send_changes`](Mirror::send_changes), but only with the upload that a restore needs.
    pub(super) async fn append_changes(&self) -> Result<(u64, u64)> {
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
        log.next += 1;
        let end = End { segments: log.next, seq, position: changes.position };
        log.unsent = Some((Arc::new(changes.rows), end));
        log.sent_parts.clear();
        self.send_segment(&mut log).await?;
        Ok((log.stream, log.next - 1))
    }

    async fn send_segment(&self, log: &mut Log) -> Result<()> {
        let Some((rows, end @ End { seq, .. })) = log.unsent.clone() else { return Ok(()) };
        let bytes = Bytes::from(self.server.blocking(move |_| Ok(metadata::pack(&rows))).await?);
        let (owner, parts) = (self.claim()?.owner, bytes.len().div_ceil(PART_BYTES).max(1));
        let (stream, segment, began) = (log.stream, log.next - 1, Instant::now());
        let send = |index: usize| {
            let content =
                bytes.slice(index * PART_BYTES..bytes.len().min((index + 1) * PART_BYTES));
            let part =
                LogPart { owner, stream, segment, part: index as u64, parts: parts as u64, seq };
            async move { self.volume.put(&part.key(), content).await.map(|_| index) }
        };
        let missing = Vec::from_iter((0..parts).filter(|index| !log.sent_parts.contains(index)));
        let mut uploads = stream::iter(missing).map(send).buffer_unordered(CONCURRENCY);
        while let Some(index) = uploads.try_next().await? {
            log.sent_parts.insert(index);
        }
        (log.unsent, self.progress.lock().unsent) = (None, None);
        self.progress.lock().sent = (stream, segment);
        self.progress.lock().end = end;
        self.confirm_copied(began);
        log.segments_since_base += 1;
        log.bytes_since_base += bytes.len() as u64;
        let segments_max = log.base_bytes / BASE_BYTES_PER_SEGMENT;
        if log.segments_since_base > segments_max.clamp(*SEGMENTS_MAX.start(), *SEGMENTS_MAX.end())
            || log.bytes_since_base > log.base_bytes.max(BYTES_MIN)
        {
            self.base_wanted.notify_one();
        }
        Ok(())
    }
}
