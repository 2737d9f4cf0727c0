//! Being the one name server that leads, among others that wait for their turn.

use crate::clock::Clock;
use dfs_core::{BootTime, Result};
use dfs_oracle::{SESSION, ZooKeeper};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// For so long after a question that was answered well nobody else leads: less than ZooKeeper waits.
const SURE: Duration = Duration::from_secs(SESSION.as_secs() * 2 / 3);
/// How often it is asked.
const EVERY: Duration = Duration::from_millis(500);

/// Asks the coordination service whether the session of this server still holds the leadership.
type Check = Box<dyn Fn() -> BoxFuture<'static, Result<bool>> + Send + Sync>;

/// Tracks for how long the leadership is certain.
pub struct Lead {
    leads: Check,
    clock: Arc<dyn Clock>,
    /// Nobody else leads until then, in nanoseconds of the clock.
    until: AtomicU64,
}

impl Lead {
    /// The coordination service keeps the session of a silent leader for at least this long.
    pub const SESSION: Duration = SESSION;

    /// Of a session that leads since `asked`.
    pub fn new(zookeeper: Arc<ZooKeeper>, clock: Arc<dyn Clock>, asked: BootTime) -> Lead {
        let leads = move || {
            let zookeeper = zookeeper.clone();
            Box::pin(async move { zookeeper.leads().await }) as _
        };
        Lead::checked_by(Box::new(leads), clock, asked)
    }

    /// As [`new`](Lead::new), with another coordination service.
    pub fn checked_by(leads: Check, clock: Arc<dyn Clock>, asked: BootTime) -> Lead {
        let until = AtomicU64::new(nanos(asked) + SURE.as_nanos() as u64);
        Lead { leads, clock, until }
    }

    /// Whether it is certain that nobody else leads. Looked at before each answer goes out.
    pub fn is_sure(&self) -> bool {
        nanos(self.clock.now()) < self.until.load(Ordering::Acquire)
    }

    /// Returns when that is not certain any more.
    pub async fn lost(&self) {
        loop {
            let asked = self.clock.now();
            match (self.leads)().await {
                Ok(true) => {
                    self.until.store(nanos(asked) + SURE.as_nanos() as u64, Ordering::Release);
                }
                Ok(false) => return,
                Err(error) => tracing::warn!(%error, "whether this server leads is not known"),
            }
            if !self.is_sure() {
                return;
            }
            sleep(EVERY).await;
        }
    }
}

fn nanos(time: BootTime) -> u64 {
    time.0.as_nanos() as u64
}
