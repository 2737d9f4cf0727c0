//! Inode numbers and times of the files in synced directories.
//!
//! The files are real ones in memory, but the kernel's numbers and times would differ in each run.
//! This module replaces `statx` and reports simulated ones. It learns of changes through an inotify
//! watch on each inode, which the kernel feeds during the system call that makes the change.
#![allow(unsafe_code)]

use dfs_core::time::Timestamp;
use nix::errno::Errno;
use nix::libc::{self, SYS_statx, c_char, c_int, c_uint, statx_timestamp};
use nix::sys::inotify::{AddWatchFlags as Mask, InitFlags, Inotify, WatchDescriptor};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::ffi::{CStr, OsStr};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// A modification time so far after the simulated time comes from the kernel's clock.
const KERNEL_AHEAD_SECONDS: i64 = 86_400;

/// The attributes that are simulated.
#[derive(Clone, Copy, Debug)]
pub struct Inode {
    pub number: u64,
    pub born: Timestamp,
    /// The last write. It does not apply while a program has set the modification time.
    pub written: Timestamp,
    pub changed: Timestamp,
}

struct Table {
    /// The directory with one subdirectory for each machine.
    machines: PathBuf,
    changes: Inotify,
    /// By the real device and inode number.
    inodes: HashMap<RealId, Inode>,
    watches: HashMap<WatchDescriptor, RealId>,
    /// The lowest free number is used again at once, as on ext4.
    used: BTreeSet<u64>,
}

type RealId = (u32, u32, u64);

thread_local! {
    static TABLE: RefCell<Option<Table>> = const { RefCell::new(None) };
    /// Runs after each `statx` of a simulated program, like another process.
    static PREEMPTION: Cell<Option<Box<dyn FnMut()>>> = const { Cell::new(None) };
}

/// Simulates the files below `machines` from now on.
pub fn simulate(machines: &Path, preemption: impl FnMut() + 'static) -> nix::Result<()> {
    let (machines, changes) = (machines.to_owned(), Inotify::init(InitFlags::IN_NONBLOCK)?);
    let (inodes, watches, used) = Default::default();
    TABLE.set(Some(Table { machines, changes, inodes, watches, used }));
    PREEMPTION.set(Some(Box::new(preemption)));
    Ok(())
}

/// Runs the simulator's own file operations.
pub fn without_preemption<T>(work: impl FnOnce() -> T) -> T {
    let preemption = PREEMPTION.take();
    let result = work();
    PREEMPTION.set(preemption);
    result
}

/// Dates the changes so far. Must be called before the time advances.
pub fn date_changes() {
    TABLE.with_borrow_mut(|table| table.iter_mut().for_each(Table::date_changes));
}

/// The simulated attributes of a file whose `statx` gave this number.
pub fn get(number: u64) -> Option<Inode> {
    TABLE.with_borrow(|table| {
        table.as_ref()?.inodes.values().find(|inode| inode.number == number).copied()
    })
}

/// Gives a file that was just created the attributes of one from before a power loss.
pub fn adopt(number: u64, before: Inode) {
    TABLE.with_borrow_mut(|table| {
        let table = table.as_mut().expect("files are simulated");
        table.date_changes();
        for inode in table.inodes.values_mut() {
            // Another file may have got the old number meanwhile. The two swap their numbers.
            match inode.number {
                current if current == number => *inode = before,
                current if current == before.number => inode.number = number,
                _ => {}
            }
        }
        table.used = table.inodes.values().map(|inode| inode.number).collect();
    });
}

