//! Sending one notification to the kernel.

use super::Arriving;
use crate::attr::Numbers;
use crate::isolated;
use dfs_client::client::Later;
use dfs_client::kernel::StaleEntry;
use dfs_core::Ino;
use dfs_core::range::Range;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Number of the notification about an inode (`FUSE_NOTIFY_INVAL_INODE`).
const INVAL_INODE: i32 = 2;
/// Errors of a device whose mount is gone.
const GONE: [i32; 2] = [nix::libc::ENODEV, nix::libc::ENOTCONN];
/// Pause before the kernel is told again of an inode that it does not have yet.
const AGAIN: Duration = Duration::from_micros(50);
/// Longest time in which a moved directory is looked up again and again.
const LOOK_UP: Duration = Duration::from_secs(5);
/// From one try to the next.
const TRY_AGAIN: Duration = Duration::from_millis(1);

/// What the kernel made of an epoch notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Epoch {
    /// Every entry will be revalidated.
    Raised,
    /// This kernel does not know it.
    Unknown,
}

/// Where notifications go. Failures are logged here: nobody could do anything about them. Who polls a
/// [`Later`] may be blocked by it.
pub trait Sink: Send + Sync {
    /// Forgets attributes. Never blocks. False: the kernel does not have the inode yet, but will; it is to
    /// be told again.
    fn attr(&self, ino: Ino) -> bool;
    /// Raises the epoch. Never blocks.
    fn epoch(&self) -> Epoch;
    /// Lets time pass in which the kernel may get an inode: it says nothing when it has made one.
    fn moment(&self) -> Later<'_, ()>;
    /// Forgets a name. Takes as long as the directory is in use.
    fn entry<'a>(&'a self, entry: &'a StaleEntry) -> Later<'a, ()>;
    /// Forgets the pages of a range, or the listing of a directory. Takes as long as they are read.
    fn pages(&self, ino: Ino, range: Range) -> Later<'_, ()>;
    /// Fills the pages of an inode from its beginning; false: the kernel did not take them. Blocks while
    /// they are read.
    fn give(&self, ino: Ino, bytes: &[u8]) -> bool;
    /// Looks a path of the mount up. Takes as long as for any program that looks there.
    fn look_up<'a>(&'a self, path: &'a Path) -> Later<'a, ()>;
}

/// The kernel behind a `/dev/fuse` descriptor.
pub struct Device {
    notifier: fuser::Notifier,
    device: File,
    numbers: Numbers,
    arriving: Arc<Arriving>,
    mountpoint: PathBuf,
    no_epoch: AtomicBool,
}

impl Device {
    /// `device` is a duplicate of the descriptor of the session that `notifier` belongs to.
    pub fn new(
        notifier: fuser::Notifier,
        device: OwnedFd,
        (numbers, arriving): (Numbers, Arc<Arriving>),
        mountpoint: PathBuf,
    ) -> Device {
        let no_epoch = AtomicBool::new(false);
        Device { notifier, device: device.into(), numbers, arriving, mountpoint, no_epoch }
    }
}

impl Device {
    fn forget_name(&self, entry: &StaleEntry) {
        let dir = self.numbers.to_kernel(entry.dir);
        let name = OsStr::from_bytes(entry.name.as_bytes());
        let result = match entry.deleted {
            Some(child) => {
                let child = self.numbers.to_kernel(child);
                self.notifier.delete(dir, child, name)
            }
            None if entry.lapsed => match self.notifier.expire_entry(dir, name) {
                // Before Linux 6.2 a name can only be dropped.
                Err(e) if is_unsupported(&e) => self.notifier.inval_entry(dir, name),
                result => result,
            },
            None => self.notifier.inval_entry(dir, name),
        };
        report("entry", result);
    }

    fn forget_pages(&self, ino: Ino, range: Range) {
        let off = i64::try_from(range.start).unwrap_or(i64::MAX);
        // Zero: to the end.
        let len = i64::try_from(range.len()).unwrap_or(0);
        report("pages", self.notifier.inval_inode(self.numbers.to_kernel(ino), off, len));
    }

    /// The kernel moves a directory from one parent to another only if nobody has their locks in that
    /// moment; else the lookup fails, and there is nothing to wait for but the next try.
    fn look_again(&self, path: &Path) {
        let (path, until) = (self.mountpoint.join(path), Instant::now() + LOOK_UP);
        let look_up = || loop {
            match std::fs::symlink_metadata(&path) {
                Err(e) if is_stale(&e) && Instant::now() < until => thread::sleep(TRY_AGAIN),
                found => break found.map(drop),
            }
        };
        // This waits for the daemon itself, which may be killed meanwhile.
        report("path", isolated::run("dfs-look-up", look_up));
    }
}

impl Sink for Device {
    fn attr(&self, ino: Ino) -> bool {
        // Not by `fuser`, which does not tell whether the kernel has the inode.
        match (&self.device).write(&attr_message(self.numbers.to_kernel(ino).0)) {
            Err(e) if e.raw_os_error() == Some(nix::libc::ENOENT) => !self.arriving.has(ino),
            result => {
                report("inode", result.map(drop));
                true
            }
        }
    }

    fn epoch(&self) -> Epoch {
        if self.no_epoch.load(Ordering::Relaxed) {
            return Epoch::Unknown;
        }
        match self.notifier.inc_epoch() {
            Err(e) if is_unsupported(&e) => {
                self.no_epoch.store(true, Ordering::Relaxed);
                tracing::warn!(
                    "this kernel knows no epoch notification (Linux 6.16): a change of another \
                     client may be seen up to 50 ms late while a directory is busy"
                );
                Epoch::Unknown
            }
            result => {
                report("epoch", result);
                Epoch::Raised
            }
        }
    }

    fn moment(&self) -> Later<'_, ()> {
        Box::pin(async { thread::park_timeout(AGAIN) })
    }

    fn entry<'a>(&'a self, entry: &'a StaleEntry) -> Later<'a, ()> {
        Box::pin(async { self.forget_name(entry) })
    }

    fn pages(&self, ino: Ino, range: Range) -> Later<'_, ()> {
        Box::pin(async move { self.forget_pages(ino, range) })
    }

    fn give(&self, ino: Ino, bytes: &[u8]) -> bool {
        let given = self.notifier.store(self.numbers.to_kernel(ino), 0, bytes);
        let taken = given.is_ok();
        report("given pages", given);
        taken
    }

    fn look_up<'a>(&'a self, path: &'a Path) -> Later<'a, ()> {
        Box::pin(async { self.look_again(path) })
    }
}

fn is_stale(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StaleNetworkFileHandle
}

fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(nix::libc::ENOTSUP | nix::libc::EINVAL))
}

/// `struct fuse_out_header` and `struct fuse_notify_inval_inode_out` (fuse.h). A negative offset
/// touches no pages and takes no lock.
fn attr_message(ino: u64) -> [u8; 40] {
    let mut message = [0; 40];
    message[0..4].copy_from_slice(&40u32.to_ne_bytes());
    message[4..8].copy_from_slice(&INVAL_INODE.to_ne_bytes());
    message[16..24].copy_from_slice(&ino.to_ne_bytes());
    message[24..32].copy_from_slice(&(-1i64).to_ne_bytes());
    message
}

fn report(what: &str, result: std::io::Result<()>) {
    match result {
        Err(e) if e.raw_os_error().is_some_and(|errno| GONE.contains(&errno)) => {}
        // The kernel does not have it.
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        // Directories that are mount points or not empty cannot be dropped, only expired.
        Err(error) => tracing::debug!(what, %error, "the kernel refused a notification"),
        Ok(()) => {}
    }
}
