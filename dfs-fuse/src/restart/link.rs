//! The messages between a keeper and its daemon: a tag, a payload and at most one descriptor. The
//! socket is the daemon's standard input, and its end tells the keeper that the daemon is dead.

use crate::cache::location::CacheLocation;
use crate::command::cli::{self, Invocation};
use crate::exit::{Failure, Result};
use crate::lifecycle::plan::Plan;
use prost::Message as _;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use std::ffi::OsString;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

/// The format of these messages, of the handover table and of the cache. A daemon can succeed only
/// one with the same number.
pub(super) const FORMAT: &str = "dfs handover 2";
/// The argument with which a program prints that.
pub(super) const PRINT_FORMAT: &str = "--handover-format";
/// The argument with which a keeper starts a daemon.
pub(super) const SERVE: &str = "--serve-for-keeper";

const MESSAGE_MAX: usize = 64 << 10;

/// The tags of messages.
pub(super) mod tag {
    /// To a daemon, last: the plan.
    pub const START: u8 = 1;
    /// To a daemon: the file of the handover table.
    pub const TABLE: u8 = 2;
    /// To a daemon: the lock file of the cache.
    pub const LOCK: u8 = 3;
    /// To the first daemon: the pipe to the process that waits for the mount.
    pub const CALLER: u8 = 4;
    /// From the first daemon and to the others: `/dev/fuse`, and the mount's device number.
    pub const DEVICE: u8 = 5;
    /// Likewise: the pipe whose end makes the watchdog abort the connection.
    pub const WATCHDOG: u8 = 6;
    /// From the first daemon: the socket for upgrade requests.
    pub const LISTENER: u8 = 7;
    /// From a daemon: it serves requests.
    pub const READY: u8 = 8;
    /// From a daemon: it closes the session, so it can have no successor.
    pub const STOPPING: u8 = 9;
}

/// One end of the socket.
pub(super) struct Link(pub(super) OwnedFd);

pub(super) struct Message {
    pub(super) tag: u8,
    pub(super) payload: Vec<u8>,
    pub(super) descriptor: Option<OwnedFd>,
}

impl Link {
    pub(super) fn pair() -> io::Result<(Link, Link)> {
        let (one, other) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        Ok((Link(one), Link(other)))
    }

    pub(super) fn send(
        &self,
        tag: u8,
        payload: &[u8],
        fd: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if fd.is_some() {
            control.push(SendAncillaryMessage::ScmRights(fd.as_slice()));
        }
        let tag = [tag];
        let parts = [IoSlice::new(&tag), IoSlice::new(payload)];
        Ok(sendmsg(&self.0, &parts, &mut control, SendFlags::NOSIGNAL).map(drop)?)
    }

    /// The next message; `None` after the other end was closed.
    pub(super) fn receive(&self) -> Option<Message> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (mut control, mut bytes) = (RecvAncillaryBuffer::new(&mut space), vec![0; MESSAGE_MAX]);
        let received = rustix::io::retry_on_intr(|| {
            recvmsg(
                &self.0,
                &mut [IoSliceMut::new(&mut bytes)],
                &mut control,
                RecvFlags::CMSG_CLOEXEC,
            )
        });
        let (&tag, payload) = bytes[..received.ok()?.bytes].split_first()?;
        let descriptor = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut all) => all.next(),
            _ => None,
        });
        Some(Message { tag, payload: payload.to_vec(), descriptor })
    }
}

/// The payload of [`tag::START`]. The cache is chosen once, because its default size varies.
#[derive(Clone, PartialEq, prost::Message)]
struct Start {
    #[prost(string, tag = "1")]
    source: String,
    #[prost(bytes = "vec", tag = "2")]
    mountpoint: Vec<u8>,
    #[prost(string, tag = "3")]
    options: String,
    #[prost(bool, tag = "4")]
    foreground: bool,
    #[prost(bytes = "vec", tag = "5")]
    cache: Vec<u8>,
    #[prost(uint64, tag = "6")]
    cache_bytes: u64,
    #[prost(bytes = "vec", tag = "7")]
    log_file: Vec<u8>,
}

pub(super) fn encode_plan(Plan { args, mountpoint, location }: &Plan) -> Vec<u8> {
    let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec();
    let start = Start {
        source: args.source_text.clone(),
        mountpoint: bytes(mountpoint),
        options: args.option_text.clone(),
        foreground: args.foreground,
        cache: bytes(&location.cache),
        cache_bytes: location.cache_bytes,
        log_file: bytes(&location.log_file),
    };
    start.encode_to_vec()
}

pub(super) fn decode_plan(payload: &[u8]) -> Result<Plan> {
    let malformed = || Failure::system("the keeper's message is malformed");
    let start = Start::decode(payload).map_err(|_| malformed())?;
    let mountpoint = OsString::from_vec(start.mountpoint);
    // The keeper has checked the options, perhaps with `-s`.
    let words = ["mount.dfs", "-s", "-o", &start.options, "--", &start.source].map(OsString::from);
    let Invocation::Mount(mut args) = cli::parse(words.into_iter().chain([mountpoint.clone()]))?
    else {
        return Err(malformed());
    };
    args.foreground = start.foreground;
    let [cache, log_file] = [start.cache, start.log_file].map(|it| OsString::from_vec(it).into());
    let location = CacheLocation { cache, cache_bytes: start.cache_bytes, log_file };
    Ok(Plan { args: *args, mountpoint: mountpoint.into(), location })
}
