//! A limit on the bytes per second of several transfers together.

use parking_lot::Mutex;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Unused time of at most this length is made up for, so that late timers do not lower the rate.
const BURST: Duration = Duration::from_millis(50);
/// A paced body is sent in this many chunks per second.
const CHUNKS_PER_S: u64 = 50;

/// A bandwidth limit. Clones share it.
#[derive(Clone, Debug)]
pub struct RateLimit {
    bytes_per_s: NonZeroU64,
    /// When all bytes so far have had their time.
    free_at: Arc<Mutex<Option<Instant>>>,
}

impl RateLimit {
    pub(super) const CHUNK_MAX: usize = 64 << 10;

    /// A limit in bytes per second.
    pub fn new(bytes_per_s: NonZeroU64) -> RateLimit {
        RateLimit { bytes_per_s, free_at: Arc::default() }
    }

    /// Waits for the time that `bytes` take after all earlier ones.
    pub async fn wait(&self, bytes: u64) {
        sleep_until(self.reserve(bytes)).await;
    }

    pub(super) fn reserve(&self, bytes: u64) -> Instant {
        let (mut free_at, now) = (self.free_at.lock(), Instant::now());
        let start = free_at.map_or(now, |at| at.max(now.checked_sub(BURST).unwrap_or(now)));
        let time = Duration::from_secs_f64(bytes as f64 / self.bytes_per_s.get() as f64);
        *free_at.insert(start + time)
    }

    pub(super) fn chunk_len(&self) -> usize {
        (self.bytes_per_s.get() / CHUNKS_PER_S).clamp(1, RateLimit::CHUNK_MAX as u64) as usize
    }
}
