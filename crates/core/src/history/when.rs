//! Times as people type them.

use super::retention::DAY;
use crate::time::{Timestamp, UNIX_EPOCH};
use jiff::civil::{Date, Time};

/// The accepted forms, for messages.
pub const FORMS: &str = "such as '10m ago', 15:30, 'yesterday 17:00' or '2026-01-31 10:00'";

/// Parses a time relative to `now`, a day with an optional time and zone, a time of today, or
/// seconds since 1970.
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
    let (day, rest) = split_day(&text)?;
    let (clock, offset) = split_zone(&rest)?;
    let time = match clock.trim_end() {
        "" => Time::midnight(),
        clock => time_of(clock.strip_prefix([' ', 't', '_'])?)?,
    };
    let to_utc = |naive| offset.map_or_else(|| from_local(naive), |by| naive - by);
    let midnight = match day {
        Day::Date(date) => date.duration_since(UNIX_EPOCH).as_secs(),
        Day::Before(days) => {
            let candidates = [1, 0, -1].map(|next| (now.seconds.div_euclid(DAY) + next) * DAY);
            candidates.into_iter().find(|start| to_utc(*start) <= now.seconds)? - days * DAY
        }
    };
    let second = time.duration_since(Time::midnight()).as_secs();
    Some(Timestamp { seconds: to_utc(midnight + second), nanos: time.subsec_nanosecond() as u32 })
}

/// The time of a name such as `@10m ago` in `.snapshots`, if that depends on `now`.
pub fn of_relative_name(name: &[u8], now: Timestamp) -> Option<Timestamp> {
    let text = std::str::from_utf8(name.strip_prefix(b"@")?).ok()?;
    let time_at = |now| parse(text, now, |utc| utc);
    let days_later = Timestamp { seconds: now.seconds + 2 * DAY, ..now };
    time_at(now).filter(|time| Some(*time) != time_at(days_later))
}

/// Splits a path at its first relative time: the `.snapshots` directory, the name, and the rest.
pub fn split_relative(path: &[u8], now: Timestamp) -> Option<(Vec<u8>, &[u8], Vec<u8>)> {
    let names: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
    let is_relative = |pair: &[&[u8]]| {
        pair[0] == super::SNAPSHOTS_DIR.as_bytes() && of_relative_name(pair[1], now).is_some()
    };
    let at = names.windows(2).position(is_relative)? + 1;
    Some((names[..at].join(&b'/'), names[at], names[at + 1..].join(&b'/')))
}

enum Day {
    Date(Date),
    /// So many days before today.
    Before(i64),
}

/// Splits off the day. The rest starts with a separator if it has a time.
fn split_day(text: &str) -> Option<(Day, String)> {
    for (word, days) in [("today", 0), ("yesterday", 1)] {
        if let Some(rest) = text.strip_prefix(word) {
            return Some((Day::Before(days), rest.to_owned()));
        }
    }
    if text.find(':').is_some_and(|at| at <= "HH".len()) {
        return Some((Day::Before(0), format!(" {text}")));
    }
    let (date, rest) = text.split_at_checked("YYYY-MM-DD".len())?;
    // No other form that jiff accepts has this length.
    Some((Day::Date(date.parse().ok()?), rest.to_owned()))
}

fn number(text: &str, digits: std::ops::RangeInclusive<usize>) -> Option<i64> {
    let is_plain = digits.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    is_plain.then(|| text.parse().ok())?
}

/// The seconds of a duration such as `1h 30 minutes`.
fn seconds_of(text: &str) -> Option<i64> {
    // Not jiff, which refuses units that repeat or ascend, and gives months no fixed length.
    // humantime reads `1 5s` as 15 s, and long sums can make it panic.
    let numbers = text.split(|c: char| c.is_ascii_alphabetic()).map(str::trim);
    let is_plain = numbers.filter(|part| !part.is_empty()).all(|n| number(n, 1..=9).is_some());
    let text = Some(text.trim()).filter(|text| is_plain && text.len() <= 64)?;
    humantime::parse_duration(text).ok()?.as_secs().try_into().ok()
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

fn time_of(text: &str) -> Option<Time> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let (hour, minute, second) = match whole.split(':').collect::<Vec<_>>()[..] {
        [hour, minute] if whole == text => (hour, minute, "00"),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let [hour, minute, second] =
        [number(hour, 1..=2)?, number(minute, 2..=2)?, number(second, 2..=2)?].map(|n| n as i8);
    let nanos = number(fraction, 1..=9)? * 10_i64.pow(9 - fraction.len() as u32);
    Time::new(hour, minute, second, nanos as i32).ok()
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
            (&["2026-01-31", "today", "0:00"], 11 * 3600),
            (&["10:30", "today 10:30", "09:30 UTC", "14:30+05:00"], 1800),
            (&["yesterday 17:00", "Yesterday 16:00Z"], 18 * 3600),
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
    fn dates_have_one_form_and_any_year_of_four_digits() {
        for text in ["0000-01-01T00:00:00.000000000Z", "9999-12-31T23:59:59.999999999Z"] {
            assert_eq!(parsed(text).unwrap().to_string(), text);
        }
        let compact = ["20260131", "20260131t1", "20260131 1", "20260131[]", "20260131   10:00"];
        for wrong in compact.iter().chain(&["2026-0131 10:00", "+026-01-31", "23:59:60"]) {
            assert_eq!(parsed(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn ambiguous_or_impossible_times_are_refused() {
        let dates = ["2026-02-30", "2026-01-31 24:00", "2026-01-31 10", "31.01.2026", "2026-1-31"];
        let ages = [
            "",
            "ago",
            "24:00",
            "today 10",
            "10m",
            "10 ago",
            "1 5s ago",
            "99999999999999999999s ago",
            "2026",
        ];
        for wrong in dates.iter().chain(&ages).chain(&["2026-01-31 10:00+25:00", "2026-01-3\u{e9}"])
        {
            assert_eq!(parsed(wrong), None, "{wrong}");
        }
    }
}
