//! Warnings that say the same again: counted, not repeated.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Time in which a warning is said once.
const ONCE_IN: Duration = Duration::from_secs(600);
/// Warnings that are remembered; further ones are said each time.
const KNOWN_MAX: usize = 256;

/// What was said lately: a line without its time.
#[derive(Debug, Default)]
pub struct Repeats(BTreeMap<String, Said>);

#[derive(Debug)]
struct Said {
    at: Instant,
    /// How often again since.
    again: u32,
}

impl Repeats {
    /// The lines to write for one that begins with a time: itself, unless it is a warning that was said
    /// lately, behind the counts that are complete.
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

    /// Forgets what was said long ago; lines about how often.
    fn complete(&mut self, now: Instant, time: &str) -> String {
        let mut lines = String::new();
        self.0.retain(|text, said| {
            let is_over = now.duration_since(said.at) >= ONCE_IN;
            if is_over && said.again > 0 {
                let minutes = now.duration_since(said.at).as_secs() / 60;
                let text = text.trim_end();
                lines += &format!("{time} {text} ({} times more in {minutes} min)\n", said.again);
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
    fn warnings_are_said_once_and_counted() {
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
        let counted = "10  WARN full (2 times more in 10 min)\n10  INFO same\n";
        assert_eq!(say(10, false, " INFO same"), counted);
        assert_eq!(say(11, true, " WARN full"), "11  WARN full\n");
    }
}
