//! Resumes the kernel's connection after its daemon has died. The messages are those of `fuse.h`.

use super::link::Link;
use crate::driver::Driver;
use dfs_client::handover::{Key, Kind, Table};
use dfs_core::{Code, errno};
use fuser::{Config, Session};
use rustix::io::{DupFlags, dup3, write};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

const INIT: u32 = 26;
/// Says that INIT has the upper 32 flags.
const INIT_EXT: u64 = 1 << 30;
const NOTIFY_RESEND: i32 = 7;
/// The size of `fuse_in_header` and `fuse_init_in`.
const INIT_BYTES: usize = 40 + 64;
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
    /// Writes a `fuse_out_header` without a body: a reply, or with ID 0 a notification.
    fn send(self, id: u64, code: i32) -> io::Result<()> {
        let message = [&16_u32.to_ne_bytes()[..], &code.to_ne_bytes(), &id.to_ne_bytes()].concat();
        Ok(write(self.device, &message).map(drop)?)
    }

    /// The kernel ignores this for an ID that it is not waiting for.
    fn fail(self, id: u64) {
        let _ = self.send(id, -errno::of(Code::Io));
    }

    /// Makes the kernel send all unanswered requests again. If it cannot, they fail with `EIO`.
    pub(super) fn resend(self) -> io::Result<()> {
        let Some(recent) = self.table.get::<u64>(Kind::RecentRequest.only()) else {
            return self.send(0, NOTIFY_RESEND);
        };
        let near = recent.saturating_sub(IDS_BEFORE).max(2)..recent + IDS_AFTER;
        // Odd numbers belong to interrupts.
        near.step_by(2).for_each(|id| self.fail(id));
        for (key, ()) in self.table.all(Kind::Waiting) {
            self.fail(key.1);
            self.table.remove(key);
        }
        Ok(())
    }

    /// A session on the connection. fuser insists on INIT, which the kernel sends only once, so it
    /// reads a copy from a socket. The device then takes the place of that socket.
    #[allow(unsafe_code)]
    pub(super) fn session(self, driver: Driver, config: Config) -> io::Result<Session<Driver>> {
        let offer = self.table.all::<u64>(Kind::Connection).pop();
        let (Key(_, major, minor), flags) = offer.ok_or(io::ErrorKind::InvalidData)?;
        let mut init = [0; INIT_BYTES];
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
