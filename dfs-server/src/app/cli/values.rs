//! Parsers for the values of options. Each error names its option.

use super::{DEFAULT_LISTEN, Listen};
use crate::api::http::PublicUrl;
use crate::auth::machine;
use crate::storage::datadir;
use crate::storage::metadata::Durability;
use nix::unistd::Group;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;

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
    let data = data.display();
    Err(format!(
        "--http-listen {http}: without authentication it must be a loopback address, such as \
         127.0.0.1:{}; `dfs-server secure --data {data}` enables authentication",
        http.port()
    ))
}
