//! Asks a mount's daemon for its cache directory, through its control socket.

use crate::process::mountinfo;
use dfs_proto::mount::{REPLY_MAX, SOCKETS, Socket, from_bytes, listening, to_bytes};
use dfs_proto::v1::mount_rep::Answer;
use dfs_proto::v1::mount_req::Ask;
use dfs_proto::v1::{MountRep, MountReq, MountStatusReq};
use rustix::net::sockopt::socket_peercred;
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A healthy daemon replies within milliseconds.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The cache of the mount on `mountpoint`, if a daemon of this user serves it and replies.
pub(super) fn cache_of_mount(mountpoint: &Path) -> Option<PathBuf> {
    let device = mountinfo::find(mountpoint)?.device;
    let sockets = listening(&std::fs::read_to_string(SOCKETS).ok()?);
    let mut of_device = sockets.iter().filter(|socket| socket.device == device);
    of_device.find_map(|socket| ask(socket, mountpoint))
}

fn ask(socket: &Socket, mountpoint: &Path) -> Option<PathBuf> {
    let address = SocketAddr::from_abstract_name(socket.name()).ok()?;
    let mut stream = UnixStream::connect_addr(&address).ok()?;
    // Any user can bind an abstract socket name.
    if socket_peercred(&stream).ok()?.uid.as_raw() != nix::unistd::geteuid().as_raw() {
        return None;
    }
    stream.set_read_timeout(Some(REPLY_TIMEOUT)).ok()?;
    stream.write_all(&to_bytes(&MountReq { ask: Some(Ask::Status(MountStatusReq {})) })).ok()?;
    stream.shutdown(std::net::Shutdown::Write).ok()?;
    let mut reply = Vec::new();
    stream.take(REPLY_MAX).read_to_end(&mut reply).ok()?;
    match from_bytes::<MountRep>(&reply).ok()?.answer? {
        // The daemon of an earlier mount can have the same device number.
        Answer::Status(status) if status.mountpoint == mountpoint.as_os_str().as_bytes() => {
            Some(OsStr::from_bytes(&status.cache).into())
        }
        _ => None,
    }
}
