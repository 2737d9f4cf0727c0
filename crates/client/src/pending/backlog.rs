//! Limits the data whose `close` has returned before the server has it. Does no I/O.
//!
//! The kernel forwards neither `sync` nor an unmount in time, so users cannot wait for that data.
//! It must therefore drain within moments, however slow the link is.

use dfs_core::BootTime;
use dfs_core::limits::INLINE_MAX;
use std::collections::VecDeque;
use std::time::Duration;

/// The backlog may have one small file, and as much as the server has confirmed within this time.
const DRAIN_TIME: Duration = Duration::from_millis(300);

/// The bytes of early closes.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    unconfirmed: u64,
    /// The confirmations of the last [`DRAIN_TIME`], oldest first.
    recent: VecDeque<(BootTime, u64)>,
    recent_bytes: u64,
}

impl Backlog {
    /// Whether a close with that many bytes may return early.
    pub(crate) fn admits(&mut self, now: BootTime, bytes: u64) -> bool {
        self.expire(now);
        self.unconfirmed == 0 || self.unconfirmed + bytes <= INLINE_MAX + self.recent_bytes
    }

    pub(crate) fn sent(&mut self, bytes: u64) {
        self.unconfirmed += bytes;
    }

    pub(crate) fn answered(&mut self, now: BootTime, bytes: u64) {
        self.expire(now);
        self.unconfirmed -= bytes;
        self.recent.push_back((now, bytes));
        self.recent_bytes += bytes;
    }

    fn expire(&mut self, now: BootTime) {
        while let Some((_, bytes)) = self.recent.pop_front_if(|(at, _)| now.since(*at) > DRAIN_TIME)
        {
            self.recent_bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: u64 = 30_000;

    /// The largest backlog in 10 s of closes, if the link confirms a file per `interval_ms`.
    fn largest_backlog(interval_ms: u64) -> u64 {
        let (mut backlog, mut largest) = (Backlog::default(), 0);
        for ms in (0..10_000).step_by(interval_ms as usize) {
            let now = BootTime(Duration::from_millis(ms));
            while backlog.admits(now, FILE) {
                backlog.sent(FILE);
            }
            largest = largest.max(backlog.unconfirmed);
            backlog.answered(now, FILE);
        }
        largest
    }

    #[test]
    fn regression_backlog_follows_the_speed_of_the_link() {
        assert_eq!([1000, 100, 10].map(largest_backlog), [2, 5, 32].map(|files| files * FILE));
    }
}
