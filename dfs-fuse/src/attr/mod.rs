//! Converts attributes, file types, times, flags and errors between `dfs-core` and `fuser`.

mod sizes;

use dfs_core::access::{Acl, OwnerMap, is_acl};
use dfs_core::attr::{Attr, Kind, MODE_MASK, NewMode, SetAttr, SetTime};
use dfs_core::reused::Reused;
use dfs_core::time::Timestamp;
use dfs_core::{FsError, Ino};
use fuser::{Errno, FileAttr, FileType, Generation as Reuse, INodeNo, TimeOrNow};
use parking_lot::RwLock;
use sizes::SizeBounds;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

deprecated_names!(attr);

/// The inode generation (fuse.h). Always 0, because inode numbers are never reused.
pub const NO_REUSE: Reuse = Reuse(0);
/// `st_blksize`: programs read and write in pieces of this many bytes.
const BLOCK_SIZE: u32 = 64 * 1024;

/// The mode requested for a new inode; `mode` is as in mknod(2).
pub fn new_mode(mode: u32, umask: u32) -> NewMode {
    NewMode { mode: mode & MODE_MASK, umask }
}

/// Maps inode, user and group numbers between server and kernel. They are identical, except that
/// the kernel's root inode is 1 and the mount may act as a different server user.
#[derive(Clone, Debug)]
pub struct IdMap {
    root: Ino,
    owners: Owners,
    reused: Arc<RwLock<Reused>>,
    sizes: Arc<SizeBounds>,
}

/// Returns the current map of users and groups, which follows the groups of the account.
#[derive(Clone)]
struct Owners(Arc<dyn Fn() -> Option<OwnerMap> + Send + Sync>);

impl fmt::Debug for Owners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0().fmt(f)
    }
}

impl IdMap {
    /// For a mount whose root directory is `root`.
    pub fn new(root: Ino, owners: Option<OwnerMap>) -> IdMap {
        let (reused, sizes) = Default::default();
        IdMap { root, owners: Owners(Arc::new(move || owners.clone())), reused, sizes }
    }

    /// The sizes that the kernel may have.
    pub(crate) fn sizes(&self) -> &Arc<SizeBounds> {
        &self.sizes
    }

    /// Takes the map of users and groups from `current` at each use.
    pub(crate) fn with_owners(
        self,
        current: impl Fn() -> Option<OwnerMap> + Send + Sync + 'static,
    ) -> IdMap {
        IdMap { owners: Owners(Arc::new(current)), ..self }
    }

    /// The current map of users and groups, if they differ.
    pub(crate) fn owners(&self) -> Option<OwnerMap> {
        self.owners.0()
    }

    /// Maps the IDs in the value of an extended attribute, in either direction. The server reports
    /// a malformed ACL.
    pub(crate) fn map_xattr(&self, name: &[u8], value: Vec<u8>) -> Vec<u8> {
        let owners = is_acl(name).then(|| self.owners()).flatten();
        let mapped = owners.and_then(|owners| Some(owners.map_acl(&Acl::decode(&value).ok()?)));
        mapped.map_or(value, |acl| acl.encode())
    }

    /// Also gives new numbers to the files that have those of lost ones.
    pub(crate) fn with_reused(self, reused: Arc<RwLock<Reused>>) -> IdMap {
        IdMap { reused, ..self }
    }

    /// The kernel's number. The server's root, seen as parent of a mounted subtree, becomes the
    /// mount's root: nothing above it can be reached.
    pub fn to_kernel(&self, ino: Ino) -> INodeNo {
        if ino == self.root || ino == Ino::ROOT {
            INodeNo::ROOT
        } else {
            INodeNo(self.reused.read().to_kernel(ino))
        }
    }

    /// The server's number.
    pub fn from_kernel(&self, ino: INodeNo) -> Ino {
        if ino == INodeNo::ROOT { self.root } else { self.reused.read().from_kernel(ino.0) }
    }

