//! Retries of calls during the server's grace period, and of transfers and idempotent calls after a
//! lost connection. Other changes have no operation ID, so they are not repeated after a lost reply.

use dfs_client::backoff::Backoff;
use dfs_core::limits::GRACE;
use dfs_core::{Code, FsError};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a transfer that has made progress tries to make more.
const AFTER_PROGRESS: Duration = Duration::from_secs(10);
/// The same before any progress. Another transfer may have hit the end of their connection.
const AT_START: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_millis(250));
/// The server requests these delays itself.
const GRACE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), GRACE_MAX);
/// Longest time after a server start until it accepts changes.
const GRACE_MAX: Duration = GRACE.saturating_add(Duration::from_secs(5));

/// How often a read-only call is repeated, and the pauses before that.
const READ_RETRIES: u32 = 4;
const READ_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
/// The connection fails after this long without a reply or progress.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A transfer continues for as long as its attempts make progress.
#[derive(Default)]
pub struct Retries(Mutex<State>);

#[derive(Default)]
struct State {
    position: Option<u64>,
    has_advanced: bool,
    until: Option<Instant>,
}

impl Retries {
    /// Records the position that the transfer has reached.
    pub fn reached(&self, position: u64) {
        let mut state = self.0.lock();
        state.has_advanced |= state.position.replace(position) != Some(position);
    }

    /// Whether the transfer has reached any position.
    pub fn has_begun(&self) -> bool {
        self.0.lock().position.is_some()
    }

    /// Whether to try again after this error. If so, it returns after a pause.
    pub async fn again(&self, error: &FsError) -> bool {
        let (now, until) = (Instant::now(), {
            let mut state = self.0.lock();
            if std::mem::take(&mut state.has_advanced) {
                state.until = Some(Instant::now() + AFTER_PROGRESS);
            }
            *state.until.get_or_insert(Instant::now() + AT_START)
        });
        let is_worthwhile = error.code == Code::Unavailable && now < until;
        if is_worthwhile {
            sleep(BACKOFF.delay(0)).await;
        }
        is_worthwhile
    }
}

/// Runs `attempt`, retrying for up to `GRACE_MAX` while the server replies `Grace` or `Retry`.
pub(crate) async fn with_grace_retries<R, F>(attempt: impl Fn() -> F) -> dfs_core::Result<R>
where
    F: Future<Output = dfs_core::Result<R>>,
{
    let give_up = Instant::now() + GRACE_MAX;
    loop {
        // Boxed: the future takes kilobytes, which would inflate every caller's future.
        let result = Box::pin(attempt()).await;
        match result.as_ref().map_err(|error| error.code) {
            Err(Code::Grace(pause) | Code::Retry(pause)) if Instant::now() < give_up => {
                sleep(GRACE_BACKOFF.requested(pause)).await;
            }
            _ => return result,
        }
    }
}

/// Like [`with_grace_retries`] for a read-only call, which is also repeated after a lost
/// connection. A server that has timed out is not waited for again.
pub(super) async fn with_read_retries<R, F>(attempt: impl Fn() -> F) -> dfs_core::Result<R>
where
    F: Future<Output = dfs_core::Result<R>>,
{
    let mut retries = 0;
    loop {
        let began = Instant::now();
        match with_grace_retries(&attempt).await {
            Err(FsError { code: Code::Unavailable, .. })
                if retries < READ_RETRIES && began.elapsed() < REPLY_TIMEOUT => {}
            result => return result,
        }
        sleep(READ_BACKOFF.delay(retries)).await;
        retries += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retries_end_when_progress_does() {
        let (retries, lost) = (Retries::default(), Code::Unavailable.into());
        for position in 0..1000 {
            retries.reached(position);
            assert!(retries.again(&lost).await);
        }
        assert!(!retries.again(&Code::NoSpace.into()).await);
        let began = Instant::now();
        while retries.again(&lost).await {
            retries.reached(999);
        }
        assert_eq!(began.elapsed(), AFTER_PROGRESS - BACKOFF.delay(0));
    }
}
