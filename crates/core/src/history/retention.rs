//! How long automatic history lasts, and which snapshots a schedule asks for.

use crate::time::Timestamp;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
/// Seconds in a day.
pub const DAY: i64 = 24 * HOUR;

/// Every point is retained for this many seconds.
const RECENT: i64 = 5 * MINUTE;
/// After that, the state at each multiple of a step is retained for a span; both in seconds.
const GRIDS: [(i64, i64); 3] = [(MINUTE, HOUR), (HOUR, DAY), (DAY, 7 * DAY)];

/// History that is younger than this many seconds may exceed the budget, so that a deletion larger
/// than the budget can still be undone.
pub const BUDGET_GRACE: i64 = HOUR;
/// Removals at most this many seconds apart count as one deletion of a tree.
const BURST_GAP: i64 = 5;

/// Whether to retain an automatic point, whose state began at `since` and ended at `until`.
pub fn is_retained(since: Timestamp, until: Timestamp, now: Timestamp) -> bool {
    let first_second = since.seconds + i64::from(since.nanos > 0);
    let is_on_grid = |(step, span): (i64, i64)| {
        let from = first_second.max(now.seconds - span);
        Timestamp { seconds: from + (-from).rem_euclid(step), nanos: 0 } < until
    };
    since < until && (until.seconds >= now.seconds - RECENT || GRIDS.into_iter().any(is_on_grid))
}

/// The budget of automatic history and the trash, unless an administrator sets one.
pub fn default_budget(capacity: u64) -> u64 {
    capacity / 10
}

/// History gives way while fewer bytes than this are available.
pub fn headroom(capacity: u64) -> u64 {
    (capacity / 20).min(1 << 30)
}

/// The time of the first removal of the deletion that ended at `last`. Times are in seconds.
pub fn start_of_deletion(mut removals: Vec<i64>, last: i64) -> i64 {
    removals.sort_unstable();
    let earlier = removals.into_iter().rev();
    earlier.fold(last, |start, at| if start - at <= BURST_GAP { start.min(at) } else { start })
}

/// The interval of scheduled snapshots. Periods begin in UTC, and weeks on Monday.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Period {
    Hourly,
    Daily,
    Weekly,
    Monthly,
}

impl Period {
    /// All of them, shortest first.
    pub const ALL: [Period; 4] = [Period::Hourly, Period::Daily, Period::Weekly, Period::Monthly];

    /// The start of the names of its snapshots.
    pub fn label(self) -> &'static str {
        match self {
            Period::Hourly => "hourly",
            Period::Daily => "daily",
            Period::Weekly => "weekly",
            Period::Monthly => "monthly",
        }
    }

    /// The name of the snapshot of the period that contains `now`.
    pub fn snapshot_name(self, now: Timestamp) -> String {
        let (date, second) = now.date();
        let start = match self {
            Period::Hourly => format!("{date}T{:02}", second / HOUR),
            Period::Daily => date,
            Period::Weekly => {
                // The first day of 1970 was a Thursday.
                let weekday = (now.seconds.div_euclid(DAY) + 3).rem_euclid(7);
                Timestamp { seconds: now.seconds - weekday * DAY, nanos: 0 }.date().0
            }
            Period::Monthly => date[..date.len() - "-DD".len()].to_owned(),
        };
        format!("{}-{start}", self.label())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-31 10:20:30, a Saturday.
    const NOW: i64 = 1_769_854_830;

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanos: 500 }
    }

    #[test]
    fn thinning_keeps_few_points_and_a_close_one_for_every_time() {
        let mut points: Vec<i64> = Vec::new();
        for now in (NOW - 9 * DAY..NOW).step_by(7) {
            points.push(now);
            if now % 100 == 0 || now + 7 >= NOW {
                let is_kept = |two: &&[i64]| is_retained(at(two[0]), at(two[1]), at(now));
                points = points.windows(2).filter(is_kept).map(|two| two[0]).chain([now]).collect();
            }
        }
        assert!(points.len() < 140, "{} points", points.len());
        for (age, error) in [(200, 7), (3000, 67), (80_000, HOUR + 7), (6 * DAY, DAY + 7)] {
            let found = points.iter().rfind(|point| **point <= NOW - age).unwrap();
            assert!(NOW - age - found <= error, "{age} s ago");
        }
        assert!(points[0] > NOW - 7 * DAY - 8);
    }

    #[test]
    fn state_that_lasted_long_is_retained_from_its_end() {
        assert!(is_retained(at(NOW - 99 * DAY), at(NOW - 10), at(NOW)));
        assert!(is_retained(at(NOW - 99 * DAY), at(NOW - 5 * DAY), at(NOW)));
        assert!(!is_retained(at(NOW - 99 * DAY), at(NOW - 8 * DAY), at(NOW)));
        assert!(!is_retained(at(NOW), at(NOW), at(NOW)));
    }

    #[test]
    fn deletion_ends_at_the_first_pause() {
        assert_eq!(start_of_deletion(vec![100, 10, 91, 96, 85, 200], 100), 91);
    }

    #[test]
    fn scheduled_snapshots_are_named_after_their_period() {
        let names = Period::ALL.map(|period| period.snapshot_name(at(NOW)));
        let expected = "hourly-2026-01-31T10 daily-2026-01-31 weekly-2026-01-26 monthly-2026-01";
        assert_eq!(names.join(" "), expected);
    }
}
