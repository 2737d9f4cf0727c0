//! Makes the kernel adopt a size for a file, and observes that it has.
//!
//! No notification can do that, but the reply to a lookup can. A probe therefore looks up a secret
//! name in the root of the mount, which the driver answers with the file's inode. That needs
//! neither a path nor a permission for the file, nor the server.
//!
//! 1. The first lookup yields a descriptor. The kernel ignores its attributes, and those of all
//!    earlier requests, because an invalidation precedes the reply.
//! 2. While the kernel's size is wrong, a second thread repeats the lookup and gets the right one.
//!    The kernel adopts it and then waits for the locked pages, so the first thread polls.
//! 3. A last lookup fails, which removes the name.
//!
//! Both threads wait for their own process, so they have none of its descriptors.

use crate::attr::{self, IdMap, NO_ATTR, NO_REUSE};
use crate::notifier::Notifier;
use crate::process::isolated;
use dfs_client::kernel::KernelCache;
use dfs_core::Ino;
use dfs_core::attr::MODE_MASK;
use dfs_core::time::Timestamp;
use fuser::{Errno, FileAttr, ReplyEntry, Version};
use parking_lot::Mutex;
use rustix::fs::{self, AtFlags, Mode, OFlags, StatxFlags, StatxTimestamp};
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;
use tokio::sync::oneshot;

/// The protocol of Linux 5.10. Before 5.8, an invalidation does not make the kernel ignore a reply.
pub(super) const KERNEL_MIN: Version = Version(7, 32);
const PREFIX: &str = ".dfs-size-";
/// The interval at which the kernel's size is read.
const POLL: Duration = Duration::from_micros(100);
/// Maximum number of probes, which hang if an unresponsive file system covers the mount point.
const PROBES_MAX: usize = 256;

/// The probes of one mount.
pub(super) struct Probes {
    mountpoint: PathBuf,
    numbers: IdMap,
    notifier: Arc<Notifier>,
    by_name: Mutex<HashMap<OsString, Arc<Probe>>>,
}

/// One attempt to set the kernel's size of a file.
pub(super) struct Probe {
    pub(super) ino: Ino,
    /// The size that the kernel is given, unless it has an accepted one.
    size: u64,
    accepted: RangeInclusive<u64>,
    name: OsString,
    /// The attributes for the next lookup; with `None` the kernel must keep its own.
    attr: Mutex<Option<FileAttr>>,
    has_ended: AtomicBool,
}

impl Probes {
    pub(super) fn new(mountpoint: PathBuf, numbers: IdMap, notifier: Arc<Notifier>) -> Arc<Probes> {
        Arc::new(Probes { mountpoint, numbers, notifier, by_name: Mutex::default() })
    }

    /// Gives the kernel `size`, unless it has an `accepted` one or gets a larger one meanwhile.
    /// Returns the size that it has. Drops `guard` when the kernel has truncated its pages as well,
    /// which may wait for the caller. Each of these two steps gets the time `limit`.
    pub(super) async fn set_size(
        self: &Arc<Self>,
        ino: Ino,
        size: u64,
        accepted: RangeInclusive<u64>,
        limit: Duration,
        guard: impl Send + 'static,
    ) -> io::Result<u64> {
        let (probes, (reply, result)) = (self.clone(), oneshot::channel());
        // The threads of the probe cannot wake a task.
        thread::Builder::new().name("dfs-size-wait".to_owned()).spawn(move || {
            match probes.start(ino, size, accepted) {
                Ok((probe, reports)) => {
                    let report = reports.recv_timeout(limit);
                    let is_running = report.is_ok();
                    probe.has_ended.fetch_or(!is_running, Ordering::SeqCst);
                    let _ = reply.send(report.unwrap_or(Err(io::ErrorKind::TimedOut.into())));
                    let _ = is_running.then(|| reports.recv_timeout(limit));
                }
                Err(error) => drop(reply.send(Err(error))),
            }
            drop(guard);
        })?;
        result.await.map_err(io::Error::other)?
    }

    /// The probe that uses this name in the root.
    pub(super) fn find(&self, name: &OsStr) -> Option<Arc<Probe>> {
        let has_prefix = name.as_bytes().starts_with(PREFIX.as_bytes());
        has_prefix.then(|| self.by_name.lock().get(name).cloned()).flatten()
    }

