//! Suppresses and counts repeated warnings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// An identical warning is logged at most once in this interval.
const ONCE_IN: Duration = Duration::from_secs(600);
/// The number of warnings tracked. Further ones are never suppressed.
const KNOWN_MAX: usize = 256;

/// Recent warnings, keyed by the line without its timestamp.
#[derive(Debug, Default)]
pub struct Repeats(BTreeMap<String, Said>);

#[derive(Debug)]
struct Said {
    at: Instant,
    /// The number of repeats suppressed since `at`.
    again: u32,
}

impl Repeats {
    /// Returns the output for a timestamped line: any repeat counts that are due, then the line
    /// itself unless it repeats a recent warning.
    pub fn judge(&mut self, now: Instant, is_warning: bool, line: &str) -> String {
        let (time, text) = line.split_once(' ').unwrap_or(("", line));
        let mut lines = self.complete(now, time);
        if is_warning {
            if let Some(said) = self.0.get_mut(text) {
                said.again += 1;
                return lines;
            }
            if self.0.len() < KNOWN_MAX {
                self.0.insert(text.to_owned(), Said { at: now, again: 0 });
            }
        }
        lines += line;
        lines
    }

    /// Removes expired entries and returns lines with their repeat counts.
    fn complete(&mut self, now: Instant, time: &str) -> String {
        let mut lines = String::new();
        self.0.retain(|text, said| {
            let is_over = now.duration_since(said.at) >= ONCE_IN;
            if is_over && said.again > 0 {
                let minutes = now.duration_since(said.at).as_secs() / 60;
                let text = text.trim_end();
                lines +=
                    &format!("{time} {text} (repeated {} times in {minutes} min)\n", said.again);
            }
            !is_over
        });
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_warnings_are_logged_once_and_counted() {
        let (mut repeats, began) = (Repeats::default(), Instant::now());
        let mut say = |minute: u64, is_warning, text: &str| {
            let now = began + Duration::from_secs(minute * 60);
            repeats.judge(now, is_warning, &format!("{minute} {text}\n"))
        };
        assert_eq!(say(0, true, " WARN full"), "0  WARN full\n");
        assert_eq!(say(1, true, " WARN full"), "");
        assert_eq!(say(2, true, " WARN other"), "2  WARN other\n");
        assert_eq!(say(3, true, " WARN full"), "");
        assert_eq!(say(4, false, " INFO same"), "4  INFO same\n");
        assert_eq!(say(5, false, " INFO same"), "5  INFO same\n");
        let counted = "10  WARN full (repeated 2 times in 10 min)\n10  INFO same\n";
        assert_eq!(say(10, false, " INFO same"), counted);
        assert_eq!(say(11, true, " WARN full"), "11  WARN full\n");
    }
}
