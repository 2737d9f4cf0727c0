//! Time types: a boot-time clock for leases, and wall time for file times only. Also the parser of
//! durations in options.

use jiff::SignedDuration;
use jiff::civil::Date;
use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// The day on which Unix time begins.
pub(crate) const UNIX_EPOCH: Date = Date::constant(1970, 1, 1);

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

    /// The UTC date in the proleptic Gregorian calendar, and the second within that day.
    pub fn date(self) -> (String, i64) {
        // jiff ends at year 9999, but a file can have any time. The calendar repeats every
        // 400 years, so only the position within that cycle is converted.
        const CYCLE_YEARS: i64 = 400;
        const CYCLE_SECONDS: i64 = 146_097 * DAY_SECONDS;
        const DAY_SECONDS: i64 = 86_400;
        let date = UNIX_EPOCH + SignedDuration::from_secs(self.seconds.rem_euclid(CYCLE_SECONDS));
        let year = i64::from(date.year()) + self.seconds.div_euclid(CYCLE_SECONDS) * CYCLE_YEARS;
        let (month, day) = (date.month(), date.day());
        (format!("{year:04}-{month:02}-{day:02}"), self.seconds.rem_euclid(DAY_SECONDS))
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

/// Parses a whole number with one of `units`, such as `ms`, `s`, `min` or `h`, in either case. The
/// unit `""` admits a bare number of seconds. `None` for any other text, or if it does not fit.
pub fn parse_duration(text: &str, units: &[&str]) -> Option<Duration> {
    // humantime reads `5M` as months and `1 5s` as 15 s, and a sum of terms can make it panic.
    let text = text.to_ascii_lowercase();
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let implied = if unit.is_empty() { "s" } else { "" };
    units.contains(&unit).then(|| humantime::parse_duration(&format!("{text}{implied}")).ok())?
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
            (253_402_300_800, "10000-01-01T00:00:00.000000012Z"),
            (-62_167_219_200, "0000-01-01T00:00:00.000000012Z"),
            (-62_167_219_201, "-001-12-31T23:59:59.000000012Z"),
            (i64::MAX, "292277026596-12-04T15:30:07.000000012Z"),
            (i64::MIN, "-292277022657-01-27T08:29:52.000000012Z"),
        ] {
            assert_eq!(Timestamp { seconds, nanos: 12 }.to_string(), text);
        }
    }

    #[test]
    fn durations_keep_the_meaning_of_every_released_spelling() {
        let parse = |text| parse_duration(text, &["", "ms", "s", "sec", "m", "min", "h"]);
        for (texts, ms) in [
            (&["0", "00", "0s"][..], 0),
            (&["500ms"], 500),
            (&["7", "007", "7s", "7S", "7sec", "7Sec"], 7_000),
            (&["5m", "5M", "5min", "5MIN"], 300_000),
            (&["24h", "24H"], 86_400_000),
        ] {
            for text in texts {
                assert_eq!(parse(text), Some(Duration::from_millis(ms)), "{text}");
            }
        }
        let too_long = ["18446744073709551615h", "18446744073709551615s 1000ms"];
        for wrong in ["", "s", "-1", "+1", "1 5s", "1.5h", "1d", "5\u{e9}"].iter().chain(&too_long)
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
