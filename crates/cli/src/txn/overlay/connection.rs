//! Mounts the overlay in the command's process, and passes the connection to the server. The kernel
//! requires `/dev/fuse` to be opened in the user namespace of the mount.

use dfs_paths::{local, mounts};
use nix::mount::{MsFlags, mount};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::path::Path;

/// Mounts the overlay on `at`, for the server that listens in `staging`. Returns false if the user
/// cannot mount FUSE.
pub fn connect(at: &Path, staging: &Path) -> io::Result<bool> {
    let socket = UnixDatagram::unbound()?;
    with_address(staging, |address| socket.connect(address))?;
    let Ok(device) = mount_device(at) else { return Ok(false) };
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (descriptors, mut control) = ([device.as_fd()], SendAncillaryBuffer::new(&mut space));
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(&socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(true)
}

/// Creates the server's socket.
pub fn listen(staging: &Path) -> io::Result<UnixDatagram> {
    with_address(staging, |address| UnixDatagram::bind(address))
}

/// Waits for the connection. It never arrives if the command's process does not mount FUSE.
pub fn accept(socket: UnixDatagram) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let device = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(mut descriptors)) => descriptors.next(),
        _ => None,
    };
    device.ok_or(io::ErrorKind::InvalidData.into())
}

fn mount_device(at: &Path) -> io::Result<File> {
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let (fd, user, group) = (device.as_raw_fd(), local::user(), local::group());
    let options =
        format!("fd={fd},rootmode=40000,user_id={user},group_id={group},default_permissions");
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some(mounts::TXN_VIEW), at, Some("fuse"), flags, Some(options.as_str()))?;
    Ok(device)
}

/// The address of a socket is limited to 107 bytes, so it names the directory by a descriptor.
fn with_address<T>(staging: &Path, call: impl FnOnce(&str) -> io::Result<T>) -> io::Result<T> {
    let dir = local::open_path(staging)?;
    call(&format!("/proc/self/fd/{}/socket", dir.as_raw_fd()))
}