    /// Converts attributes for the kernel, and records that it may adopt their size.
    pub fn file_attr(&self, attr: &Attr) -> FileAttr {
        // The kernel ignores attributes with an impossible size.
        if attr.kind == Kind::File && i64::try_from(attr.size).is_ok() {
            self.sizes.raise(attr.ino, attr.size);
        }
        let (uid, gid) = match self.owners() {
            Some(owners) => owners.to_local(attr.uid, attr.gid),
            None => (attr.uid, attr.gid),
        };
        FileAttr {
            ino: self.to_kernel(attr.ino),
            size: attr.size,
            blocks: attr.blocks,
            atime: system_time(attr.atime),
            mtime: system_time(attr.mtime),
            ctime: system_time(attr.ctime),
            crtime: system_time(attr.btime),
            kind: file_type(attr.kind),
            perm: (attr.mode & MODE_MASK) as u16,
            nlink: attr.nlink,
            uid,
            gid,
            rdev: attr.rdev,
            blksize: BLOCK_SIZE,
            flags: 0,
        }
    }

    /// Maps a new owner and group to the server's IDs.
    pub fn set_owner(&self, set: &mut SetAttr) {
        if let Some(owners) = self.owners() {
            set.uid = set.uid.map(|uid| owners.user_to_server(uid));
            set.gid = set.gid.map(|gid| owners.group_to_server(gid));
        }
    }

    /// Attributes with only inode number and type, for `.` and `..` in a listing.
    pub fn bare_attr(&self, ino: Ino, kind: Kind) -> FileAttr {
        FileAttr { ino: self.to_kernel(ino), kind: file_type(kind), ..NO_ATTR }
    }
}

/// Attributes of a negative entry: inode number 0 tells the kernel that a name does not exist.
pub const NO_ATTR: FileAttr = FileAttr {
    ino: INodeNo(0),
    size: 0,
    blocks: 0,
    atime: UNIX_EPOCH,
    mtime: UNIX_EPOCH,
    ctime: UNIX_EPOCH,
    crtime: UNIX_EPOCH,
    kind: FileType::RegularFile,
    perm: 0,
    nlink: 0,
    uid: 0,
    gid: 0,
    rdev: 0,
    blksize: BLOCK_SIZE,
    flags: 0,
};

/// Converts a file type for fuser.
pub fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Fifo => FileType::NamedPipe,
        Kind::Socket => FileType::Socket,
        Kind::CharDevice => FileType::CharDevice,
        Kind::BlockDevice => FileType::BlockDevice,
    }
}

/// The kind in the file type bits of a mode (mknod(2); no bits: a regular file). `None` for what
/// mknod cannot make.
pub fn kind_of_mode(mode: u32) -> Option<Kind> {
    match mode & 0o170_000 {
        0 | 0o100_000 => Some(Kind::File),
        0o010_000 => Some(Kind::Fifo),
        0o020_000 => Some(Kind::CharDevice),
        0o060_000 => Some(Kind::BlockDevice),
        0o140_000 => Some(Kind::Socket),
        _ => None,
    }
}

/// Wall time for fuser. Times no `SystemTime` can hold become 1970.
pub fn system_time(time: Timestamp) -> SystemTime {
    let whole = Duration::from_secs(time.seconds.unsigned_abs());
    let base = if time.seconds >= 0 {
        UNIX_EPOCH.checked_add(whole)
    } else {
        UNIX_EPOCH.checked_sub(whole)
    };
    base.and_then(|t| t.checked_add(Duration::from_nanos(time.nanos.into()))).unwrap_or(UNIX_EPOCH)
}

/// A time the kernel sent. The nanoseconds count forward from the whole second, also before 1970.
pub fn timestamp(time: SystemTime) -> Timestamp {
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => Timestamp::from_unix(after),
        Err(e) => {
            const NANOS: i128 = 1_000_000_000;
            let nanos = -(e.duration().as_nanos() as i128);
            let seconds = i64::try_from(nanos.div_euclid(NANOS)).unwrap_or(i64::MIN);
            Timestamp { seconds, nanos: nanos.rem_euclid(NANOS) as u32 }
        }
    }
}

/// A time to set.
pub fn set_time(time: TimeOrNow) -> SetTime {
    match time {
        TimeOrNow::Now => SetTime::Now,
        TimeOrNow::SpecificTime(time) => SetTime::To(timestamp(time)),
    }
}

/// The errno of a failure. Never ENOSYS, which makes the kernel disable the operation.
pub fn errno(error: &FsError) -> Errno {
    match Errno::from_i32(error.errno()) {
        Errno::ENOSYS => Errno::EOPNOTSUPP,
        errno => errno,
    }
}

#[cfg(test)]
mod tests;
