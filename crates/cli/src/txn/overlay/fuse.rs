//! Translates FUSE requests into calls of the [`Overlay`], one at a time.
//!
//! The kernel handles locks and permissions. It takes `ENOSYS` from `fsync` and `flush` for
//! success, which is right because only the commit makes changes durable.

use super::files::AttributeChange;
use super::inodes::Overlay;
use dfs_core::limits::NAME_MAX;
use fuser::{
    BsdFileFlags, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, InitFlags, KernelConfig, LockOwner, OpenAccMode, OpenFlags, Owner,
    RenameFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyStatfs, ReplyWrite, ReplyXattr, Request, Session, SessionACL, TimeOrNow, WriteFlags,
};
use nix::unistd::{Pid, gettid};
use rustix::fs::{FileType as Kind, Timespec, UTIME_NOW};
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long the kernel caches names, and the attributes of directories and staged inodes.
const CACHED_FOR: Duration = Duration::from_secs(1);

/// The state that the serving thread shares with its process.
pub struct SharedOverlay {
    /// `None` once it is exported.
    pub overlay: Mutex<Option<Overlay>>,
    /// The serving thread, known from its first request.
    pub thread: OnceLock<Pid>,
}

/// A name with its inode number and type.
type DirEntry = (OsString, (u64, Kind));

struct Fuse {
    shared: Arc<SharedOverlay>,
    /// The names that each directory handle is reading. Locked before the overlay.
    listings: Mutex<HashMap<FileHandle, Vec<DirEntry>>>,
    next_handle: AtomicU64,
}

/// Serves a mounted `/dev/fuse` descriptor until the mount is gone.
pub fn serve(shared: Arc<SharedOverlay>, device: OwnedFd) -> io::Result<()> {
    let fuse = Fuse { shared, listings: Mutex::default(), next_handle: AtomicU64::new(0) };
    // The kernel admits only the user who mounted it.
    Session::from_fd(fuse, device, SessionACL::All, Config::default())?.run()
}

impl Fuse {
    fn with<T>(&self, call: impl FnOnce(&mut Overlay) -> io::Result<T>) -> Result<T, Errno> {
        self.shared.thread.get_or_init(gettid);
        let mut overlay = self.shared.overlay.lock().map_err(|_| Errno::EIO)?;
        Ok(call(overlay.as_mut().ok_or(Errno::ENOTCONN)?)?)
    }

    fn empty(&self, reply: ReplyEmpty, call: impl FnOnce(&mut Overlay) -> io::Result<()>) {
        match self.with(call) {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        }
    }

    fn entry(&self, reply: ReplyEntry, call: impl FnOnce(&mut Overlay) -> io::Result<u64>) {
        match self.with(|overlay| call(overlay).and_then(|ino| referenced(overlay, ino))) {
            Ok((ttl, attr)) => reply.entry_with_ttls(&ttl, &CACHED_FOR, &attr, Generation(0)),
            Err(errno) => reply.error(errno),
        }
    }

    fn attr(&self, reply: ReplyAttr, ino: u64, call: impl FnOnce(&mut Overlay) -> io::Result<()>) {
        match self.with(|overlay| call(overlay).and_then(|()| attr_of(overlay, ino))) {
            Ok((ttl, attr)) => reply.attr(&ttl, &attr),
            Err(errno) => reply.error(errno),
        }
    }

    fn xattr(
        &self,
        reply: ReplyXattr,
        size: u32,
        call: impl FnOnce(&mut Overlay) -> io::Result<Vec<u8>>,
    ) {
        match self.with(call) {
            Ok(data) if size == 0 => reply.size(data.len() as u32),
            Ok(data) if data.len() <= size as usize => reply.data(&data),
            Ok(_) => reply.error(Errno::ERANGE),
            Err(errno) => reply.error(errno),
        }
    }
}

