//! Lines that many programs append to one file.

use super::LogicalTime;
use std::collections::BTreeMap;

/// Every line, with the time when its append returned, if it has.
#[derive(Default)]
pub(super) struct Lines(BTreeMap<u64, Option<LogicalTime>>);

impl Lines {
    /// A line's number is the timestamp at which its append began.
    pub(super) fn append(&mut self, line: LogicalTime) {
        self.0.insert(line, None);
    }

    pub(super) fn appended(&mut self, line: u64, now: LogicalTime) {
        self.0.insert(line, Some(now));
    }

    /// Checks a read during an interval: no line is duplicated or invented, and none is missing
    /// whose append had returned before.
    pub(super) fn check(
        &self,
        from: LogicalTime,
        to: LogicalTime,
        found: &[u8],
    ) -> Result<(), String> {
        let text = String::from_utf8_lossy(found);
        let mut seen = BTreeMap::new();
        for line in text.lines() {
            let number = line.trim_start_matches('0').parse().ok();
            let known = number.filter(|number| self.0.contains_key(number) && *number < to);
            let Some(number) = known else { return Err(format!("no program appended {line:?}")) };
            if seen.insert(number, ()).is_some() {
                return Err(format!("line {number} appears twice"));
            }
        }
        let there = self.0.iter().filter(|(_, at)| at.is_some_and(|at| at < from));
        match there.map(|(line, _)| line).find(|line| !seen.contains_key(line)) {
            Some(missing) => Err(format!("line {missing} is missing")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_appears_exactly_once_after_its_append_returns() {
        let mut lines = Lines::default();
        lines.append(5);
        lines.append(6);
        assert_eq!(lines.check(7, 8, b""), Ok(()));
        lines.appended(5, 9);
        assert_eq!(lines.check(8, 10, b""), Ok(()));
        assert_eq!(lines.check(10, 11, b"006\n005\n"), Ok(()));
        assert!(lines.check(10, 11, b"006\n").is_err(), "5 is missing");
        assert!(lines.check(10, 11, b"005\n005\n").is_err());
        assert!(lines.check(10, 11, b"005\n0\0\0\n").is_err());
    }
}
