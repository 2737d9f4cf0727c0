//! Runs one scan of the whole directory at a time, because each holds all entries in memory.

use dfs_core::BootTime;
use std::time::Duration;

/// The state of the latest scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FullScan {
    Ended(BootTime),
    Running,
    /// Running, and another must follow, because it may have passed a change that was missed.
    Outdated,
}

impl FullScan {
    /// Requests a scan. Returns whether the caller starts it now.
    pub(super) fn request(&mut self) -> bool {
        let starts = matches!(self, FullScan::Ended(_));
        *self = if starts { FullScan::Running } else { FullScan::Outdated };
        starts
    }

    /// Ends the scan. Returns whether the caller must request another.
    pub(super) fn end(&mut self, now: BootTime) -> bool {
        std::mem::replace(self, FullScan::Ended(now)) == FullScan::Outdated
    }

    /// The time since the end; zero while a scan runs.
    pub(super) fn idle_time(self, now: BootTime) -> Duration {
        if let FullScan::Ended(time) = self { now.since(time) } else { Duration::ZERO }
    }
}

#[test]
fn overflows_during_a_scan_cause_one_more_scan() {
    let at = |seconds| BootTime(Duration::from_secs(seconds));
    let mut scan = FullScan::Ended(at(0));
    assert!(scan.request());
    assert!((0..10).all(|_| !scan.request()));
    assert_eq!(scan.idle_time(at(90)), Duration::ZERO);
    assert!(scan.end(at(100)) && scan.request());
    assert!(!scan.end(at(200)));
    assert_eq!(scan.idle_time(at(201)), Duration::from_secs(1));
}