impl Filesystem for Fuse {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Drops cached pages when another client changes a file; otherwise only `open` does.
        let _ = config.add_capabilities(InitFlags::FUSE_AUTO_INVAL_DATA);
        Ok(())
    }

    fn lookup(&self, _: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.entry(reply, |overlay| overlay.lookup((dir.0, name)));
    }

    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        let _ = self.with(|overlay| {
            overlay.forget(ino.0, lookups);
            Ok(())
        });
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.attr(reply, ino.0, |_| Ok(()));
    }

    /// The namespace maps one user and one group, so no call can change the owner of a copy.
    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        _: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let (atime, mtime) = (atime.map(timespec), mtime.map(timespec));
        let change = AttributeChange { mode, size, atime, mtime };
        self.attr(reply, ino.0, |overlay| overlay.set_attributes(ino.0, &change));
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        match self.with(|overlay| overlay.read_link(ino.0)) {
            Ok(target) => reply.data(target.as_os_str().as_bytes()),
            Err(errno) => reply.error(errno),
        }
    }

    /// Also creates regular files: without `create`, the kernel sends this and `open`.
    fn mknod(
        &self,
        _: &Request,
        dir: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        _rdev: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        self.entry(reply, |overlay| overlay.create((dir.0, name), mode, Path::new("")));
    }

    fn mkdir(
        &self,
        _: &Request,
        dir: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        let mode = mode | Kind::Directory.as_raw_mode();
        self.entry(reply, |overlay| overlay.create((dir.0, name), mode, Path::new("")));
    }

    fn symlink(
        &self,
        _: &Request,
        dir: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        reply: ReplyEntry,
    ) {
        let mode = 0o777 | Kind::Symlink.as_raw_mode();
        self.entry(reply, |overlay| overlay.create((dir.0, name), mode, target));
    }

    fn link(&self, _: &Request, ino: INodeNo, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.entry(reply, |overlay| overlay.link(ino.0, (dir.0, name)).map(|()| ino.0));
    }

    fn unlink(&self, _: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.empty(reply, |overlay| overlay.remove((dir.0, name)));
    }

    fn rmdir(&self, _: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.empty(reply, |overlay| overlay.remove((dir.0, name)));
    }

    fn rename(
        &self,
        _: &Request,
        dir: INodeNo,
        name: &OsStr,
        new_dir: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let flags = rustix::fs::RenameFlags::from_bits_retain(flags.bits());
        self.empty(reply, |overlay| overlay.rename((dir.0, name), (new_dir.0, new_name), flags));
    }

    fn open(&self, _: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.with(|overlay| overlay.open(ino.0, flags.acc_mode() != OpenAccMode::O_WRONLY)) {
            Ok(()) => reply.opened(FileHandle(0), FopenFlags::empty()),
            Err(errno) => reply.error(errno),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.with(|overlay| overlay.read(ino.0, offset, size as usize)) {
            Ok(data) => reply.data(&data),
            Err(errno) => reply.error(errno),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        flags: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let is_mapped = flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let write = if is_mapped { Overlay::write_back } else { Overlay::write };
        match self.with(|overlay| write(overlay, ino.0, offset, data)) {
            Ok(()) => reply.written(data.len() as u32),
            Err(errno) => reply.error(errno),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        self.empty(reply, |overlay| overlay.fallocate(ino.0, mode as u32, offset, len));
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        self.empty(reply, |overlay| {
            overlay.release(ino.0);
            Ok(())
        });
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let handle = FileHandle(self.next_handle.fetch_add(1, Ordering::Relaxed));
        reply.opened(handle, FopenFlags::empty());
    }

    fn readdir(
        &self,
        _: &Request,
        dir: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let Ok(mut listings) = self.listings.lock() else { return reply.error(Errno::EIO) };
        let listing = listings.entry(handle).or_default();
        if offset == 0 || listing.is_empty() {
            let dots = [".", ".."].map(|name| (name.into(), (dir.0, Kind::Directory)));
            match self.with(|overlay| overlay.list(dir.0)) {
                Ok(names) => *listing = dots.into_iter().chain(names).collect(),
                Err(errno) => return reply.error(errno),
            }
        }
        for (index, (name, (ino, kind))) in listing.iter().enumerate().skip(offset as usize) {
            if reply.add(INodeNo(*ino), index as u64 + 1, file_type(*kind), name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        if let Ok(mut listings) = self.listings.lock() {
            listings.remove(&handle);
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        match self.with(|overlay| Ok(rustix::fs::statvfs(&overlay.staging)?)) {
            Ok(disk) => reply.statfs(
                disk.f_blocks,
                disk.f_bfree,
                disk.f_bavail,
                disk.f_files,
                disk.f_ffree,
                disk.f_bsize as u32,
                NAME_MAX as u32,
                disk.f_frsize as u32,
            ),
            Err(errno) => reply.error(errno),
        }
    }

    fn getxattr(&self, _: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        self.xattr(reply, size, |overlay| overlay.xattr(ino.0, name));
    }

    fn listxattr(&self, _: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        self.xattr(reply, size, |overlay| overlay.xattr_names(ino.0));
    }

    fn setxattr(
        &self,
        _: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _position: u32,
        reply: ReplyEmpty,
    ) {
        self.empty(reply, |overlay| overlay.set_xattr(ino.0, name, value, flags as u32));
    }

    fn removexattr(&self, _: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.empty(reply, |overlay| overlay.remove_xattr(ino.0, name));
    }
}

/// Like [`attr_of`], for a reply that gives the kernel a reference.
fn referenced(overlay: &mut Overlay, ino: u64) -> io::Result<(Duration, FileAttr)> {
    let attr = attr_of(overlay, ino)?;
    overlay.inode_mut(ino)?.lookups += 1;
    Ok(attr)
}

/// The attributes of an inode, and how long they are valid.
fn attr_of(overlay: &Overlay, ino: u64) -> io::Result<(Duration, FileAttr)> {
    let shown = overlay.attributes(ino)?;
    let meta = &shown.meta;
    let attr = FileAttr {
        ino: INodeNo(ino),
        size: meta.len(),
        blocks: meta.blocks(),
        atime: meta.accessed()?,
        mtime: meta.modified()?,
        ctime: UNIX_EPOCH + Duration::new(meta.ctime().max(0) as u64, meta.ctime_nsec() as u32),
        crtime: UNIX_EPOCH,
        kind: file_type(Kind::from_raw_mode(meta.mode())),
        perm: shown.mode as u16,
        nlink: shown.links as u32,
        uid: meta.uid(),
        gid: shown.gid,
        rdev: meta.rdev() as u32,
        blksize: meta.blksize() as u32,
        flags: 0,
    };
    // With an outdated size, a read would return part of another client's new data.
    Ok((if shown.is_lower && meta.is_file() { Duration::ZERO } else { CACHED_FOR }, attr))
}

fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Fifo => FileType::NamedPipe,
        Kind::Socket => FileType::Socket,
        Kind::CharacterDevice => FileType::CharDevice,
        Kind::BlockDevice => FileType::BlockDevice,
        Kind::RegularFile | Kind::Unknown => FileType::RegularFile,
    }
}

fn timespec(time: TimeOrNow) -> Timespec {
    let TimeOrNow::SpecificTime(time) = time else {
        return Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    };
    let of = |span: Duration| Timespec::try_from(span).unwrap_or_default();
    time.duration_since(UNIX_EPOCH).map_or_else(|before| -of(before.duration()), of)
}
