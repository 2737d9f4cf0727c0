//! The leadership lease of a name server.

use crate::clock::Clock;
use dfs_core::{BootTime, Result};
use dfs_oracle::{SESSION, ZooKeeper};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The checks per session timeout.
const CHECKS: u32 = 8;

/// For how long the leadership is certain after a successful check was sent.
///
/// A ZooKeeper follower reports the activity of its sessions every half tick, and a session lasts
/// at least two ticks. The quorum may thus count the timeout from a quarter of it before the
/// previous check. That leaves five eighths, of which a little is kept for the clocks' rates.
fn term(session: Duration) -> Duration {
    session * 3 / 5
}

/// Asks the coordination service whether the session of this server still holds the leadership.
type Check = Box<dyn Fn() -> BoxFuture<'static, Result<bool>> + Send + Sync>;

/// Tracks for how long the leadership is certain.
pub struct LeaderLease {
    leads: Check,
    clock: Arc<dyn Clock>,
    /// The session timeout that the coordination service has granted.
    session: Duration,
    /// No other server can lead before this time, in nanoseconds of the clock; 0 once it has ended.
    until: AtomicU64,
}

impl LeaderLease {
    /// The session timeout that a name server requests.
    pub const SESSION: Duration = SESSION;

    /// The lease of a session whose leadership was confirmed by a request sent at `asked`.
    pub fn new(zookeeper: Arc<ZooKeeper>, clock: Arc<dyn Clock>, asked: BootTime) -> LeaderLease {
        let session = zookeeper.session_timeout();
        let leads = move || {
            let zookeeper = zookeeper.clone();
            Box::pin(async move { zookeeper.leads().await }) as _
        };
        LeaderLease::of_session(Box::new(leads), clock, asked, session)
    }

    /// As [`new`](LeaderLease::new), with another coordination service.
    pub fn checked_by(leads: Check, clock: Arc<dyn Clock>, asked: BootTime) -> LeaderLease {
        LeaderLease::of_session(leads, clock, asked, SESSION)
    }

    fn of_session(
        leads: Check,
        clock: Arc<dyn Clock>,
        asked: BootTime,
        session: Duration,
    ) -> LeaderLease {
        LeaderLease { leads, clock, session, until: AtomicU64::new(nanos(asked + term(session))) }
    }

    /// Ends the lease for good, before the leadership is given up.
    pub(crate) fn end(&self) {
        self.until.store(0, Ordering::Release);
    }

    /// Whether no other server can be the leader. Checked before every reply.
    pub fn is_valid(&self) -> bool {
        nanos(self.clock.now()) < self.until.load(Ordering::Acquire)
    }

    /// Renews the lease, and returns when leadership is lost or no longer certain.
    pub async fn lost(&self) {
        loop {
            let (asked, interval) = (self.clock.now(), self.session / CHECKS);
            let left = self.until.load(Ordering::Acquire).saturating_sub(nanos(asked));
            // After a pause of this process, one check may still find the session alive.
            match timeout(Duration::from_nanos(left).max(interval), (self.leads)()).await {
                Ok(Ok(true)) => {
                    let renew = |old| (old != 0).then_some(nanos(asked + term(self.session)));
                    // Fails only after `end`.
                    let _ = self.until.fetch_update(Ordering::AcqRel, Ordering::Acquire, renew);
                }
                Ok(Ok(false)) | Err(_) => return,
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot confirm the leadership of this server");
                }
            }
            if !self.is_valid() {
                return;
            }
            sleep(interval.saturating_sub(self.clock.now().since(asked))).await;
        }
    }
}

fn nanos(time: BootTime) -> u64 {
    time.0.as_nanos() as u64
}
