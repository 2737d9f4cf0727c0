//! Measures the time spent in serialized sections. Each can use at most one second per second,
//! regardless of the number of threads and processors.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// An accumulated duration.
#[derive(Debug, Default)]
pub struct TotalTime(AtomicU64);

impl TotalTime {
    /// Adds to the total.
    pub fn add(&self, time: Duration) {
        self.0.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }

    /// The total so far.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}
