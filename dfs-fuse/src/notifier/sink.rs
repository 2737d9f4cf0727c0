//! Sending one notification to the kernel.

use super::RecentInodes;
use crate::attr::IdMap;
use crate::events::Events;
use crate::process::{inner_mounts, isolated};
use dfs_client::client::BoxFuture;
use dfs_client::kernel::StaleEntry;
use dfs_core::Ino;
use dfs_core::range::Range;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd, RawFd};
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
/// Pause before retrying a notification for an inode that the kernel does not have yet.
const AGAIN: Duration = Duration::from_micros(50);
/// How long the lookup of a moved directory is retried.
const LOOK_UP: Duration = Duration::from_secs(5);
/// Pause between those retries.
const TRY_AGAIN: Duration = Duration::from_millis(1);

/// The result of an epoch notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Epoch {
    /// Every entry will be revalidated.
    Raised,
    /// The kernel has no epochs, or one would detach a file system that is mounted inside.
    Unavailable,
}

/// The destination of notifications. Failures are only logged, because callers cannot handle them.
/// Polling a [`BoxFuture`] may block the thread.
pub trait Sink: Send + Sync {
    /// Invalidates attributes. Never blocks. Returns false if the inode has not reached the kernel
    /// yet, in which case the caller must retry.
    fn attr(&self, ino: Ino) -> bool;
    /// Raises the epoch. Never blocks.
    fn epoch(&self) -> Epoch;
    /// Pauses briefly, because the kernel does not signal when it has created an inode.
    fn moment(&self) -> BoxFuture<'_, ()>;
    /// Invalidates an entry. Blocks while the directory is in use.
    fn entry<'a>(&'a self, entry: &'a StaleEntry) -> BoxFuture<'a, ()>;
    /// Invalidates a page range or a directory listing. Blocks while they are being read.
    fn pages(&self, ino: Ino, range: Range) -> BoxFuture<'_, ()>;
    /// Stores `bytes` in the page cache at offset 0. Returns false if the kernel refused. Blocks
    /// while the pages are being read.
    fn give(&self, ino: Ino, bytes: &[u8]) -> bool;
    /// Looks up a path in the mount. Blocks like a lookup by any program.
    fn look_up<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, ()>;
}

/// The kernel behind a `/dev/fuse` descriptor.
pub struct Device {
    notifier: fuser::Notifier,
    device: File,
    numbers: IdMap,
    recent_inodes: Arc<RecentInodes>,
    mountpoint: PathBuf,
    /// The mount's `MAJOR:MINOR` number, if the kernel reports it.
    device_number: Option<String>,
    no_epoch: AtomicBool,
    /// The threads for notifications that can block, if they must not hold descriptors.
    isolated: Option<isolated::Pool>,
    events: Option<Arc<Events>>,
}

impl Device {
    /// `device` is a duplicate of the descriptor of the session that `notifier` belongs to.
    pub fn for_session(
        notifier: fuser::Notifier,
        device: OwnedFd,
        numbers: IdMap,
        recent_inodes: Arc<RecentInodes>,
        mountpoint: PathBuf,
    ) -> Device {
        Device {
            notifier,
            device_number: inner_mounts::device_of(device.as_fd()),
            device: device.into(),
            numbers,
            recent_inodes,
            mountpoint,
            no_epoch: AtomicBool::new(false),
            isolated: None,
            events: None,
        }
    }

    /// Looks up a moved directory only after `events` has had a chance to report the move.
    pub(crate) fn with_events(self, events: Option<Arc<Events>>) -> Device {
        Device { events, ..self }
    }

    /// Sends what can block from threads that have only the session's descriptor. Such a thread
    /// outlives a kill until a successor answers, and that needs the locks and ports of this process.
    pub(crate) fn isolate(&mut self, session: RawFd) {
        self.isolated = Some(isolated::Pool::keeping(session));
    }

    fn send_blocking(
        &self,
        send: impl FnOnce(&fuser::Notifier) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let Some(pool) = &self.isolated else { return send(&self.notifier) };
        let notifier = self.notifier.clone();
        pool.run(move || send(&notifier))
    }

    fn forget_name(&self, entry: &StaleEntry) {
        let (dir, name, lapsed) =
            (self.numbers.to_kernel(entry.dir), entry.name.clone(), entry.lapsed);
        let deleted = entry.deleted.map(|child| self.numbers.to_kernel(child));
        let result = self.send_blocking(move |notifier| {
            let name = OsStr::from_bytes(name.as_bytes());
            match deleted {
                Some(child) => notifier.delete(dir, child, name),
                None if lapsed => match notifier.expire_entry(dir, name) {
                    // Before Linux 6.2 a name can only be dropped.
                    Err(e) if is_unsupported(&e) => notifier.inval_entry(dir, name),
                    result => result,
                },
                None => notifier.inval_entry(dir, name),
            }
        });
        report("entry", result);
    }

    fn forget_pages(&self, ino: Ino, range: Range) {
        let off = i64::try_from(range.start).unwrap_or(i64::MAX);
        // Zero: to the end.
        let (ino, len) = (self.numbers.to_kernel(ino), i64::try_from(range.len()).unwrap_or(0));
        report("pages", self.send_blocking(move |notifier| notifier.inval_inode(ino, off, len)));
    }

    /// Looks up a moved directory. The kernel reparents it only if both parents' locks are free at
    /// that instant. Otherwise the lookup fails and must be retried.
    fn retry_lookup(&self, path: &Path) {
        self.events.iter().for_each(|events| events.wait_for_move(path));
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
        // Bypass `fuser`, which does not report whether the kernel has the inode.
        match (&self.device).write(&attr_message(self.numbers.to_kernel(ino).0)) {
            Err(e) if e.raw_os_error() == Some(nix::libc::ENOENT) => !self.recent_inodes.has(ino),
            result => {
                report("inode", result.map(drop));
                true
            }
        }
    }

    fn epoch(&self) -> Epoch {
        if self.no_epoch.load(Ordering::Relaxed)
            || self.device_number.as_deref().is_some_and(inner_mounts::exist)
        {
            return Epoch::Unavailable;
        }
        match self.notifier.inc_epoch() {
            Err(e) if is_unsupported(&e) => {
                self.no_epoch.store(true, Ordering::Relaxed);
                tracing::warn!(
                    "this kernel lacks epoch notifications (Linux 6.16): a change by another \
                     client may be seen up to 50 ms late while a directory is busy"
                );
                Epoch::Unavailable
            }
            result => {
                report("epoch", result);
                Epoch::Raised
            }
        }
    }

    fn moment(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { thread::park_timeout(AGAIN) })
    }

    fn entry<'a>(&'a self, entry: &'a StaleEntry) -> BoxFuture<'a, ()> {
        Box::pin(async { self.forget_name(entry) })
    }

    fn pages(&self, ino: Ino, range: Range) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.forget_pages(ino, range) })
    }

    fn give(&self, ino: Ino, bytes: &[u8]) -> bool {
        self.numbers.sizes().raise(ino, bytes.len() as u64);
        let given = self.notifier.store(self.numbers.to_kernel(ino), 0, bytes);
        let taken = given.is_ok();
        report("given pages", given);
        taken
    }

    fn look_up<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, ()> {
        Box::pin(async { self.retry_lookup(path) })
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
