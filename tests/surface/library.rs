//! The methods, fields and variants of `dfs-library`, used with the types of the release.

use dfs_library::{
    Access, Attr, Code, File, FsError, Kind, Result, Session, Stores, Timestamp, Transaction, Watch,
};
use std::time::Duration;

fn session(session: &Session, path: &str, bytes: &[u8], access: Access) {
    let _: fn(&str) -> Result<Session> = Session::open;
    let _: Session = session.clone();
    let _: bool = session.is_ours();
    let _: i32 = session.id();
    let _: Result<Stores> = session.stores();
    let _: Result<Vec<u8>> = session.read(path);
    let _: Result<()> = session.write(path, bytes);
    let _: Result<File> = session.create(path);
    let _: Result<File> = session.create_wide(path, 1_u32);
    let _: Result<u32> = session.width(path);
    let _: Result<File> = session.open_file(path, access);
    let _: Result<File> = session.open_id(1_u64, access);
    let _: Result<Attr> = session.stat(path);
    let _: Result<Attr> = session.stat_afresh(path);
    let _: Result<Vec<String>> = session.list(path);
    let _: Result<()> = session.create_dir(path);
    let _: Result<()> = session.remove(path);
    let _: Result<()> = session.rename(path, path);
    let _: Result<Watch> = session.watch(path);
    let _: Transaction = session.transaction();
}

fn file_and_watch() {
    let _: fn(&File, &mut [u8], u64) -> Result<usize> = File::read_at;
    let _: fn(&File, &[u8], u64) -> Result<()> = File::write_at;
    let _: fn(&File, u64) -> Result<()> = File::set_len;
    let _: fn(&File) -> Result<Attr> = File::stat;
    let _: fn(&File) -> Result<()> = File::sync;
    let _: fn(File) -> Result<()> = File::close;
    let _: fn(&mut Watch, Duration) -> Result<bool> = Watch::changes_within;
}

fn transaction(mut transaction: Transaction, path: &str, bytes: impl Into<Vec<u8>>) {
    let _: Result<Vec<u8>> = transaction.read(path);
    let _: Result<()> = transaction.require(path, true);
    let _: Result<()> = transaction.write(path, bytes);
    let _: Result<()> = transaction.create_dir(path);
    let _: Result<()> = transaction.remove(path);
    let _: Result<()> = transaction.rename(path, path);
    let _: Result<()> = transaction.commit();
}

fn values(attr: Attr, time: Timestamp, error: FsError, message: impl Into<String>) {
    let _: [u32; 5] = [attr.mode, attr.uid, attr.gid, attr.nlink, attr.rdev];
    let _: [u64; 5] = [attr.size, attr.blocks, attr.attr_ver, attr.content_ver, attr.dir_ver];
    let _: [u64; 2] = [attr.ino.0, attr.parent.0];
    let _: [Timestamp; 4] = [attr.atime, attr.mtime, attr.ctime, attr.btime];
    let _: (Kind, bool, Vec<u8>) = (attr.kind, attr.has_xattrs, attr.link_target);
    let _: fn(Kind) -> &'static str = Kind::name;

    let _: (i64, u32) = (time.seconds, time.nanos);
    let _: fn(Duration) -> Timestamp = Timestamp::from_unix;
    let _: fn(Timestamp) -> i128 = Timestamp::as_nanos;
    let _: fn(Timestamp) -> (String, i64) = Timestamp::date;

    let _: FsError = FsError::new(error.code, message);
    let _: (i32, Code, String) = (error.errno(), error.code, error.message);
    let _: fn(Code) -> bool = Code::is_repeated;
    let _: fn(Code, u32) -> Code = Code::in_chain;
}

#[rustfmt::skip]
fn variants() {
    { use dfs_library::Access::{Read, ReadWrite, Shared}; }
    { use dfs_library::Kind::{File, Directory, Symlink, Fifo, Socket, CharDevice, BlockDevice}; }
    { use dfs_library::Code::{NotPermitted, NotFound, Interrupted, Io, NoDevice, ArgumentsTooLong,
        BadHandle, WouldBlock, NoMemory, AccessDenied, Busy, Exists, CrossDevice, NotDirectory,
        IsDirectory, Invalid, TooManyOpen, TextBusy, FileTooBig, NoSpace, ReadOnly, TooManyLinks,
        OutOfRange, Deadlock, NameTooLong, NoLocks, NotEmpty, Loop, NoData, Overflow, NotSupported,
        Stale, QuotaExceeded, NotConnected, TimedOut, Other, SessionExpired, Grace, Retry,
        NotLeader, StaleLeader, Fenced, StaleVersion, TxnConflict, NoCopy, BadChecksum, TooOld,
        Unavailable}; }
}
