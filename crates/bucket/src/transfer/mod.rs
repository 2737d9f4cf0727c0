//! The one mechanism for all requests to a bucket: admission by the measured window, a timeout that
//! counts only silence, and a rate limit (`docs/internals/design/bucket.md`).

mod progress;
mod rate;
mod silence;
#[cfg(test)]
mod tests;

use dfs_core::{Code, FsError, Result};
use dfs_proto::window::{SharedWindow, Slot, Transfer};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use progress::Activity;
pub(crate) use progress::Progress;
#[cfg(feature = "s3")]
pub(crate) use progress::inherit;
pub use rate::RateLimit;
use silence::{Backoff, Silence, TICK, Verdict};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::sleep;

/// How many requests a caller issues concurrently. The window admits as many of them as fill the
/// link, so this number only bounds the memory of the waiting ones.
pub const CONCURRENCY: usize = 32;
/// An upload of at most this size does not wait for the window.
const SMALL_MAX: u64 = 32 << 10;
/// Uploads of at most this size have their own queue, so that they do not wait behind a migration.
const MEDIUM_MAX: u64 = 1 << 20;

/// What a request puts on the link.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    /// A deletion or a header.
    Light,
    /// A page of a listing, which a server may need minutes to prepare.
    Listing,
    /// A value of this size.
    Upload(u64),
    /// A value, whose size is not known in advance.
    Download,
}

impl Load {
    /// Whether an attempt that was silent this long has timed out, and the next may take longer.
    pub(crate) fn gets_more_time_after(self, silence: Duration) -> bool {
        matches!(self, Load::Listing) && silence::GROWING_LISTING_TIMEOUTS.contains(&silence)
    }
}

/// Why an attempt failed.
pub(crate) struct Failure {
    pub(crate) error: FsError,
    /// How long the attempt waited without progress.
    pub(crate) silence: Duration,
    /// No other request was answered in that time either.
    pub(crate) is_outage: bool,
}

impl From<FsError> for Failure {
    fn from(error: FsError) -> Failure {
        Failure { error, silence: Duration::ZERO, is_outage: false }
    }
}

impl Failure {
    fn timeout(silence: Duration, is_outage: bool) -> Failure {
        let error = FsError::new(Code::Unavailable, format!("no reply in {} s", silence.as_secs()));
        Failure { error, silence, is_outage }
    }
}

/// One direction of the link. An office's uplink is much slower than its downlink.
struct Direction {
    window: SharedWindow,
    /// For medium and for large requests. A mutex admits them in the order of their arrival.
    queues: [AsyncMutex<Transfer>; 2],
}

impl Default for Direction {
    fn default() -> Direction {
        let window = SharedWindow::default();
        Direction { queues: [(); 2].map(|()| AsyncMutex::new(window.transfer())), window }
    }
}

impl Direction {
    async fn slot(&self, bytes: u64) -> Slot {
        self.queues[usize::from(bytes > MEDIUM_MAX)].lock().await.slot(bytes).await
    }
}

/// The network path to one bucket.
#[derive(Default)]
pub(crate) struct Link {
    up: Direction,
    down: Direction,
    /// The moving average of the sizes of downloads; 0 before the first.
    download_bytes: AtomicU64,
    activity: Arc<Mutex<Activity>>,
    backoff: Mutex<Backoff>,
    /// Fails the requests that wait for the window, which would otherwise time out one by one.
    outage: Notify,
    rate_limit: Mutex<Option<RateLimit>>,
}

impl Link {
    pub(crate) fn set_rate_limit(&self, limit: RateLimit) {
        *self.rate_limit.lock() = Some(limit);
    }

    pub(crate) fn note_download(&self, bytes: u64) {
        let average = match self.download_bytes.load(Ordering::Relaxed) {
            0 => bytes,
            average => (3 * average + bytes) / 4,
        };
        self.download_bytes.store(average, Ordering::Relaxed);
    }

    /// Makes one attempt as soon as the window admits it. During a silence, `probe` makes a small
    /// request and returns whether the server has answered it.
    pub(crate) async fn attempt<'a, T>(
        &self,
        load: Load,
        send: impl FnOnce() -> BoxFuture<'a, Result<T>>,
        probe: impl Fn() -> BoxFuture<'a, bool>,
    ) -> Result<T, Failure> {
        let slot = tokio::select! {
            biased;
            () = self.outage.notified() => return Err(Failure::timeout(silence::TIMEOUT, true)),
            slot = self.admit(load) => slot,
        };
        let (progress, _registration) =
            Progress::begin(&self.activity, self.rate_limit.lock().clone());
        let backoff = *self.backoff.lock();
        let is_listing = matches!(load, Load::Listing);
        let mut silence = Silence::new(backoff, is_listing);
        let result = tokio::select! {
            biased;
            result = progress.scope(async { send().await }) => result,
            is_outage = watch(&progress, &mut silence, probe) => {
                match is_listing && !is_outage {
                    true => self.backoff.lock().raise_for_listings(backoff),
                    false => self.backoff.lock().raise(backoff, progress.sent_bytes(), is_outage),
                }
                if is_outage {
                    self.outage.notify_waiters();
                }
                return Err(Failure::timeout(silence.current(), is_outage));
            }
        };
        if result.is_ok() {
            progress.confirm();
            if let Some(slot) = slot {
                slot.complete();
                self.backoff.lock().lower(progress.sent_bytes(), silence.longest());
            }
        }
        result.map_err(|error| Failure { silence: silence.current(), ..error.into() })
    }

    async fn admit(&self, load: Load) -> Option<Slot> {
        match load {
            Load::Light | Load::Listing => None,
            Load::Upload(bytes @ ..=SMALL_MAX) => self.up.window.transfer().try_slot(bytes),
            Load::Upload(bytes) => Some(self.up.slot(bytes).await),
            Load::Download => {
                Some(self.down.slot(self.download_bytes.load(Ordering::Relaxed)).await)
            }
        }
    }
}

/// Ends when the request has timed out, and returns whether the whole server is silent.
async fn watch<'a>(
    progress: &Progress,
    silence: &mut Silence,
    probe: impl Fn() -> BoxFuture<'a, bool>,
) -> bool {
    let mut probing = None;
    loop {
        let mut tick = pin!(sleep(TICK));
        if let Some(request) = &mut probing {
            tokio::select! {
                biased;
                is_answered = request => {
                    probing = None;
                    if is_answered {
                        progress.note_reply();
                    }
                }
                () = &mut tick => {}
            }
        }
        tick.await;
        match silence.tick(progress.sample()) {
            Verdict::Wait => {}
            Verdict::Probe => probing = probing.or_else(|| Some(probe())),
            Verdict::TimedOut { is_outage } => return is_outage,
        }
    }
}
