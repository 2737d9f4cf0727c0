//! Resumes the kernel's connection after its daemon has died. The messages are those of `fuse.h`.

use super::link::Link;
use crate::driver::Driver;
use crate::driver::mount_point::STATFS;
use dfs_client::handover::{Key, Kind, Table};
use dfs_core::{Code, errno};
use fuser::{Config, INodeNo, Session};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::geteuid;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::{DupFlags, dup3, read, write};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

const INIT: u32 = 26;
/// Says that INIT has the upper 32 flags.
const INIT_EXT: u64 = 1 << 30;
const NOTIFY_RESEND: i32 = 7;
/// FORGET, INTERRUPT and BATCH_FORGET, which have no reply.
const WITHOUT_REPLY: [u32; 3] = [2, 36, 42];
/// RELEASE and RELEASEDIR, for which no program waits.
const RELEASES: [u32; 2] = [18, 29];
/// The size of `fuse_in_header` and `fuse_init_in`.
const INIT_BYTES: usize = 40 + 64;
/// Room for the largest request.
const REQUEST_MAX: usize = 2 << 20;
/// Without resending, the IDs this far before and after the recent one may be unanswered.
const IDS_BEFORE: u64 = 1 << 16;
const IDS_AFTER: u64 = 1 << 14;

/// The descriptor of `/dev/fuse`, and the table of its mount.
#[derive(Clone, Copy)]
pub(super) struct Kernel<'a> {
    pub(super) device: BorrowedFd<'a>,
    pub(super) table: &'a Table,
}

impl Kernel<'_> {
    /// Writes a `fuse_out_header` and a body: a reply, or with ID 0 a notification.
    fn send(self, id: u64, code: i32, body: &[u8]) -> io::Result<()> {
        let len = (16 + body.len() as u32).to_ne_bytes();
        let message = [&len[..], &code.to_ne_bytes(), &id.to_ne_bytes(), body].concat();
        Ok(write(self.device, &message).map(drop)?)
    }

    /// Waits `ms` for a request, and returns its opcode, its ID, its inode and its user.
    fn receive(self, ms: u8) -> io::Result<Option<(u32, u64, u64, u32)>> {
        if poll(&mut [PollFd::new(self.device, PollFlags::POLLIN)], PollTimeout::from(ms))? == 0 {
            return Ok(None);
        }
        let mut request = vec![0; REQUEST_MAX];
        // The request is gone if its caller was killed since the poll.
        let flags = fcntl_getfl(self.device)?;
        fcntl_setfl(self.device, flags | OFlags::NONBLOCK)?;
        let received = read(self.device, &mut request);
        fcntl_setfl(self.device, flags - OFlags::NONBLOCK)?;
        received?;
        let [opcode, uid] =
            [4, 24].map(|at| u32::from_ne_bytes(std::array::from_fn(|n| request[at + n])));
        let [id, ino] =
            [8, 16].map(|at| u64::from_ne_bytes(std::array::from_fn(|n| request[at + n])));
        Ok(Some((opcode, id, ino, uid)))
    }

    /// The kernel ignores this for an ID that it is not waiting for.
    fn fail(self, id: u64) {
        let _ = self.send(id, -errno::of(Code::Io), &[]);
    }

    fn recent_request(self) -> Option<u64> {
        self.table.get(Kind::RecentRequest.only())
    }

    /// Makes the kernel send all unanswered requests again. If it cannot, they fail with `EIO`.
    pub(super) fn resend(self) -> io::Result<()> {
        let Some(recent) = self.recent_request() else { return self.send(0, NOTIFY_RESEND, &[]) };
        let near = recent.saturating_sub(IDS_BEFORE).max(2)..recent + IDS_AFTER;
        // Odd numbers belong to interrupts.
        near.step_by(2).for_each(|id| self.fail(id));
        for (key, ()) in self.table.all(Kind::Waiting) {
            self.fail(key.1);
            self.table.remove(key);
        }
        Ok(())
    }

    /// Waits briefly for a request and fails it, unless it is a release or `is_over` holds by then.
    /// Those are left to [`resend`](Self::resend).
    pub(super) fn fail_next(self, is_over: impl FnOnce() -> bool) -> io::Result<()> {
        let Some((opcode, id, ..)) = self.receive(100)? else { return Ok(()) };
        let is_left = self.recent_request().is_none() && (RELEASES.contains(&opcode) || is_over());
        if !is_left && !WITHOUT_REPLY.contains(&opcode) {
            self.fail(id);
        }
        Ok(())
    }

    /// Answers the requests about the mount point with the last replies, and puts the others back.
    pub(super) fn answer_for_mount_point(self) -> io::Result<()> {
        if self.recent_request().is_some() {
            return Ok(());
        }
        while let Ok(Some((opcode, id, ino, uid))) = self.receive(0) {
            match self.table.get::<Vec<u8>>(Kind::MountPoint.of(opcode.into())) {
                _ if ino != INodeNo::ROOT.0 => {}
                // The kernel would grant access by attributes that may be outdated.
                _ if u64::from(opcode) != STATFS && ![0, geteuid().as_raw()].contains(&uid) => {}
                Some(body) => drop(self.send(id, 0, &body)),
                None if u64::from(opcode) == STATFS => self.fail(id),
                None => {}
            }
        }
        self.resend()
    }

    /// A session on the connection. fuser insists on INIT, which the kernel sends only once, so it
    /// reads a copy from a socket. The device then takes the place of that socket.
    #[allow(unsafe_code)]
    pub(super) fn session(self, driver: Driver, config: Config) -> io::Result<Session<Driver>> {
        let offer = self.table.all::<u64>(Kind::Connection).pop();
        let (Key(_, major, minor), flags) = offer.ok_or(io::ErrorKind::InvalidData)?;
        let mut init = [0; INIT_BYTES];
        // An earlier daemon may have died in `receive`.
        fcntl_setfl(self.device, fcntl_getfl(self.device)? - OFlags::NONBLOCK)?;
        let header = [INIT_BYTES as u32, INIT, 2];
        let body = [major, minor, 1 << 20, flags | INIT_EXT, flags >> 32].map(|field| field as u32);
        for (at, fields) in [(0, &header[..]), (40, &body)] {
            let bytes = Vec::from_iter(fields.iter().flat_map(|field| field.to_ne_bytes()));
            init[at..at + bytes.len()].copy_from_slice(&bytes);
        }
        let (ours, theirs) = Link::pair()?;
        write(&ours.0, &init)?;
        let session = Session::from_fd(driver, theirs.0, config.acl, config)?;
        // SAFETY: the session owns this descriptor and is alive; it is replaced here, not closed.
        let mut socket =
            ManuallyDrop::new(unsafe { OwnedFd::from_raw_fd(session.as_fd().as_raw_fd()) });
        dup3(self.device, &mut socket, DupFlags::CLOEXEC)?;
        Ok(session)
    }
}
