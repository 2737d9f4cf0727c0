//! Parses option values. Each error text is meant to follow the option as the user wrote it.

use dfs_core::FsError;
use dfs_tls::Invitation;
use nix::unistd::{Group, User};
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

/// The number or name of a local user.
pub fn user(text: &str) -> Result<u32, String> {
    let named = || Some(User::from_name(text).ok()??.uid.as_raw());
    id(text).or_else(named).ok_or_else(|| "is not a user of this machine".to_owned())
}

/// The number or name of a local group.
pub fn group(text: &str) -> Result<u32, String> {
    let named = || Some(Group::from_name(text).ok()??.gid.as_raw());
    id(text).or_else(named).ok_or_else(|| "is not a group of this machine".to_owned())
}

fn id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id != u32::MAX)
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
