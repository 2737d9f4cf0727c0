//! How much may be removed before somebody is asked.

use crate::time::BootTime;
use std::time::Duration;

/// A tree may always become smaller by so many files.
pub const FEW: usize = 10;
/// Removals with shorter pauses between them count as one.
const PAUSE: Duration = Duration::from_secs(60);

/// What was removed on one side in one go.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bulk {
    /// The most files that there were since it began.
    most: usize,
    last: BootTime,
}

impl Bulk {
    /// Whether `more` files may be removed, which leaves `left`. False: it would be less than half of what there
    /// was when the removals began. Files that others replace do not count.
    pub fn allows(&mut self, now: BootTime, more: usize, left: usize) -> bool {
        let before = if now.since(self.last) < PAUSE { self.most } else { 0 };
        let most = before.max(left + more);
        let allowed = more == 0 || most - left <= FEW || left * 2 >= most;
        if allowed && more > 0 {
            *self = Bulk { most, last: now };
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
    fn bulk_of_more_than_half_is_stopped() {
        for (more, left, allowed) in
            [(10, 0, true), (11, 10, false), (11, 11, true), (50, 49, false), (0, 0, true)]
        {
            assert_eq!(Bulk::default().allows(at(100), more, left), allowed, "{more}, {left}");
        }
    }

    #[test]
    fn bulk_that_comes_in_parts_is_stopped_too() {
        let mut bulk = Bulk::default();
        assert!(bulk.allows(at(100), 30, 70));
        assert!(bulk.allows(at(101), 20, 50));
        assert!(!bulk.allows(at(102), 1, 49));
        assert!(bulk.allows(at(200), 1, 49), "after a pause it is another matter");
    }

    #[test]
    fn bulk_is_not_what_comes_and_goes() {
        let mut bulk = Bulk::default();
        assert!((100..150).all(|second| bulk.allows(at(second), 5, 10)));
    }
}
