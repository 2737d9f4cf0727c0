//! How a client reaches a server of its own machine without a login.
//!
//! The server announces a Unix socket, on which the kernel names the client's user. The
//! announcement is on an abstract socket that is named after the server's TCP address. The user of
//! a loopback connection would prove nothing: a proxy that runs as root forwards for anybody.

use crate::port_owner::{self, is_privileged};
use crate::{Identities, Identity, IdentityDir};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

/// Longest wait for an announcement.
const WAIT: Duration = Duration::from_secs(10);
/// Longest announcement in bytes: three paths.
const ANNOUNCEMENT_MAX: u64 = 3 * 4096;

/// The users of the local servers that this process has reached, by their addresses.
static SERVER_USERS: Mutex<BTreeMap<SocketAddr, u32>> = Mutex::new(BTreeMap::new());

/// A server with authentication on the caller's machine.
#[derive(Debug, PartialEq)]
pub struct LocalServer {
    /// The user that it runs as.
    uid: u32,
    /// The directory of the identity of the data directory's owner.
    identity: PathBuf,
    /// The abstract name of its socket for calls, with the leading NUL, if it has one.
    socket: Option<String>,
}

impl LocalServer {
    /// The server at the other end of `stream`, if it runs on this host and has authentication.
    /// Fails if the server does not finish its announcement, or if it has taken the address of one
    /// that this user has used. Any user can listen there while that server is down.
    pub async fn behind(stream: &TcpStream) -> io::Result<Option<LocalServer>> {
        let address = stream.peer_addr()?;
        if !address.ip().to_canonical().is_loopback() && address.ip() != stream.local_addr()?.ip() {
            return Ok(None);
        }
        let found = LocalServer::announced(address).await?;
        let mut users = SERVER_USERS.lock().unwrap_or_else(PoisonError::into_inner);
        let uid = found.as_ref().map(|server| server.uid);
        if let Some(&earlier) = users.get(&address)
            && uid.is_none_or(|uid| uid != earlier && !is_privileged(uid))
        {
            let text = format!("the server of user {earlier} no longer listens at {address}");
            return Err(io::Error::new(io::ErrorKind::ConnectionRefused, text));
        }
        if uid.is_none() || users.get(&address) != uid.as_ref() {
            port_owner::check(address, uid)?;
        }
        users.extend(uid.map(|uid| (address, uid)));
        Ok(found)
    }

    async fn announced(server: SocketAddr) -> io::Result<Option<LocalServer>> {
        for ip in port_owner::bindings(server) {
            let name = socket_name(SocketAddr::new(ip, server.port()));
            let Ok(socket) = UnixStream::connect(name).await else { continue };
            let uid = socket.peer_cred()?.uid();
            if is_trusted(uid, server.port()) {
                let (mut socket, mut announcement) = (socket.take(ANNOUNCEMENT_MAX), Vec::new());
                timeout(WAIT, socket.read_to_end(&mut announcement)).await??;
                return Ok(LocalServer::parse(&announcement, uid, Identities::selected()));
            }
        }
        Ok(None)
    }

    fn parse(announcement: &[u8], uid: u32, selected: Option<PathBuf>) -> Option<LocalServer> {
        let mut fields = announcement.split(|byte| *byte == 0).map(OsStr::from_bytes);
        let (identity, of_server) = (fields.next()?.into(), fields.next()?);
        let socket = fields.next().map(|name| format!("\0{}", name.display()));
        // A caller that selects other identities than the server's environment is a separate client.
        let is_separate = selected.is_some_and(|own| own != Path::new(of_server));
        (!is_separate).then_some(LocalServer { uid, identity, socket })
    }

    /// Whether the caller is root or the server's user.
    pub fn is_owned(&self) -> bool {
        [0, self.uid].contains(&rustix::process::geteuid().as_raw())
    }

    /// Connects to the server's socket for calls; `None` if it has none.
    pub async fn connect(&self) -> io::Result<Option<UnixStream>> {
        let Some(name) = &self.socket else { return Ok(None) };
        let stream = UnixStream::connect(name).await?;
        // Any user can take the name once the server has ended.
        match stream.peer_cred()?.uid() == self.uid {
            true => Ok(Some(stream)),
            false => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }

    /// The identity of the data directory's owner, if the caller can read it.
    pub fn owner_identity(self) -> Option<Identity> {
        self.identity.metadata().ok().filter(|found| found.uid() == self.uid)?;
        IdentityDir::new(self.identity).find().ok()?
    }
}

/// The abstract socket with the announcement of the server that listens on `address`, with its
/// leading NUL.
pub fn socket_name(address: SocketAddr) -> String {
    format!("\0dfs-server/{}/{}", address.ip().to_canonical(), address.port())
}

/// What the server writes to that socket, separated by NULs: the absolute path of the owner's
/// identity, its own `$DFS_IDENTITIES`, and the abstract name of its socket for calls.
pub fn announcement(identity: &Path, socket: &str) -> Vec<u8> {
    let selected = Identities::selected().unwrap_or_default();
    [identity.as_os_str().as_bytes(), selected.as_os_str().as_bytes(), socket.as_bytes()].join(&0)
}

/// Whether to accept an announcement from a process of `uid`. Any user can bind an abstract name,
/// so one of another ordinary user counts only if that user also listens on the port.
fn is_trusted(uid: u32, port: u16) -> bool {
    if is_privileged(uid) {
        return true;
    }
    let listeners = port_owner::listeners(port);
    !listeners.is_empty() && listeners.iter().all(|(_, user)| *user == uid)
}

#[test]
fn announcement_applies_unless_the_caller_selects_other_identities() {
    let parse = |text: &[u8], own: Option<&str>| LocalServer::parse(text, 7, own.map(Into::into));
    let server = |socket: Option<&str>| {
        Some(LocalServer { uid: 7, identity: "/d".into(), socket: socket.map(Into::into) })
    };
    assert_eq!(parse(b"/d\0/ids\0calls", None), server(Some("\0calls")));
    assert_eq!(parse(b"/d\0/ids\0calls", Some("/ids")), server(Some("\0calls")));
    assert_eq!(parse(b"/d\0", None), server(None));
    assert_eq!(parse(b"/d\0\0calls", Some("/ids")), None);
    assert_eq!(parse(b"", None), None);
}
