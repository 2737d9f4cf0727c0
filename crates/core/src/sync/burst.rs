//! Detects mass deletions that need the user's confirmation.

use crate::time::BootTime;
use std::time::Duration;

/// Removing this many files is always allowed.
pub const DELETIONS_ALWAYS_ALLOWED: usize = 10;
/// Removals that are closer together than this count as one burst.
const PAUSE: Duration = Duration::from_secs(60);

/// The current burst of removals on one side.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeletionBurst {
    /// The highest file count since the burst began.
    peak: usize,
    last: BootTime,
}

impl DeletionBurst {
    /// Whether `more` files may be removed, leaving `left`. Returns false if fewer than half of the
    /// files at the start of the burst would remain. Replaced files do not count.
    pub fn allows(&mut self, now: BootTime, more: usize, left: usize) -> bool {
        let before = if now.since(self.last) < PAUSE { self.peak } else { 0 };
        let peak = before.max(left + more);
        let allowed = more == 0 || peak - left <= DELETIONS_ALWAYS_ALLOWED || left * 2 >= peak;
        if allowed && more > 0 {
            *self = DeletionBurst { peak, last: now };
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime(Duration::from_secs(seconds))
    }

    #[test]
    fn removing_more_than_half_is_stopped() {
        for (more, left, allowed) in
            [(10, 0, true), (11, 10, false), (11, 11, true), (50, 49, false), (0, 0, true)]
        {
            assert_eq!(
                DeletionBurst::default().allows(at(100), more, left),
                allowed,
                "{more}, {left}"
            );
        }
    }

    #[test]
    fn removal_in_several_steps_is_stopped_too() {
        let mut bulk = DeletionBurst::default();
        assert!(bulk.allows(at(100), 30, 70));
        assert!(bulk.allows(at(101), 20, 50));
        assert!(!bulk.allows(at(102), 1, 49));
        assert!(bulk.allows(at(200), 1, 49), "a pause starts a new burst");
    }

    #[test]
    fn steady_churn_is_not_a_mass_deletion() {
        let mut bulk = DeletionBurst::default();
        assert!((100..150).all(|second| bulk.allows(at(second), 5, 10)));
    }
}
