//! The leadership lease of a name server.

use crate::clock::Clock;
use dfs_core::{BootTime, Result};
use dfs_oracle::{SESSION, ZooKeeper};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// Leadership is certain for this long after a successful check. Must be shorter than the ZooKeeper
/// session timeout.
const SURE: Duration = Duration::from_secs(SESSION.as_secs() * 2 / 3);
/// The interval between checks.
const EVERY: Duration = Duration::from_millis(500);

/// Asks the coordination service whether the session of this server still holds the leadership.
type Check = Box<dyn Fn() -> BoxFuture<'static, Result<bool>> + Send + Sync>;

/// Tracks for how long the leadership is certain.
pub struct LeaderLease {
    leads: Check,
    clock: Arc<dyn Clock>,
    /// No other server can lead before this time, in nanoseconds of the clock.
    until: AtomicU64,
}

impl LeaderLease {
    /// The coordination service keeps the session of a silent leader for at least this long.
    pub const SESSION: Duration = SESSION;

    /// The lease of a session whose leadership was confirmed by a request sent at `asked`.
    pub fn new(zookeeper: Arc<ZooKeeper>, clock: Arc<dyn Clock>, asked: BootTime) -> LeaderLease {
        let leads = move || {
            let zookeeper = zookeeper.clone();
            Box::pin(async move { zookeeper.leads().await }) as _
        };
        LeaderLease::checked_by(Box::new(leads), clock, asked)
    }

    /// As [`new`](Lead::new), with another coordination service.
    pub fn checked_by(leads: Check, clock: Arc<dyn Clock>, asked: BootTime) -> LeaderLease {
        let until = AtomicU64::new(nanos(asked) + SURE.as_nanos() as u64);
        LeaderLease { leads, clock, until }
    }

    /// Whether no other server can be the leader. Checked before every reply.
    pub fn is_valid(&self) -> bool {
        nanos(self.clock.now()) < self.until.load(Ordering::Acquire)
    }

    /// Renews the lease, and returns when leadership is lost or no longer certain.
    pub async fn lost(&self) {
        loop {
            let asked = self.clock.now();
            match (self.leads)().await {
                Ok(true) => {
                    self.until.store(nanos(asked) + SURE.as_nanos() as u64, Ordering::Release);
                }
                Ok(false) => return,
                Err(error) => {
                    tracing::warn!(%error, "cannot confirm the leadership of this server")
                }
            }
            if !self.is_valid() {
                return;
            }
            sleep(EVERY).await;
        }
    }
}

fn nanos(time: BootTime) -> u64 {
    time.0.as_nanos() as u64
}
