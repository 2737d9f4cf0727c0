//! Lines that many programs append to one file.

use super::Moment;
use std::collections::BTreeMap;

/// Every line with the moment at which its append had returned, if it has.
#[derive(Default)]
pub(super) struct Lines(BTreeMap<u64, Option<Moment>>);

impl Lines {
    /// A line has its number from the moment at which its append begins.
    pub(super) fn append(&mut self, line: Moment) {
        self.0.insert(line, None);
    }

    pub(super) fn appended(&mut self, line: u64, now: Moment) {
        self.0.insert(line, Some(now));
    }

    /// What was read in an interval: no line twice, none that nobody has begun, and all that were there
    /// before.
    pub(super) fn check(&self, (from, to): (Moment, Moment), found: &[u8]) -> Result<(), String> {
        let text = String::from_utf8_lossy(found);
        let mut seen = BTreeMap::new();
        for line in text.lines() {
            let number = line.trim_start_matches('0').parse().ok();
            let known = number.filter(|number| self.0.contains_key(number) && *number < to);
            let Some(number) = known else { return Err(format!("nobody has appended {line:?}")) };
            if seen.insert(number, ()).is_some() {
                return Err(format!("line {number} is there twice"));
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
    fn lines_are_there_once_when_their_append_has_returned() {
        let mut lines = Lines::default();
        lines.append(5);
        lines.append(6);
        assert_eq!(lines.check((7, 8), b""), Ok(()));
        lines.appended(5, 9);
        assert_eq!(lines.check((8, 10), b""), Ok(()));
        assert_eq!(lines.check((10, 11), b"006\n005\n"), Ok(()));
        assert!(lines.check((10, 11), b"006\n").is_err(), "5 is missing");
        assert!(lines.check((10, 11), b"005\n005\n").is_err());
        assert!(lines.check((10, 11), b"005\n0\0\0\n").is_err());
    }
}
