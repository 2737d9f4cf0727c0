//! Simulates a power loss: everything that was synced survives, and an arbitrary part of the rest.
//!
//! The files are real, on a memory file system. This program overrides the C library's sync calls,
//! as in [`machine`](crate::machine), and records the contents of each file and directory at each
//! sync.
#![allow(unsafe_code)]

use crate::machine;
use nix::fcntl::OFlag;
use nix::libc::{self, SYS_fdatasync, SYS_fsync, SYS_openat, c_char, c_int, c_long, mode_t};
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString, OsString};
use std::fs::{self, DirEntry};
use std::io;
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// The file with the boot ID (random(4)).
const BOOT_ID: &CStr = c"/proc/sys/kernel/random/boot_id";
const BOOT_FILE: &str = "boot_id";
/// The unit of atomic writes, in bytes.
const PAGE: usize = 4096;

/// The durable contents of each file and directory, by inode number.
static SYNCED: Mutex<BTreeMap<u64, Synced>> = Mutex::new(BTreeMap::new());
/// The file that is opened in place of [`BOOT_ID`].
static BOOT: Mutex<Option<CString>> = Mutex::new(None);

/// The directories of the machines whose disks fail.
static FAILING: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
/// Flushes a file that is on a disk with another model, or returns false.
pub static OTHER_DISKS: OnceLock<fn(RawFd) -> bool> = OnceLock::new();

enum Synced {
    Bytes(Vec<u8>),
    Names(BTreeSet<OsString>),
}

fn synced() -> MutexGuard<'static, BTreeMap<u64, Synced>> {
    SYNCED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Called when a process starts on the machine with directory `disk`. Selects its boot ID.
pub fn boot(disk: &Path) -> io::Result<()> {
    fs::create_dir_all(disk)?;
    let path = disk.join(BOOT_FILE);
    if !path.exists() {
        let id = u64::from_le_bytes(machine::chance());
        fs::write(&path, format!("{id:032x}\n"))?;
    }
    *BOOT.lock().unwrap_or_else(PoisonError::into_inner) =
        Some(CString::new(path.as_os_str().as_bytes())?);
    Ok(())
}

/// Simulates a power loss of the machine with this directory. None of its processes may be running.
pub fn lose_power(disk: &Path, random: &mut StdRng) -> io::Result<()> {
    if !disk.exists() {
        // The machine has not started yet.
        return Ok(());
    }
    fs::remove_file(disk.join(BOOT_FILE))?;
    for directory in children(disk)? {
        lose(&directory.path(), &synced(), random)?;
    }
    Ok(())
}

/// Makes every sync below a machine's directory fail, or work again.
pub fn set_failing(disk: &Path, is_failing: bool) {
    let mut failing = FAILING.lock().unwrap_or_else(PoisonError::into_inner);
    match is_failing {
        true => failing.insert(disk.to_owned()),
        false => failing.remove(disk),
    };
}

fn is_failing(fd: RawFd) -> bool {
    let is_below = |disk: &PathBuf| {
        fs::read_link(format!("/proc/self/fd/{fd}")).is_ok_and(|file| file.starts_with(disk))
    };
    FAILING.lock().unwrap_or_else(PoisonError::into_inner).iter().any(is_below)
}

/// Sorted, to keep the simulation deterministic.
fn children(directory: &Path) -> io::Result<Vec<DirEntry>> {
    let mut entries: Vec<_> = fs::read_dir(directory)?.collect::<io::Result<_>>()?;
    entries.sort_by_key(DirEntry::file_name);
    Ok(entries)
}

fn lose(directory: &Path, synced: &BTreeMap<u64, Synced>, random: &mut StdRng) -> io::Result<()> {
    let names = synced.get(&fs::metadata(directory)?.ino());
    for entry in children(directory)? {
        let (path, kind) = (entry.path(), entry.file_type()?);
        let lasts =
            matches!(names, Some(Synced::Names(names)) if names.contains(&entry.file_name()));
        match (kind.is_dir(), lasts || random.random_bool(0.5)) {
            (true, true) => lose(&path, synced, random)?,
            (true, false) => fs::remove_dir_all(&path)?,
            (false, true) => {
                let durable = match synced.get(&entry.metadata()?.ino()) {
                    Some(Synced::Bytes(bytes)) => bytes.as_slice(),
                    _ => &[],
                };
                fs::write(&path, left(durable, &fs::read(&path)?, random))?;
            }
            (false, false) => fs::remove_file(&path)?,
        }
    }
    Ok(())
}

