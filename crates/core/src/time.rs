//! Time types: a boot-time clock for leases, and wall time for file times only.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// A reading of this machine's own clock that counts suspend (`CLOCK_BOOTTIME`). Readings of two
/// machines are never compared (PROTOCOL 1, "Time").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(pub Duration);

impl BootTime {
    /// Time from `earlier` to `self`, zero if `earlier` is later.
    pub fn since(self, earlier: BootTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for BootTime {
    type Output = BootTime;
    fn add(self, d: Duration) -> BootTime {
        BootTime(self.0.saturating_add(d))
    }
}

impl Sub<Duration> for BootTime {
    type Output = BootTime;
    fn sub(self, d: Duration) -> BootTime {
        BootTime(self.0.saturating_sub(d))
    }
}

/// A point in wall time, since 1970-01-01 00:00 UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp {
    /// Whole seconds, negative before 1970.
    pub seconds: i64,
    /// 0 to 999,999,999, always counted forward.
    pub nanos: u32,
}

impl Timestamp {
    /// From a duration since 1970.
    pub fn from_unix(since: Duration) -> Timestamp {
        Timestamp { seconds: since.as_secs() as i64, nanos: since.subsec_nanos() }
    }

    /// Nanoseconds since 1970, in a type wide enough for every timestamp.
    pub fn as_nanos(self) -> i128 {
        i128::from(self.seconds) * 1_000_000_000 + i128::from(self.nanos)
    }
    /// The UTC date and the second within that day, in the proleptic Gregorian calendar, which
    /// repeats every 400 years. Years start in March here, so that the leap day comes last.
    pub fn date(self) -> (String, i64) {
        const DAYS_OF_400_YEARS: i64 = 146_097;
        // From 0000-03-01 to 1970-01-01.
        const DAYS_BEFORE: i64 = 719_468;
        let days = self.seconds.div_euclid(86_400) + DAYS_BEFORE;
        let day_of_era = days.rem_euclid(DAYS_OF_400_YEARS);
        let leap_days = day_of_era / 1460 - day_of_era / 36_524 + day_of_era / 146_096;
        let year_of_era = (day_of_era - leap_days) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let month_from_march = (5 * day_of_year + 2) / 153;
        let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
        let month = (month_from_march + 2) % 12 + 1;
        let year = days.div_euclid(DAYS_OF_400_YEARS) * 400 + year_of_era + i64::from(month <= 2);
        (format!("{year:04}-{month:02}-{day:02}"), self.seconds.rem_euclid(86_400))
    }
}

impl fmt::Display for Timestamp {
    /// Date and time to the nanosecond, UTC (RFC 3339).
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (date, second) = self.date();
        let (hour, minute) = (second / 3600, second / 60 % 60);
        write!(f, "{date}T{hour:02}:{minute:02}:{:02}.{:09}Z", second % 60, self.nanos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_is_formatted_as_a_calendar_date() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.000000012Z"),
            (-1, "1969-12-31T23:59:59.000000012Z"),
            (951_782_400, "2000-02-29T00:00:00.000000012Z"),
            (1_777_627_800, "2026-05-01T09:30:00.000000012Z"),
            (4_107_542_399, "2100-02-28T23:59:59.000000012Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000000012Z"),
        ] {
            assert_eq!(Timestamp { seconds, nanos: 12 }.to_string(), text);
        }
    }
}
