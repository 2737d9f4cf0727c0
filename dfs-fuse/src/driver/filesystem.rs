//! Implements fuser's trait by dispatching each operation to its module.

use super::{Driver, connect, data, dirs, handles, inodes, locks, names, size_probe, xattr};
use crate::attr::{self, set_time};
use dfs_core::attr::{MODE_MASK, SetAttr};
use dfs_core::lock::Kind;
use fuser::*;
use std::ffi::OsStr;
use std::path::Path;
use std::time::SystemTime;

impl Filesystem for Driver {
    fn destroy(&self) {
        (self.ended)();
    }

    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        connect::configure(config, &self.vfs);
        self.clears_set_id_by_mode =
            !config.capabilities().contains(fuser::InitFlags::FUSE_HANDLE_KILLPRIV_V2);
        self.resends.iter_mut().for_each(|resends| resends.connected(config));
        self.short_reads.take_if(|_| config.kernel_abi() < size_probe::KERNEL_MIN);
        if !self.backings.offer(config) {
            self.vfs.stop_passthrough();
        }
        Ok(())
    }

    fn interrupt(&self, _: &Request, request: RequestId) -> Result<(), Errno> {
        // A request that is not on the wait list yet is offered again until it is answered.
        if self.waits.signal(request.0) { Ok(()) } else { Err(Errno::EAGAIN) }
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        names::lookup(self.call("lookup", req, parent), name, reply);
    }

    fn forget(&self, _: &Request, ino: INodeNo, nlookup: u64) {
        let ino = self.numbers.from_kernel(ino);
        self.recent_inodes.left(ino);
        self.numbers.sizes().forget(ino);
        self.known.iter().for_each(|known| known.forget(ino, nlookup));
        self.vfs.forget(ino, nlookup);
    }

    fn getattr(&self, req: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        inodes::getattr(self.call("getattr", req, ino), fh.map(u64::from), reply);
    }

    fn statx(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: Option<FileHandle>,
        _flags: u32,
        _mask: StatxMask,
        reply: ReplyStatx,
    ) {
        inodes::getattr(self.call("getattr", req, ino), fh.map(u64::from), reply);
    }

    fn setattr(
        &self,
        req: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        fh: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let set = SetAttr {
            mode: mode.map(|mode| mode & MODE_MASK),
            uid,
            gid,
            size,
            atime: atime.map(set_time),
            mtime: mtime.map(set_time),
            drop_suid: false,
        };
        inodes::setattr(self.call("setattr", req, ino), fh.map(u64::from), set, reply);
    }

    fn readlink(&self, req: &Request, ino: INodeNo, reply: ReplyData) {
        inodes::readlink(self.call("readlink", req, ino), reply);
    }

    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        rdev: u32,
        _owner: Owner,
        reply: ReplyEntry,
    ) {
        let wanted = attr::new_mode(mode, umask);
        names::mknod(self.call("mknod", req, parent), name, mode, wanted, rdev, reply);
    }

    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        _owner: Owner,
        reply: ReplyEntry,
    ) {
        names::mkdir(self.call("mkdir", req, parent), name, attr::new_mode(mode, umask), reply);
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        names::unlink(self.call("unlink", req, parent), name, reply);
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        names::rmdir(self.call("rmdir", req, parent), name, reply);
    }

    fn symlink(
        &self,
        req: &Request,
        parent: INodeNo,
        link_name: &OsStr,
        target: &Path,
        _owner: Owner,
        reply: ReplyEntry,
    ) {
        names::symlink(self.call("symlink", req, parent), link_name, target, reply);
    }

    fn rename(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let to_dir = self.numbers.from_kernel(newparent);
        names::rename(self.call("rename", req, parent), name, to_dir, newname, flags, reply);
    }

    fn link(
        &self,
        req: &Request,
        ino: INodeNo,
        newparent: INodeNo,
        newname: &OsStr,
        reply: ReplyEntry,
    ) {
        let ino = self.numbers.from_kernel(ino);
        names::link(self.call("link", req, newparent), ino, newname, reply);
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        _kill_suid_gid: bool,
        _owner: Owner,
        reply: ReplyCreate,
    ) {
        let mode = attr::new_mode(mode, umask);
        names::create(self.call("create", req, parent), name, mode, flags, reply);
    }

    fn tmpfile(
        &self,
        req: &Request,
        parent: INodeNo,
        mode: u32,
        umask: u32,
        flags: i32,
        _kill_suid_gid: bool,
        _owner: Owner,
        reply: ReplyCreate,
    ) {
        names::tmpfile(self.call("create", req, parent), attr::new_mode(mode, umask), flags, reply);
    }

    fn open(&self, req: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        handles::open(self.call("open", req, ino), flags.0, reply);
    }

    fn read(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        // Only reads that bypass the page cache have a lock owner.
        let for_pages = lock_owner.is_none();
        data::read(self.call("read", req, ino), fh.0, offset, size, for_pages, reply);
    }

    fn write(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        data::write(self.call("write", req, ino), fh.0, offset, data, write_flags, flags, reply);
    }

    fn flush(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        handles::flush(self.call("flush", req, ino), fh.0, lock_owner.0, reply);
    }

    fn release(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        handles::release(self.call("release", req, ino).without_caller(), fh.0, reply);
    }

    fn fsync(&self, req: &Request, ino: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        handles::fsync(self.call("fsync", req, ino), fh.0, reply);
    }

    fn opendir(&self, req: &Request, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        dirs::opendir(self.call("opendir", req, ino), flags.0, reply);
    }

    fn readdir(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        dirs::readdir(self.call("readdir", req, ino), fh.0, offset, reply);
    }

    fn readdirplus(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        dirs::readdirplus(self.call("readdirplus", req, ino), fh.0, offset, reply);
    }

    fn releasedir(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        dirs::releasedir(self.call("releasedir", req, ino).without_caller(), fh.0, reply);
    }

    fn fsyncdir(&self, req: &Request, ino: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        dirs::fsyncdir(self.call("fsyncdir", req, ino), fh.0, reply);
    }

    fn syncfs(&self, req: &Request, ino: INodeNo, reply: ReplyEmpty) {
        handles::syncfs(self.call("fsync", req, ino), reply);
    }

    fn statfs(&self, req: &Request, ino: INodeNo, reply: ReplyStatfs) {
        inodes::statfs(self.call("statfs", req, ino), reply);
    }

    fn setxattr(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _position: u32,
        reply: ReplyEmpty,
    ) {
        xattr::set(self.call("setxattr", req, ino), name, value, flags, reply);
    }

    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        xattr::get(self.call("getxattr", req, ino), name, size, reply);
    }

    fn listxattr(&self, req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        xattr::list(self.call("listxattr", req, ino), size, reply);
    }

    fn removexattr(&self, req: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        xattr::remove(self.call("removexattr", req, ino), name, reply);
    }

    fn access(&self, req: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        inodes::check_access(self.call("access", req, ino), mask, reply);
    }

    fn getlk(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        typ: i32,
        pid: u32,
        reply: ReplyLock,
    ) {
        let request = locks::LockRequest { fh: fh.0, owner: lock_owner.0, start, end, typ, pid };
        locks::get(self.call("getlk", req, ino), request, reply);
    }

    fn setlk(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        typ: i32,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let request = locks::LockRequest { fh: fh.0, owner: lock_owner.0, start, end, typ, pid };
        locks::set(self.call("setlk", req, ino), request, None, sleep, reply);
    }

    fn flock(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        typ: i32,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let (start, end) = (0, locks::TO_THE_END);
        let request = locks::LockRequest { fh: fh.0, owner: lock_owner.0, start, end, typ, pid };
        locks::set(self.call("setlk", req, ino), request, Some(Kind::Flock), sleep, reply);
    }

    /// FIBMAP makes no sense here (ioctl_fs(2) of other network file systems: EINVAL).
    fn bmap(&self, _: &Request, _: INodeNo, _blocksize: u32, _idx: u64, reply: ReplyBmap) {
        reply.error(Errno::EINVAL);
    }

    fn ioctl(
        &self,
        _: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _flags: IoctlFlags,
        _cmd: u32,
        _in_data: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(Errno::ENOTTY);
    }

    /// ENOSYS is deliberate: the kernel then reports files as always ready without asking.
    fn poll(
        &self,
        _: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _ph: PollNotifier,
        _events: PollEvents,
        _flags: PollFlags,
        reply: ReplyPoll,
    ) {
        reply.error(Errno::ENOSYS);
    }

    fn fallocate(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        data::fallocate(self.call("fallocate", req, ino), fh.0, offset, length, mode, reply);
    }

    fn lseek(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        data::lseek(self.call("lseek", req, ino), fh.0, offset, whence, reply);
    }

    fn copy_file_range(
        &self,
        req: &Request,
        ino_in: INodeNo,
        fh_in: FileHandle,
        offset_in: u64,
        ino_out: INodeNo,
        fh_out: FileHandle,
        offset_out: u64,
        len: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        let from = data::End { fh: fh_in.0, off: offset_in };
        let to = data::End { fh: fh_out.0, off: offset_out };
        let target = self.numbers.from_kernel(ino_out);
        data::copy(self.call("copy_file_range", req, ino_in), from, to, target, len, reply);
    }
}