/// The contents after a power loss of a file that had `durable` at its last sync and has `last`
/// now.
fn left(durable: &[u8], last: &[u8], random: &mut StdRng) -> Vec<u8> {
    let (mut left, other) = match random.random_range(0..4) {
        _ if durable == last => return last.to_vec(),
        0 => return durable.to_vec(),
        1 => return last.to_vec(),
        2 => (last.to_vec(), durable),
        _ => (durable.to_vec(), last),
    };
    for (at, page) in left.chunks_mut(PAGE).enumerate() {
        if random.random_bool(0.5) {
            let from = other.get(at * PAGE..).unwrap_or_default();
            let (same, rest) = page.split_at_mut(page.len().min(from.len()));
            same.copy_from_slice(&from[..same.len()]);
            rest.fill(0);
        }
    }
    left
}

/// Records the current contents as durable.
fn note(fd: RawFd) -> io::Result<()> {
    let path = PathBuf::from(format!("/proc/self/fd/{fd}"));
    let file = fs::metadata(&path)?;
    let durable = match file.is_dir() {
        true => {
            let names = fs::read_dir(&path)?.map(|entry| entry.map(|entry| entry.file_name()));
            Synced::Names(names.collect::<io::Result<_>>()?)
        }
        false => Synced::Bytes(fs::read(&path)?),
    };
    synced().insert(file.ino(), durable);
    Ok(())
}

fn sync(fd: c_int, call: c_long) -> c_int {
    if !machine::is_simulated() {
        // SAFETY: the system call accepts any integer.
        return unsafe { libc::syscall(call, fd) } as c_int;
    }
    if is_failing(fd) {
        nix::errno::Errno::set_raw(dfs_core::errno::of(dfs_core::Code::Io));
        return -1;
    }
    if !OTHER_DISKS.get().is_some_and(|flush| flush(fd)) {
        note(fd).expect("a file in memory");
    }
    0
}

/// See fsync(2).
#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    sync(fd, SYS_fsync)
}

/// See syncfs(2). Only `dfs sync` calls it, on disks whose every flush covers all files.
#[unsafe(no_mangle)]
extern "C" fn syncfs(fd: c_int) -> c_int {
    sync(fd, libc::SYS_syncfs)
}

/// See fdatasync(2).
#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(fd, SYS_fdatasync)
}

/// See statvfs(3). A simulated disk always has the same free space: that of this machine changes,
/// and would change where replicas are placed.
///
/// # Safety
///
/// As for the C library function: `stat` must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn statvfs(_path: *const c_char, stat: *mut libc::statvfs) -> c_int {
    const BLOCKS: u64 = 1 << 24;
    // SAFETY: the structure has only integers, and the caller allows writing it.
    let stat = unsafe {
        stat.write_bytes(0, 1);
        &mut *stat
    };
    (stat.f_bsize, stat.f_frsize) = (PAGE as u64, PAGE as u64);
    (stat.f_blocks, stat.f_bfree, stat.f_bavail) = (BLOCKS, BLOCKS, BLOCKS);
    (stat.f_files, stat.f_ffree, stat.f_favail) = (BLOCKS, BLOCKS, BLOCKS);
    0
}

/// See open(2). `mode` is arbitrary unless a file is created.
///
/// # Safety
///
/// As for the C library function: `path` must be a NUL-terminated string.
#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    let boot = BOOT.lock().unwrap_or_else(PoisonError::into_inner);
    // SAFETY: the caller guarantees that `path` is a valid string.
    let path = match &*boot {
        Some(boot) if unsafe { CStr::from_ptr(path) } == BOOT_ID => boot.as_ptr(),
        _ => path,
    };
    let flags = flags | OFlag::O_LARGEFILE.bits();
    // SAFETY: `path` is the caller's string, or that of `boot`, which is locked.
    unsafe { libc::syscall(SYS_openat, libc::AT_FDCWD, path, flags, c_long::from(mode)) as c_int }
}
