//! The retry policy that all clients share.

use std::time::Duration;

/// The delays between attempts. The caller decides which errors it retries, and for how long.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
}

impl Backoff {
    /// Delays that double from `min` to `max`, at most 16 times.
    pub const fn new(min: Duration, max: Duration) -> Backoff {
        Backoff { min, max }
    }

    /// The delay that follows `earlier` other delays.
    pub fn delay(self, earlier: u32) -> Duration {
        self.min.saturating_mul(1 << earlier.min(16)).min(self.max)
    }

    /// The delay that follows `previous`, which is zero at first.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).clamp(self.min, self.max)
    }

    /// The delay if the server has requested one. The maximum does not apply to it.
    pub fn requested(self, delay: Duration) -> Duration {
        delay.max(self.min)
    }
}
