//! Argument and result types of [`Vfs`](crate::vfs::Vfs).

use dfs_core::Ino;
use dfs_core::attr::{Attr, Kind};
use dfs_core::lock;
use std::time::Duration;

/// Attributes, with the time for which the kernel may cache them and their name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The attributes.
    pub attr: Attr,
    /// The TTL; zero disables caching.
    pub ttl: Duration,
}

impl Entry {
    /// Disables caching. For a new link to a known inode, the kernel takes the attributes without
    /// checking for invalidations that arrived since its request.
    pub(crate) fn uncached(self) -> Entry {
        Entry { ttl: Duration::ZERO, ..self }
    }
}

/// Result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The name exists.
    Entry(Entry),
    /// It does not.
    Absent {
        /// How long the kernel may cache the absence.
        ttl: Duration,
    },
}

/// How a file is opened (open(2)).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenFlags {
    /// For reading (also for execution).
    pub read: bool,
    /// For execution, which needs no permission to read.
    pub execute: bool,
    /// For writing.
    pub write: bool,
    /// O_APPEND.
    pub append: bool,
    /// O_TRUNC.
    pub truncate: bool,
    /// O_EXCL of a create.
    pub exclusive: bool,
    /// O_DIRECT; also set for a handle that rewrites a file (`docs/internals/design/kernel.md`).
    pub direct: bool,
    /// The handle is in strict mode: it bypasses the whole-file cache and uses tokens.
    pub strict: bool,
    /// O_SYNC or O_DSYNC: every write is committed before it returns.
    pub sync: bool,
}

/// The options of a handle in strict mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StrictOptions {
    /// Writes stay in memory until a recall, an fsync or the close, and at most 5 s.
    pub write_back: bool,
    /// A read or write that begins past the end of the file fails with `Invalid`.
    pub no_holes: bool,
}

/// An open file.
#[derive(Debug)]
pub struct Opened {
    /// Number of the handle.
    pub fh: u64,
    /// The kernel may keep pages it has of this inode.
    pub keep_cache: bool,
    /// The kernel must not use its page cache for this handle.
    pub direct_io: bool,
    /// The client needs a [`Vfs::flush`] for each closed descriptor, not only the final release.
    ///
    /// [`Vfs::flush`]: crate::vfs::Vfs::flush
    pub flush: bool,
    /// The passthrough file, which the kernel reads and maps directly, except for I/O that
    /// `direct_io` routes to the daemon. Either all open handles of an inode have one, or none.
    pub backing: Option<std::fs::File>,
}

/// The kind of cookies at which a listing can be resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Positions {
    /// The server's cookies, valid for every handle even after the directory has changed.
    Lasting,
    /// Numbers below 2^31, valid only for the handle that returned them.
    Small,
}

/// An entry of a listing. `.` and `..` come first with cookies 1 and 2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Name.
    pub name: Vec<u8>,
    /// Inode.
    pub ino: Ino,
    /// File type.
    pub kind: Kind,
    /// The listing goes on after the entry with this cookie; below 2^63.
    pub cookie: u64,
    /// Attributes, if requested and cached; never for `.` and `..`.
    pub entry: Option<Entry>,
}

/// Flags of renameat2(2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RenameFlags {
    /// RENAME_NOREPLACE.
    pub noreplace: bool,
    /// RENAME_EXCHANGE.
    pub exchange: bool,
    /// RENAME_WHITEOUT.
    pub whiteout: bool,
}

/// When to set an extended attribute (setxattr(2)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XattrMode {
    /// Create or replace.
    Any,
    /// XATTR_CREATE.
    Create,
    /// XATTR_REPLACE.
    Replace,
    /// Both, of which one always fails.
    Never,
}

/// What fallocate(2) shall do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fallocate {
    /// FALLOC_FL_KEEP_SIZE.
    pub keep_size: bool,
    /// FALLOC_FL_PUNCH_HOLE.
    pub punch_hole: bool,
    /// FALLOC_FL_ZERO_RANGE.
    pub zero_range: bool,
}

/// SEEK_DATA or SEEK_HOLE (lseek(2)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seek {
    /// The next byte that is not in a hole.
    Data,
    /// The next byte that is in a hole; the end of the file is one.
    Hole,
}

/// A record lock as fcntl(2) states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordLock {
    /// Owner number the kernel gave.
    pub owner: u64,
    /// The system call that the lock belongs to.
    pub kind: lock::Kind,
    /// Process id of the caller, or of the holder in an answer (0: on another machine).
    pub pid: u32,
    /// Exclusive or shared.
    pub exclusive: bool,
    /// First byte.
    pub start: u64,
    /// Last byte, inclusive; `u64::MAX` or `i64::MAX`: to infinity.
    pub end: u64,
}

/// Totals of the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatFs {
    /// Bytes the store's disk holds.
    pub total_bytes: u64,
    /// Bytes free.
    pub free_bytes: u64,
    /// Bytes free for unprivileged users.
    pub available_bytes: u64,
    /// Inodes in use.
    pub inodes: u64,
}
