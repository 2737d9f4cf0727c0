//! Decides whether the user who listens at a local address may be the caller's server.
//!
//! Any user can listen at the server's address while it is down, or on its port at another address
//! of `localhost`. A client without a login therefore remembers whose server has a port.

use dfs_core::text::quote_path;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// Fails unless the listener at `address` may be the server. `announced` is the user of a server
/// with authentication that has announced itself there, and is remembered.
pub(crate) fn check(address: SocketAddr, announced: Option<u32>) -> io::Result<()> {
    let record = record_of(address.port());
    let recorded = record.as_ref().and_then(|it| fs::read_to_string(it).ok()?.trim().parse().ok());
    let others = if announced.is_some() { Vec::new() } else { listeners(address.port()) };
    let at = |ip| others.iter().find(|(own, _)| *own == ip).map(|(_, uid)| *uid);
    let owner = announced.or_else(|| bindings(address).find_map(at));
    let expected = others.iter().map(|(_, uid)| *uid).chain(recorded);
    if !may_serve(owner, expected) {
        let who = owner.map_or("an unknown user".into(), |uid| format!("user {uid}"));
        let mut text = format!("{who} listens at {address}, on the port of another user");
        if let Some(record) = record.filter(|_| recorded.is_some() && recorded != owner) {
            text += &format!("; if that is intended, remove {}", quote_path(&record));
        }
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, text));
    }
    if let (Some(record), Some(uid)) = (record, announced.filter(|_| announced != recorded)) {
        // A caller without a writable home has no memory, as at its first connection.
        let mut directory = fs::DirBuilder::new();
        let _ = record.parent().map(|dir| directory.recursive(true).mode(0o700).create(dir));
        let _ = fs::write(record, format!("{uid}\n"));
    }
    Ok(())
}

/// `owner` is `None` if the listener has gone, or if the kernel forwards the port. `expected` has
/// the users who have or had the port.
fn may_serve(owner: Option<u32>, mut expected: impl Iterator<Item = u32>) -> bool {
    owner.is_some_and(is_privileged) || expected.all(|uid| Some(uid) == owner)
}

/// Whether this user can read the caller's files anyway.
pub(crate) fn is_privileged(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}

/// The addresses whose listener would accept a connection to `address`, most specific first.
pub(crate) fn bindings(address: SocketAddr) -> impl Iterator<Item = IpAddr> {
    let ip = address.ip().to_canonical();
    // Only the IPv6 wildcard accepts connections of both families.
    let wildcard = ip.is_ipv4().then_some(Ipv4Addr::UNSPECIFIED.into());
    [Some(ip), wildcard, Some(Ipv6Addr::UNSPECIFIED.into())].into_iter().flatten()
}

/// The addresses and users of the listeners on a port.
pub(crate) fn listeners(port: u16) -> Vec<(IpAddr, u32)> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(File::open);
    tables.flat_map(|table| listeners_in(BufReader::new(table), port)).collect()
}

/// The same, from a table of proc_net(5). It has the listeners first, and the rest can be long.
fn listeners_in(table: impl BufRead, port: u16) -> Vec<(IpAddr, u32)> {
    let listener = |line: String| {
        let fields = Vec::from_iter(line.split_whitespace());
        let (ip, port) =
            fields.get(1)?.split_once(':').filter(|_| fields.get(3) == Some(&LISTENING))?;
        Some((u16::from_str_radix(port, 16).ok()?, (parse_ip(ip)?, fields.get(7)?.parse().ok()?)))
    };
    let all = table.lines().skip(1).map_while(|line| listener(line.ok()?));
    all.filter(|(own, _)| *own == port).map(|(_, listener)| listener).collect()
}

/// The kernel prints an address as 32-bit words in the machine's byte order.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let word = |at| Some(u32::from_str_radix(text.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..text.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ipv6 = || <[u8; 16]>::try_from(&bytes[..]).map(|it| IpAddr::from(it).to_canonical());
    <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from).or_else(|_| ipv6()).ok()
}

/// The file with the user of the last server on a port (`docs/internals/formats.md`). `None` in the
/// home of another user, as after `sudo -E`, who could forge it and needs its directories.
fn record_of(port: u16) -> Option<PathBuf> {
    let home = || std::env::home_dir().map(|home| home.join(".local/state"));
    let state = crate::identity::absolute("XDG_STATE_HOME").or_else(home)?;
    let nearest = state.ancestors().find_map(|dir| dir.metadata().ok())?;
    // The server's user has another ID in each user namespace.
    let ids = crate::digest(&fs::read("/proc/self/uid_map").unwrap_or_default());
    let name = format!("{port}-{:08x}", u32::from_be_bytes([ids[0], ids[1], ids[2], ids[3]]));
    (nearest.uid() == rustix::process::geteuid().as_raw())
        .then(|| state.join("dfs/servers").join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regression_other_user_serves_only_a_port_that_is_theirs_alone() {
        const USER: u32 = 54_321;
        for (owner, expected, may) in [
            (Some(USER), &[][..], true),
            (Some(USER), &[USER, USER], true),
            (Some(USER), &[USER, 0], false),
            (Some(0), &[USER], true),
            (None, &[], true),
            (None, &[0], false),
        ] {
            assert_eq!(may_serve(owner, expected.iter().copied()), may, "{owner:?} {expected:?}");
        }
    }

    #[test]
    fn listeners_are_found_by_port_and_state() {
        let table =
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt uid
   0: 0100007F:1D10 00000000:0000 0A 00000000:00000000 00:00000000 00000000   998        0 1
   1: 00000000:0016 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 3
   2: 00000000000000000000000001000000:1D10 0:0000 0A 0:0 00:0 0     5        0 4
   3: 0100007F:1D10 0100007F:9000 01 00000000:00000000 00:00000000 00000000     7        0 2";
        let expected = [(Ipv4Addr::LOCALHOST.into(), 998), (Ipv6Addr::LOCALHOST.into(), 5)];
        assert_eq!(listeners_in(table.as_bytes(), 7440), expected);
        assert_eq!(listeners_in(table.as_bytes(), 7441), []);
    }
}
