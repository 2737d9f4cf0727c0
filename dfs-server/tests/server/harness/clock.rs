//! A server clock that the test controls.

use dfs_core::BootTime;
use dfs_core::time::Timestamp;
use dfs_server::clock::{Clock, SystemClock};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A clock for leases that advances only on request. A call that completes while it stands still
/// has not waited for the end of a lease, a lock, a session or a grace period.
pub struct StoppedClock(Mutex<BootTime>);

impl StoppedClock {
    pub fn new() -> Arc<StoppedClock> {
        Arc::new(StoppedClock(Mutex::new(SystemClock.now())))
    }

    pub fn advance(&self, by: Duration) {
        self.0.lock().unwrap().0 += by;
    }
}

impl Clock for StoppedClock {
    fn now(&self) -> BootTime {
        *self.0.lock().unwrap()
    }

    fn wall(&self) -> Timestamp {
        SystemClock.wall()
    }
}
