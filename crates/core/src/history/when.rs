//! Times as people type them.

use crate::time::Timestamp;
use time::{Date, Month, Time};

/// The accepted forms, for messages.
pub const FORMS: &str = "such as '10m ago', '2026-01-31 10:00' or 2026-01-31T10:00:00Z";

/// Parses a time relative to `now`, a date with an optional time and zone, or seconds since 1970.
/// `from_local` converts a time without a zone, given as if it were UTC.
pub fn parse(text: &str, now: Timestamp, from_local: impl Fn(i64) -> i64) -> Option<Timestamp> {
    let text = text.trim().to_ascii_lowercase();
    let age = match text.as_str() {
        "now" => Some("0s"),
        "yesterday" => Some("1d"),
        _ => text.strip_suffix("ago").or_else(|| text.strip_prefix('-')),
    };
    if let Some(age) = age {
        return Some(Timestamp { seconds: now.seconds.checked_sub(seconds_of(age)?)?, ..now });
    }
    if let Some(seconds) = number(&text, 9..=11) {
        return Some(Timestamp { seconds, nanos: 0 });
    }
    let (date, rest) = text.split_at_checked("YYYY-MM-DD".len())?;
    let (clock, offset) = split_zone(rest)?;
    let (time, nanos) = match clock.trim_end() {
        "" => (Time::MIDNIGHT, 0),
        clock => time_of(clock.strip_prefix([' ', 't', '_'])?)?,
    };
    let naive = date_of(date)?.with_time(time).as_utc().unix_timestamp();
    Some(Timestamp { seconds: offset.map_or_else(|| from_local(naive), |by| naive - by), nanos })
}

fn number(text: &str, digits: std::ops::RangeInclusive<usize>) -> Option<i64> {
    let is_plain = digits.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    is_plain.then(|| text.parse().ok())?
}

/// The seconds of a duration such as `1h 30 minutes`.
fn seconds_of(text: &str) -> Option<i64> {
    // The library reads `1 5s` as 15 s, and long sums can make it panic.
    let numbers = text.split(|c: char| c.is_ascii_alphabetic()).map(str::trim);
    let is_plain = numbers.filter(|part| !part.is_empty()).all(|n| number(n, 1..=9).is_some());
    let text = Some(text.trim()).filter(|text| is_plain && text.len() <= 64)?;
    humantime::parse_duration(text).ok()?.as_secs().try_into().ok()
}

fn date_of(text: &str) -> Option<Date> {
    let [year, month, day] = text.split('-').collect::<Vec<_>>()[..] else { return None };
    let month = Month::try_from(number(month, 2..=2)? as u8).ok()?;
    Date::from_calendar_date(number(year, 4..=4)? as i32, month, number(day, 2..=2)? as u8).ok()
}

/// Splits off a zone, as seconds east of UTC.
fn split_zone(text: &str) -> Option<(&str, Option<i64>)> {
    if let Some(clock) = text.strip_suffix('z').or_else(|| text.strip_suffix("utc")) {
        return Some((clock, Some(0)));
    }
    let Some(at) = text.find(['+', '-']) else { return Some((text, None)) };
    let zone = number(&text[at + 1..].replace(':', ""), 4..=4)?;
    let seconds =
        (zone < 2400 && zone % 100 < 60).then_some(zone / 100 * 3600 + zone % 100 * 60)?;
    Some((&text[..at], Some(if text[at..].starts_with('-') { -seconds } else { seconds })))
}

fn time_of(text: &str) -> Option<(Time, u32)> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let (hour, minute, second) = match whole.split(':').collect::<Vec<_>>()[..] {
        [hour, minute] if whole == text => (hour, minute, "00"),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let [hour, minute, second] =
        [number(hour, 1..=2)?, number(minute, 2..=2)?, number(second, 2..=2)?].map(|n| n as u8);
    let nanos = number(fraction, 1..=9)? * 10_i64.pow(9 - fraction.len() as u32);
    Some((Time::from_hms(hour, minute, second).ok()?, nanos as u32))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-31 10:00:00 UTC.
    const TEN: i64 = 1_769_853_600;

    /// In a zone one hour east of UTC.
    fn parsed(text: &str) -> Option<Timestamp> {
        parse(text, Timestamp { seconds: TEN, nanos: 0 }, |naive| naive - 3600)
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        for (texts, before) in [
            (&["now", "2026-01-31T10:00:00Z", "2026-01-31 10:00Z", "1769853600"][..], 0),
            (&["2026-01-31 11:00", "2026-01-31 10:00 UTC", "2026-01-31T05:30:00-04:30"], 0),
            (&["10m ago", "10M AGO", "10 minutes ago", "-10m", "600s ago"], 600),
            (&["1h30m ago", "1 hour 30 min ago", "2026-01-31 9:30"], 5400),
            (&["2026-01-31"], 11 * 3600),
            (&["yesterday", "1 day ago"], 86_400),
        ] {
            for text in texts {
                assert_eq!(parsed(text).map(|time| TEN - time.seconds), Some(before), "{text}");
            }
        }
        let exact = Timestamp { seconds: TEN, nanos: 12_000 };
        assert_eq!(parsed(&exact.to_string()), Some(exact));
    }

    #[test]
    fn ambiguous_or_impossible_times_are_refused() {
        let dates = ["2026-02-30", "2026-01-31 24:00", "2026-01-31 10", "31.01.2026", "2026-1-31"];
        let ages = ["", "ago", "10m", "10 ago", "1 5s ago", "99999999999999999999s ago", "2026"];
        for wrong in dates.iter().chain(&ages).chain(&["2026-01-31 10:00+25:00", "2026-01-3\u{e9}"])
        {
            assert_eq!(parsed(wrong), None, "{wrong}");
        }
    }
}
