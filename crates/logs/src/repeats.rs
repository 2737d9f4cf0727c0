//! Suppresses and counts repeated warnings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// An identical warning is logged at most once in this interval.
const REPEAT_INTERVAL: Duration = Duration::from_secs(600);
/// The number of warnings tracked. Further ones are never suppressed.
const TRACKED_MAX: usize = 256;

/// Recent warnings, keyed by the line without its timestamp.
#[derive(Debug, Default)]
pub struct Repeats(BTreeMap<String, Occurrence>);

#[derive(Debug)]
struct Occurrence {
    at: Instant,
    /// The number of repeats suppressed since `at`.
    suppressed: u32,
}

impl Repeats {
    /// Returns the output for a timestamped line: any repeat counts that are due, then the line
    /// itself unless it repeats a recent warning.
    pub fn filter(&mut self, now: Instant, is_warning: bool, line: &str) -> String {
        let (time, text) = line.split_once(' ').unwrap_or(("", line));
        let mut lines = self.complete(now, time);
        if is_warning {
            if let Some(occurrence) = self.0.get_mut(text) {
                occurrence.suppressed += 1;
                return lines;
            }
            if self.0.len() < TRACKED_MAX {
                self.0.insert(text.to_owned(), Occurrence { at: now, suppressed: 0 });
            }
        }
        lines += line;
        lines
    }

    /// Removes expired entries and returns lines with their repeat counts.
    fn complete(&mut self, now: Instant, time: &str) -> String {
        let mut lines = String::new();
        self.0.retain(|text, occurrence| {
            let is_over = now.duration_since(occurrence.at) >= REPEAT_INTERVAL;
            if is_over && occurrence.suppressed > 0 {
                let minutes = now.duration_since(occurrence.at).as_secs() / 60;
                let text = text.trim_end();
                lines += &format!(
                    "{time} {text} (repeated {} times in {minutes} min)\n",
                    occurrence.suppressed
                );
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
            repeats.filter(now, is_warning, &format!("{minute} {text}\n"))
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
