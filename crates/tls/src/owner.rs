//! How the owner of a data directory authenticates without an invitation.
//!
//! The server keeps an identity in its data directory and announces the path on an abstract Unix
//! socket that is named after its TCP address. Permission to read the files is the proof. The user
//! of a loopback connection would not be one: a proxy that runs as root forwards for anybody.

use crate::{Identities, Identity, IdentityDir};
use std::ffi::OsStr;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

/// Longest wait for an announcement.
const WAIT: Duration = Duration::from_secs(10);
/// Longest announcement in bytes: two paths.
const ANNOUNCEMENT_MAX: u64 = 2 * 4096;
/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// The abstract socket of the server that listens on `address`, with its leading NUL.
pub fn socket_name(address: SocketAddr) -> String {
    format!("\0dfs-server/{}/{}", address.ip().to_canonical(), address.port())
}

/// What the server writes to that socket: the absolute path of the identity, a NUL, and its own
/// `$DFS_IDENTITIES`.
pub fn announcement(identity: &Path) -> Vec<u8> {
    let selected = Identities::selected().unwrap_or_default();
    [identity.as_os_str().as_bytes(), selected.as_os_str().as_bytes()].join(&0)
}

/// The owner's identity for the server at the other end of `stream`, if that server runs on this
/// host and the caller can read it. Fails if the server does not finish its announcement.
pub async fn find(stream: &TcpStream) -> io::Result<Option<Identity>> {
    let (server, own) = (stream.peer_addr()?, stream.local_addr()?);
    if !server.ip().to_canonical().is_loopback() && server.ip() != own.ip() {
        return Ok(None);
    }
    for ip in [server.ip(), Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()] {
        let name = socket_name(SocketAddr::new(ip, server.port()));
        let Ok(socket) = UnixStream::connect(name).await else { continue };
        let uid = socket.peer_cred()?.uid();
        if is_trusted(uid, server.port()) {
            let (mut socket, mut announcement) = (socket.take(ANNOUNCEMENT_MAX), Vec::new());
            timeout(WAIT, socket.read_to_end(&mut announcement)).await??;
            return Ok(parse_announcement(&announcement, uid));
        }
    }
    Ok(None)
}

/// Whether to accept an announcement from a process of `uid`. Any user can bind an abstract name,
/// so root accepts one from another user only if that user also listens on the port.
fn is_trusted(uid: u32, port: u16) -> bool {
    let own = rustix::process::geteuid();
    if uid == own.as_raw() || !own.is_root() {
        return uid == own.as_raw();
    }
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(std::fs::read_to_string);
    let users: Vec<u32> =
        tables.iter().flatten().flat_map(|table| listeners(table, port)).collect();
    !users.is_empty() && users.iter().all(|user| *user == uid)
}

/// The users that listen on a port, according to a table of proc_net(5).
fn listeners(table: &str, port: u16) -> impl Iterator<Item = u32> {
    table.lines().filter_map(move |line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let local = u16::from_str_radix(fields.get(1)?.rsplit_once(':')?.1, 16).ok()?;
        (local == port && *fields.get(3)? == LISTENING).then(|| fields.get(7)?.parse().ok())?
    })
}

fn parse_announcement(announcement: &[u8], uid: u32) -> Option<Identity> {
    let mut paths = announcement.split(|byte| *byte == 0).map(OsStr::from_bytes).map(Path::new);
    let (identity, selected) = (paths.next()?, paths.next()?);
    // A caller that selects other identities than the server's environment is a separate client.
    let is_separate = Identities::selected().is_some_and(|own| own != selected);
    if is_separate || identity.metadata().ok()?.uid() != uid {
        return None;
    }
    IdentityDir::new(identity.into()).find().ok()?
}

#[test]
fn listeners_are_found_by_port_and_state() {
    let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid
   0: 0100007F:1D10 00000000:0000 0A 00000000:00000000 00:00000000 00000000   998        0 1
   1: 0100007F:1D10 0100007F:9000 01 00000000:00000000 00:00000000 00000000     7        0 2
   2: 00000000:0016 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 3";
    assert_eq!(listeners(table, 7440).collect::<Vec<_>>(), [998]);
    assert_eq!(listeners(table, 7441).count(), 0);
}
