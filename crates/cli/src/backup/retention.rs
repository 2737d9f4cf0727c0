//! The names of generations, and the rule that decides which of them are kept. No I/O.

use clap::Args;
use dfs_core::time::Timestamp;
use dfs_paths::failure::Failure;
use std::collections::BTreeSet;
use std::fmt;

const DAY_SECONDS: i64 = 86_400;
const HEADER: &str = "dfs retention 1\n";

/// The time of a backup in seconds since 1970. Its text is the name of a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub i64);

impl Time {
    /// Parses exactly the names that `Display` writes.
    pub fn parse(name: &str) -> Option<Time> {
        let field = |at: usize, len| name.get(at..at + len)?.parse::<i64>().ok();
        let (year, month, day) = (field(0, 4)?, field(5, 2)?, field(8, 2)?);
        // Years that start in March have their leap day at the end.
        let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
        let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
        let seconds = field(11, 2)? * 3600 + field(13, 2)? * 60 + field(15, 2)?;
        const DAYS_TO_1970: i64 = 719_469;
        Some(Time((days - DAYS_TO_1970) * DAY_SECONDS + seconds)).filter(|t| t.to_string() == name)
    }

    fn date(self) -> (String, i64) {
        Timestamp { seconds: self.0, nanos: 0 }.date()
    }

    /// The second, the day, the week from Monday, and the month that it is in.
    fn periods(self) -> [i64; 4] {
        let day = self.0.div_euclid(DAY_SECONDS);
        let day_of_month = self.date().0.rsplit('-').next().and_then(|day| day.parse().ok());
        // 1970 started on a Thursday.
        [self.0, day, (day + 3).div_euclid(7), day - day_of_month.unwrap_or(0)]
    }
}

/// UTC, without the colons that some backup disks do not allow.
impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (date, second) = self.date();
        write!(f, "{date}T{:02}{:02}{:02}Z", second / 3600, second / 60 % 60, second % 60)
    }
}

/// Changes to the retention rule.
#[derive(Clone, Copy, Debug, Default, Args)]
#[command(next_help_heading = "Retention (remembered in the backup)")]
pub struct RetentionArgs {
    /// Keep the N newest earlier backups [default: 3]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    keep_last: Option<u32>,
    /// Keep the newest earlier backup of each of N days [default: 7]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    keep_daily: Option<u32>,
    /// Keep the newest earlier backup of each of N weeks [default: 4]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    keep_weekly: Option<u32>,
    /// Keep the newest earlier backup of each of N months [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    keep_monthly: Option<u32>,
}

impl RetentionArgs {
    /// The rule after these changes. An unknown rule stays unknown unless all counts are given.
    pub fn apply(self, old: Option<Rule>) -> Option<Rule> {
        let given = [self.keep_last, self.keep_daily, self.keep_weekly, self.keep_monthly];
        let count = |at: usize| given[at].or(old.map(|old| old.0[at]));
        Some(Rule([count(0)?, count(1)?, count(2)?, count(3)?]))
    }
}

/// For how many of each of [`Time::periods`] the newest generation is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule([u32; 4]);

impl Rule {
    /// The rule of a backup that was never given one.
    pub const DEFAULT: Rule = Rule([3, 7, 4, 0]);
    /// Keeps no generation.
    pub const NONE: Rule = Rule([0; 4]);

    /// The failure of a backup at `place` whose rule is unknown.
    pub fn lost(place: impl fmt::Display) -> Failure {
        let hint = "the backup was updated and no generation was deleted; pass all four --keep \
                    options to set the rule again";
        Failure::new(place, "the retention rule is missing or corrupt").hint(hint)
    }

    /// The generations to delete. Only periods that have a generation count, so a pause in the
    /// backups deletes nothing. Generations after `now` stem from a wrong clock, then or now: they
    /// are kept and do not count.
    pub fn expired(self, generations: &BTreeSet<Time>, now: Time) -> BTreeSet<Time> {
        let mut expired: BTreeSet<Time> = generations.range(..=now).copied().collect();
        for (kind, count) in self.0.into_iter().enumerate() {
            let mut newest: Vec<&Time> = generations.range(..=now).rev().collect();
            newest.dedup_by_key(|time| time.periods()[kind]);
            for time in newest.into_iter().take(count as usize) {
                expired.remove(time);
            }
        }
        expired
    }

    /// The contents of the file that remembers the rule.
    pub fn encode(self) -> String {
        let text = format!("{HEADER}{self}\n");
        format!("{text}checksum {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }

    /// Parses that file; `None` if it is corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Rule> {
        let line = str::from_utf8(bytes).ok()?.strip_prefix(HEADER)?.lines().next()?;
        let counts: Vec<u32> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
        Some(Rule(counts.try_into().ok()?)).filter(|rule| rule.encode().as_bytes() == bytes)
    }
}

/// The options that set this rule.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [last, daily, weekly, monthly] = self.0;
        write!(f, "--keep-last {last} --keep-daily {daily} ")?;
        write!(f, "--keep-weekly {weekly} --keep-monthly {monthly}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Newest first. 2024-03-04 is a Monday.
    const NAMES: [&str; 7] = [
        "2024-03-04T120000Z",
        "2024-03-04T000000Z",
        "2024-03-03T235959Z",
        "2024-03-01T000000Z",
        "2024-02-29T235959Z",
        "2024-02-01T000000Z",
        "2023-02-15T000000Z",
    ];

    fn kept(counts: [u32; 4], now: &str) -> Vec<usize> {
        let times = NAMES.map(|name| Time::parse(name).unwrap());
        let expired = Rule(counts).expired(&times.into(), Time::parse(now).unwrap());
        (0..times.len()).filter(|at| !expired.contains(&times[*at])).collect()
    }

    #[test]
    fn rule_keeps_the_newest_of_each_period_however_old() {
        let now = "2030-01-01T000000Z";
        assert_eq!(kept([0; 4], now), [0; 0]);
        assert_eq!(kept([2, 0, 0, 0], now), [0, 1]);
        assert_eq!(kept([0, 3, 0, 0], now), [0, 2, 3]);
        assert_eq!(kept([0, 0, 3, 0], now), [0, 2, 5]);
        assert_eq!(kept([0, 0, 0, 9], now), [0, 4, 6]);
        assert_eq!(kept([2, 0, 2, 2], now), [0, 1, 2, 4]);
    }

    #[test]
    fn generations_in_the_future_are_kept_and_not_counted() {
        assert_eq!(kept([1, 0, 0, 0], "2024-03-02T000000Z"), [0, 1, 2, 3]);
    }

    #[test]
    fn only_exact_names_are_times() {
        for time in (0..5_000_000_000).step_by(1_234_567).map(Time) {
            assert_eq!(Time::parse(&time.to_string()), Some(time));
        }
        for name in ["", "2023-02-29T000000Z", "2024-01-01T240000Z", "2024-01-01T000000Z.mine"] {
            assert_eq!(Time::parse(name), None, "{name}");
        }
    }

    #[test]
    fn options_change_only_their_own_counts() {
        let keep = RetentionArgs { keep_daily: Some(1), ..RetentionArgs::default() };
        assert_eq!(keep.apply(Some(Rule([5, 6, 7, 8]))), Some(Rule([5, 1, 7, 8])));
        assert_eq!(keep.apply(None), None);
    }

    #[test]
    fn rule_round_trips_and_detects_every_flipped_bit() {
        let bytes = Rule::DEFAULT.encode().into_bytes();
        assert_eq!(Rule::decode(&bytes), Some(Rule::DEFAULT));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Rule::decode(&flipped), None, "bit {bit}");
        }
    }
}