fn now() -> Timestamp {
    Timestamp::from_unix(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

impl Table {
    fn date_changes(&mut self) {
        let entries = Mask::IN_CREATE | Mask::IN_DELETE | Mask::IN_MOVE;
        while let Ok(events) = self.changes.read_events() {
            for event in events {
                assert!(!event.mask.contains(Mask::IN_Q_OVERFLOW), "too many changes at once");
                let Some(id) = self.watches.get(&event.wd).copied() else { continue };
                if event.mask.contains(Mask::IN_IGNORED) {
                    self.watches.remove(&event.wd);
                    self.inodes.remove(&id).map(|inode| self.used.remove(&inode.number));
                    continue;
                }
                let (is_own, inode) = (event.name.is_none(), self.inodes.get_mut(&id));
                let inode = inode.expect("a watched inode is known");
                if event.mask.intersects(entries) || is_own && event.mask.contains(Mask::IN_MODIFY)
                {
                    (inode.written, inode.changed) = (now(), now());
                } else if is_own {
                    inode.changed = now();
                }
            }
        }
    }

    /// The attributes of the file at `path`, unless it belongs to no machine.
    fn find(&mut self, id: RealId, path: &Path, follows: bool) -> Option<Inode> {
        self.date_changes();
        if let Some(inode) = self.inodes.get(&id) {
            return Some(*inode);
        }
        let location = if follows { path } else { path.parent()? };
        location.canonicalize().ok().filter(|real| real.starts_with(&self.machines))?;
        let mut mask = Mask::IN_MODIFY | Mask::IN_ATTRIB | Mask::IN_MOVE_SELF;
        mask |= Mask::IN_CREATE | Mask::IN_DELETE | Mask::IN_MOVE;
        mask.set(Mask::IN_DONT_FOLLOW, !follows);
        self.watches.insert(self.changes.add_watch(path, mask).expect("an inotify watch"), id);
        let number = (1..).find(|number| !self.used.contains(number))?;
        self.used.insert(number);
        let inode = Inode { number, born: now(), written: now(), changed: now() };
        self.inodes.insert(id, inode);
        Some(inode)
    }
}

fn replace_attributes(dir: c_int, name: &CStr, flags: c_int, found: &mut libc::statx) -> bool {
    let name = OsStr::from_bytes(name.to_bytes());
    let follows = name.is_empty() || flags & libc::AT_SYMLINK_NOFOLLOW == 0;
    let mut path = PathBuf::from(format!("/proc/self/fd/{dir}"));
    path.extend((!name.is_empty()).then_some(name));
    let id = (found.stx_dev_major, found.stx_dev_minor, found.stx_ino);
    let Some(inode) = TABLE.with_borrow_mut(|table| table.as_mut()?.find(id, &path, follows))
    else {
        return false;
    };
    let set = |field: &mut statx_timestamp, time: Timestamp| {
        (field.tv_sec, field.tv_nsec) = (time.seconds, time.nanos);
    };
    if found.stx_mtime.tv_sec > now().seconds + KERNEL_AHEAD_SECONDS {
        set(&mut found.stx_mtime, inode.written);
    }
    set(&mut found.stx_ctime, inode.changed);
    set(&mut found.stx_btime, inode.born);
    found.stx_mask |= libc::STATX_BTIME;
    found.stx_ino = inode.number;
    true
}

/// See statx(2). The result may be outdated when it returns, as on a real machine.
///
/// # Safety
///
/// As for the C library function: `path` must be a string, and `found` must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn statx(
    dir: c_int,
    path: *const c_char,
    flags: c_int,
    mask: c_uint,
    found: *mut libc::statx,
) -> c_int {
    // SAFETY: the caller upholds the same contract.
    let result = unsafe { libc::syscall(SYS_statx, dir, path, flags, mask, found) } as c_int;
    let errno = Errno::last();
    if TABLE.try_with(|table| table.borrow().is_some()) != Ok(true) {
        return result;
    }
    let is_simulated = match result {
        // SAFETY: the kernel has accepted both pointers and filled the structure.
        0 => {
            replace_attributes(dir, unsafe { CStr::from_ptr(path) }, flags, unsafe { &mut *found })
        }
        _ => io::Error::from(errno).kind() == io::ErrorKind::NotFound,
    };
    if is_simulated && let Some(mut preemption) = PREEMPTION.take() {
        preemption();
        PREEMPTION.set(Some(preemption));
    }
    errno.set();
    result
}
