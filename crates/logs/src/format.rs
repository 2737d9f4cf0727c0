//! The format of log lines.

use dfs_core::text;
use std::str::FromStr;

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for Format {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Format, Self::Err> {
        match text {
            "text" => Ok(Format::Text),
            "json" => Ok(Format::Json),
            _ => Err("expected text or json"),
        }
    }
}

impl Format {
    /// Renders one event as exactly one line, which cannot control a terminal. Any field may hold a
    /// name from a client.
    pub(crate) fn escape(self, event: &[u8]) -> String {
        let event = event.strip_suffix(b"\n").unwrap_or(event);
        match self {
            Format::Text => format!("{}\n", text::escape(event)),
            Format::Json => text::escape_json(&String::from_utf8_lossy(event)) + "\n",
        }
    }

    /// Splits a line after its timestamp, which comes first in both formats.
    pub(crate) fn split(self, line: &str) -> (&str, &str) {
        let separator = if self == Format::Json { ',' } else { ' ' };
        line.split_once(separator).unwrap_or(("", line))
    }

    /// Joins the parts from [`split`](Format::split) into a line with a repeat count.
    pub(crate) fn repeated(self, time: &str, rest: &str, count: u32, minutes: u64) -> String {
        let rest = rest.trim_end();
        match self {
            Format::Text => format!("{time} {rest} (repeated {count} times in {minutes} min)\n"),
            Format::Json => format!("{time},\"repeated\":{count},\"minutes\":{minutes},{rest}\n"),
        }
    }
}

#[test]
fn json_line_has_no_control_character() {
    let line = Format::Json.escape("{\"a\":\"ä\\n\u{9b}\u{7f}\u{2028}\"}\n".as_bytes());
    assert_eq!(line, "{\"a\":\"ä\\n\\u009b\\u007f\\u2028\"}\n");
}
