//! Parses option values. Each error text is meant to follow the option as the user wrote it.

use dfs_core::FsError;
use dfs_tls::Invitation;
use std::path::PathBuf;
use std::time::Duration;

/// Longest time an option may state: a day.
const SECONDS_MAX: u64 = 24 * 3600;

/// A size in bytes, or in powers of 1024 with k, m, g or t (also as GB or GiB), at least `least`.
pub fn size(text: &str, least: u64) -> Result<u64, String> {
    match dfs_core::size::parse(text) {
        None => Err("is not a size: write a number with k, m, g or t, as in 10g".to_owned()),
        Some(bytes) if bytes < least => Err(format!("is less than {}m", least >> 20)),
        Some(bytes) => Ok(bytes),
    }
}

/// A time in seconds, or with the unit s, m or h, from 1 second to a day.
pub fn time(text: &str) -> Result<Duration, String> {
    match dfs_core::time::parse_duration(text, &["", "s", "sec", "m", "min", "h"]) {
        Some(time) if (1..=SECONDS_MAX).contains(&time.as_secs()) => Ok(time),
        _ => Err("is not a time from 1 s to 24 h: write seconds, or as in 5m".to_owned()),
    }
}

/// An invitation as `dfs invite` prints it.
pub fn invitation(text: &str) -> Result<Invitation, String> {
    text.parse().map_err(|e: FsError| format!("is {}", e.message))
}

/// The path of `zookeeper[/PATH]`.
pub fn zookeeper_path(text: &str) -> Result<String, String> {
    match text.split_once('/').unwrap_or((text, "")) {
        ("zookeeper", path) => Ok(path.to_owned()),
        _ => Err(format!("must be zookeeper[/PATH], not '{text}'")),
    }
}

/// A log level or filter.
pub fn log_filter(text: &str) -> Result<String, String> {
    crate::logs::filter(text).map(|_| text.to_owned())
}

/// `HOST:PORT`. The host is resolved when the address is used.
pub fn address(text: &str) -> Result<String, String> {
    match text.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>())) {
        Some((host, Ok(1..))) if !host.is_empty() => Ok(text.to_owned()),
        _ => Err("is not an address: write HOST:PORT, as in 127.0.0.1:9441".to_owned()),
    }
}

/// An absolute path: the daemon works in `/`.
pub fn path(text: &str) -> Result<PathBuf, String> {
    if text.starts_with('/') {
        return Ok(PathBuf::from(text));
    }
    Err("is not an absolute path".to_owned())
}