    /// Answers the lookup of a probe. Calls `count` before the kernel gets a reference.
    pub(super) fn answer(&self, probe: &Probe, count: impl FnOnce(), reply: ReplyEntry) {
        if probe.has_ended.load(Ordering::SeqCst) {
            return reply.error(Errno::ENOENT);
        }
        count();
        let attr = probe.attr.lock();
        match attr.filter(|_| !self.is_overtaken(probe)) {
            Some(attr) => {
                self.numbers.sizes().raise(probe.ino, attr.size);
                reply.entry(&Duration::ZERO, &attr, NO_REUSE);
            }
            None => {
                self.notifier.forget_attr_now(probe.ino);
                let ino = self.numbers.to_kernel(probe.ino);
                let attr = FileAttr { ino, size: probe.size, nlink: 1, ..NO_ATTR };
                reply.entry(&Duration::ZERO, &attr, NO_REUSE);
            }
        }
    }

    /// Whether the file has grown again, so that a truncation could discard mapped stores.
    fn is_overtaken(&self, probe: &Probe) -> bool {
        self.numbers.sizes().recent(probe.ino) > probe.size
    }

    /// Starts a probe. It sends its result, and closes the channel after the truncation.
    fn start(
        self: &Arc<Self>,
        ino: Ino,
        size: u64,
        accepted: RangeInclusive<u64>,
    ) -> io::Result<(Arc<Probe>, Reports)> {
        let name = OsString::from(format!("{PREFIX}{:016x}", RandomState::new().hash_one(ino)));
        let (attr, has_ended) = Default::default();
        let probe = Arc::new(Probe { ino, size, accepted, name, attr, has_ended });
        let (probes, own, (report, reports)) = (self.clone(), probe.clone(), mpsc::channel());
        let mut by_name = self.by_name.lock();
        if by_name.len() >= PROBES_MAX {
            return Err(io::Error::other("too many lookups in the mount point are in progress"));
        }
        // The thread's first lookup waits for this lock.
        thread::Builder::new().name("dfs-size".to_owned()).spawn(move || {
            probes.run(&own, report);
            probes.by_name.lock().remove(&own.name);
        })?;
        by_name.insert(probe.name.clone(), probe.clone());
        Ok((probe, reports))
    }

    fn run(&self, probe: &Probe, report: mpsc::Sender<io::Result<u64>>) {
        let file = match isolated::keep_only(None).and_then(|()| self.look_up(probe)) {
            Ok(file) => file,
            Err(error) => return drop(report.send(Err(error))),
        };
        thread::scope(|scope| {
            let size = self.poll(probe, &file, scope);
            *probe.attr.lock() = None;
            drop(file);
            let _ = report.send(size);
        });
        probe.has_ended.store(true, Ordering::SeqCst);
        drop(report);
        let _ = self.look_up(probe);
    }

    fn poll<'scope>(
        &'scope self,
        probe: &'scope Probe,
        file: &OwnedFd,
        scope: &'scope thread::Scope<'scope, '_>,
    ) -> io::Result<u64> {
        let mut lookup = None;
        loop {
            let attr = cached_attr(file)?;
            let is_over = probe.has_ended.load(Ordering::SeqCst) || self.is_overtaken(probe);
            if probe.accepted.contains(&attr.size) || is_over {
                return Ok(attr.size);
            }
            // An invalidation can make the kernel ignore the reply.
            if lookup.as_ref().is_none_or(ScopedJoinHandle::is_finished) {
                let ino = self.numbers.to_kernel(probe.ino);
                *probe.attr.lock() = Some(FileAttr { ino, size: probe.size, ..attr });
                let again = move || drop(self.look_up(probe));
                lookup = Some(thread::Builder::new().spawn_scoped(scope, again)?);
            }
            thread::sleep(POLL);
        }
    }

    fn look_up(&self, probe: &Probe) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(fs::open(self.mountpoint.join(&probe.name), flags, Mode::empty())?)
    }
}

type Reports = mpsc::Receiver<io::Result<u64>>;

/// The attributes that the kernel has for a regular file, without its inode number.
fn cached_attr(file: &OwnedFd) -> io::Result<FileAttr> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let stat = fs::statx(file, "", flags, StatxFlags::BASIC_STATS)?;
    let time = |time: StatxTimestamp| {
        attr::system_time(Timestamp { seconds: time.tv_sec, nanos: time.tv_nsec })
    };
    Ok(FileAttr {
        size: stat.stx_size,
        blocks: stat.stx_blocks,
        atime: time(stat.stx_atime),
        mtime: time(stat.stx_mtime),
        ctime: time(stat.stx_ctime),
        perm: stat.stx_mode & MODE_MASK as u16,
        nlink: stat.stx_nlink,
        uid: stat.stx_uid,
        gid: stat.stx_gid,
        ..NO_ATTR
    })
}
