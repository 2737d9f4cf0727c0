//! Parsers for the values of options. Each error names its option.

use super::{DEFAULT_LISTEN, Listen};
use crate::api::http::PublicUrl;
use crate::auth::{Authentication, machine};
use crate::storage::datadir;
use crate::storage::metadata::Durability;
use nix::unistd::Group;
use std::ffi::OsStr;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;

/// The variable that stands for `--no-authentication`.
pub const NO_AUTHENTICATION: &str = "DFS_NO_AUTHENTICATION";

/// The choice that `--secure`, `--no-authentication` and the value of its variable make.
pub fn authentication(
    secure: bool,
    disable: bool,
    variable: Option<&OsStr>,
) -> Result<Authentication, String> {
    let value = variable.unwrap_or_default().to_string_lossy();
    match value.trim() {
        _ if secure => Ok(Authentication::Enabled),
        "" | "0" if !disable => Ok(Authentication::Default),
        "" | "0" | "1" => Ok(Authentication::Disabled),
        other => Err(format!("{NO_AUTHENTICATION} is 1 or 0, not '{}'", other.escape_debug())),
    }
}

pub fn number(flag: &str, max: usize, value: &str) -> Result<usize, String> {
    let found = value.parse().ok().filter(|number| (1..=max).contains(number));
    found.ok_or_else(|| format!("{flag} is a number from 1 to {max}, not '{value}'"))
}

pub fn durability(value: &str) -> Result<Durability, String> {
    match value {
        "strict" => Ok(Durability::Strict),
        "relaxed" => Ok(Durability::Relaxed),
        _ => Err(format!("--durability is strict or relaxed, not '{value}'")),
    }
}

pub fn public_url(value: &str) -> Result<PublicUrl, String> {
    value.parse().map_err(|why| format!("--http-public-url {value}: {why}"))
}

/// User and group of `USER[:GROUP]`. Numeric IDs need not exist on this host.
pub fn owner(flag: &str, value: &str) -> Result<(u32, u32), String> {
    let (name, group) = value.split_once(':').map_or((value, None), |(u, g)| (u, Some(g)));
    let user = machine::find(name);
    let uid = name.parse().ok().or_else(|| user.as_ref().map(|user| user.uid.as_raw()));
    let gid = match group {
        None => user.as_ref().map(|user| user.gid.as_raw()),
        Some(group) => group
            .parse()
            .ok()
            .or_else(|| Group::from_name(group).ok().flatten().map(|group| group.gid.as_raw())),
    };
    let uid = uid.ok_or_else(|| format!("{flag} {value}: no user '{name}' on this host"))?;
    let gid = gid.ok_or_else(|| format!("{flag} {value}: unknown group; write USER:GROUP"))?;
    Ok((uid, gid))
}

/// Permissions as chmod(1) takes them.
pub fn mode(value: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
    mode.ok_or_else(|| format!("--root-mode is octal as in 775, not '{value}'"))
}

pub fn listen(value: &str) -> Result<Listen, String> {
    match value.strip_prefix("unix:") {
        Some(path) if path.starts_with('/') => Ok(Listen::Unix(path.into())),
        Some(path) => Err(format!("--listen unix:{path}: the path must begin with '/'")),
        None => address("--listen", value).map(Listen::Tcp),
    }
}

pub fn address(flag: &str, value: &str) -> Result<SocketAddr, String> {
    let found = value.to_socket_addrs().map_err(|e| {
        format!("{flag} {value}: {e} (expected HOST:PORT, such as {DEFAULT_LISTEN})")
    })?;
    found.into_iter().next().ok_or_else(|| format!("{flag} {value}: no address found"))
}

/// Refuses to serve HTTP to other hosts without authentication.
pub fn check_http(http: SocketAddr, data: &Path) -> Result<(), String> {
    if http.ip().is_loopback() || datadir::is_secured(data).unwrap_or(false) {
        return Ok(());
    }
    Err(format!(
        "--http-listen {http}: with --no-authentication it must be a loopback address, such as \
         127.0.0.1:{}",
        http.port()
    ))
}

#[test]
fn authentication_is_disabled_only_on_a_clear_request() {
    let choice = |secure, disable, value| authentication(secure, disable, Some(OsStr::new(value)));
    for unset in ["", "0"] {
        assert_eq!(choice(false, false, unset), Ok(Authentication::Default));
        assert_eq!(choice(false, true, unset), Ok(Authentication::Disabled));
    }
    assert_eq!(choice(false, false, "1\r"), Ok(Authentication::Disabled));
    assert_eq!(choice(true, true, "1"), Ok(Authentication::Enabled));
    assert!(choice(false, false, "false").unwrap_err().contains("1 or 0, not 'false'"));
}
