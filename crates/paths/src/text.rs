//! Formats and parses names, sizes and times for users.

use dfs_core::time::Timestamp;
use std::borrow::Cow;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

/// The quoted options that select the server and the cache of this process, each after a space.
static SCOPE_OPTIONS: OnceLock<String> = OnceLock::new();

/// Sets the options that [`command`] repeats. Only the first call has an effect.
pub fn set_scope_options(options: String) {
    SCOPE_OPTIONS.get_or_init(|| options);
}

/// A `dfs` command for the user to paste. It acts on the same server as this process. Each name in
/// `arguments` must be [quoted](dfs_core::text::quote).
pub fn command(arguments: &str) -> String {
    format!("dfs {arguments}{}", SCOPE_OPTIONS.get().map_or("", String::as_str))
}

/// Escapes a name so that it cannot control the terminal. Control characters, bidirectional marks
/// and invalid UTF-8 become C escapes (`\n`, `\033`).
pub fn safe(name: &[u8]) -> Cow<'_, str> {
    dfs_core::text::escape(name)
}

/// Escapes a local path, as [`safe`] does.
pub fn shown(path: &Path) -> Cow<'_, str> {
    safe(path.as_os_str().as_bytes())
}

pub use dfs_core::size::format as size;

/// Parses a size: `500`, `64M`, `1.5G`.
pub fn bytes(typed: &str) -> Result<u64, String> {
    let wrong = || "expected a number of bytes, such as 500K, 64M or 1.5G".into();
    dfs_core::size::parse_limit(typed).ok_or_else(wrong)
}

/// Milliseconds as [`duration`] shows them.
pub fn millis(ms: u64) -> String {
    duration(Duration::from_millis(ms))
}

/// Formats a duration in its two largest units: `3 d 4 h`.
pub fn duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let two = |large: u64, small: u64, names: [&str; 2]| match small {
        0 => format!("{large} {}", names[0]),
        _ => format!("{large} {} {small} {}", names[0], names[1]),
    };
    match seconds {
        0 => format!("{} ms", time.as_millis()),
        1..60 => format!("{seconds} s"),
        60..3600 => two(seconds / 60, seconds % 60, ["min", "s"]),
        3600..86_400 => two(seconds / 3600, seconds % 3600 / 60, ["h", "min"]),
        _ => two(seconds / 86_400, seconds % 86_400 / 3600, ["d", "h"]),
    }
}

/// Date and time to the second, UTC: `2026-05-01 09:30:15Z`.
pub fn second(t: Timestamp) -> String {
    let (date, second) = t.date();
    format!("{date} {:02}:{:02}:{:02}Z", second / 3600, second / 60 % 60, second % 60)
}

/// Date and time to the minute, UTC: `2026-05-01 09:30Z`.
pub fn minute(t: Timestamp) -> String {
    let (date, second) = t.date();
    format!("{date} {:02}:{:02}Z", second / 3600, second / 60 % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_parses_with_or_without_a_unit() {
        for (typed, wanted) in [("0", 0), ("500", 500), ("64M", 64 << 20), ("1.5g", 3 << 29)] {
            assert_eq!(bytes(typed), Ok(wanted), "{typed}");
        }
        for wrong in ["", "M", "-1", "5X", "nan", "inf", "5\u{e9}"] {
            assert!(bytes(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn safe_name_has_no_terminal_control_characters() {
        assert_eq!(safe("Straße 1".as_bytes()), "Straße 1");
        assert_eq!(safe(b"a\x1b[2Jb\n\xff"), "a\\033[2Jb\\n\\377");
        assert_eq!(safe("x\u{202E}y\u{9b}".as_bytes()), "x\\342\\200\\256y\\302\\233");
    }

    #[test]
    fn size_is_rounded_down() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (1_048_575, "1023.9 KiB"),
            (5 << 30, "5.0 GiB"),
            (u64::MAX, "15.9 EiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn duration_has_two_units_at_most() {
        for (ms, text) in [
            (7, "7 ms"),
            (59_999, "59 s"),
            (61_000, "1 min 1 s"),
            (7_200_000, "2 h"),
            (90_000_000, "1 d 1 h"),
        ] {
            assert_eq!(duration(Duration::from_millis(ms)), text);
        }
    }

    #[test]
    fn minute_is_truncated_not_rounded() {
        let t = Timestamp { seconds: 1_777_627_859, nanos: 999_999_999 };
        assert_eq!(minute(t), "2026-05-01 09:30Z");
    }
}
