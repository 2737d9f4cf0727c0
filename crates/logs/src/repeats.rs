//! Suppresses and counts repeated warnings.

use crate::Format;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// An identical warning is logged at most once in this interval.
const REPEAT_INTERVAL: Duration = Duration::from_secs(600);
/// The number of warnings tracked. Further ones are never suppressed.
const TRACKED_MAX: usize = 256;

/// Recent warnings, keyed by the line without its timestamp.
#[derive(Debug, Default)]
pub struct Repeats {
    format: Format,
    recent: BTreeMap<String, Occurrence>,
}

#[derive(Debug)]
struct Occurrence {
    at: Instant,
    /// The number of repeats suppressed since `at`.
    suppressed: u32,
}

impl Repeats {
    /// Tracks lines of this format.
    pub fn new(format: Format) -> Repeats {
        Repeats { format, recent: BTreeMap::new() }
    }

    /// Returns the output for a timestamped line: any repeat counts that are due, then the line
    /// itself unless it repeats a recent warning.
    pub fn filter(&mut self, now: Instant, is_warning: bool, line: &str) -> String {
        let (time, text) = self.format.split(line);
        let mut lines = self.complete(now, time);
        if is_warning {
            if let Some(occurrence) = self.recent.get_mut(text) {
                occurrence.suppressed += 1;
                return lines;
            }
            if self.recent.len() < TRACKED_MAX {
                self.recent.insert(text.to_owned(), Occurrence { at: now, suppressed: 0 });
            }
        }
        lines += line;
        lines
    }

    /// Removes expired entries and returns lines with their repeat counts.
    fn complete(&mut self, now: Instant, time: &str) -> String {
        let mut lines = String::new();
        self.recent.retain(|text, occurrence| {
            let is_over = now.duration_since(occurrence.at) >= REPEAT_INTERVAL;
            if is_over && occurrence.suppressed > 0 {
                let minutes = now.duration_since(occurrence.at).as_secs() / 60;
                lines += &self.format.repeated(time, text, occurrence.suppressed, minutes);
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

    #[test]
    fn repeat_count_of_a_json_line_is_json() {
        let (mut repeats, began) = (Repeats::new(Format::Json), Instant::now());
        let line = |minute| format!(r#"{{"timestamp":"{minute}","fields":{{"a":"b, c"}}}}"#) + "\n";
        let mut log = |minute: u64| {
            repeats.filter(began + Duration::from_secs(minute * 60), true, &line(minute))
        };
        assert_eq!([log(0), log(1)], [line(0), String::new()]);
        let count = r#"{"timestamp":"10","repeated":1,"minutes":10,"fields":{"a":"b, c"}}"#;
        assert_eq!(log(10), format!("{count}\n{}", line(10)));
    }
}
