//! Decides whether a cache is too small, from how much it has recently evicted.

use dfs_core::BootTime;
use std::time::Duration;

/// An eviction counts for one to two such periods.
const PERIOD: Duration = Duration::from_secs(300);
/// A cache that has evicted this part of its size is too small.
const HIGH_PART: u64 = 4;

/// The recent evictions of a cache, in bytes.
#[derive(Debug, Default)]
pub(crate) struct Turnover {
    period: u64,
    current: u64,
    previous: u64,
}

impl Turnover {
    pub(crate) fn record(&mut self, now: BootTime, bytes: u64) {
        let period = now.0.as_secs() / PERIOD.as_secs();
        if period > self.period {
            let previous = if period == self.period + 1 { self.current } else { 0 };
            *self = Turnover { period, current: 0, previous };
        }
        self.current += bytes;
    }

    /// Whether that is much for a cache of `size` bytes.
    pub(crate) fn is_high(&mut self, now: BootTime, size: u64) -> bool {
        self.record(now, 0);
        self.current + self.previous > size / HIGH_PART
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_and_recent_evictions_count() {
        let (mut turnover, at) = (Turnover::default(), |n: u32| BootTime(n * PERIOD));
        for n in 0..20 {
            turnover.record(at(n), 10);
            assert!(!turnover.is_high(at(n), 100));
        }
        turnover.record(at(20), 30);
        assert_eq!([20, 21, 22].map(|n| turnover.is_high(at(n), 100)), [true, true, false]);
    }
}
