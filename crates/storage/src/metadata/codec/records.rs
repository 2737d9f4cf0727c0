//! The values of the records of history and quotas. Fields may only be added. Times are
//! nanoseconds since 1970.

use crate::metadata::corrupt_row;
use dfs_core::Result;
use prost::Message;

/// The value of a record.
pub trait Stored: Sized {
    /// Its bytes.
    fn to_bytes(&self) -> Vec<u8>;
    /// The inverse. Fails with `Io`.
    fn from_bytes(bytes: &[u8]) -> Result<Self>;
}

impl<M: Message + Default> Stored for M {
    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Result<M> {
        M::decode(bytes).map_err(|_| corrupt_row("a record of history or quotas"))
    }
}

/// The settings. While they are missing, there is no history and usage is not counted.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Settings {
    /// Automatic points and the trash are on.
    #[prost(bool, tag = "1")]
    pub automatic: bool,
    /// `.snapshots` can be browsed.
    #[prost(bool, tag = "2")]
    pub browsable: bool,
    /// The budget in bytes; 0: the default.
    #[prost(uint64, tag = "3")]
    pub budget: u64,
    /// Days that removed files stay in the trash.
    #[prost(uint32, tag = "4")]
    pub trash_days: u32,
    /// A user whose snapshots retain more than the quota can take no further ones.
    #[prost(bool, tag = "5")]
    pub limits_snapshots: bool,
}

/// A moment between two batches.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Point {
    /// The time from which the tree was as it is at this point.
    #[prost(sint64, tag = "1")]
    pub since: i64,
    /// When the point was added.
    #[prost(sint64, tag = "2")]
    pub taken: i64,
    /// No inode with this or a higher number existed.
    #[prost(uint64, tag = "3")]
    pub next_ino: u64,
    /// It retains the whole tree. A point that is neither this nor a snapshot only collects rows.
    #[prost(bool, tag = "4")]
    pub automatic: bool,
    /// The snapshot that retains it.
    #[prost(message, optional, tag = "5")]
    pub snapshot: Option<Snapshot>,
    /// It is no longer retained, and its past rows are being pruned.
    #[prost(bool, tag = "6")]
    pub dropped: bool,
}

/// The directory of a snapshot or a schedule. After its removal, a directory with the same path and
/// owner takes its place.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Anchor {
    /// Its inode number.
    #[prost(uint64, tag = "1")]
    pub dir: u64,
    /// Its owner at the time.
    #[prost(uint32, tag = "2")]
    pub owner: u32,
    /// Its path from the root at the time, without a leading slash.
    #[prost(bytes = "vec", tag = "3")]
    pub path: Vec<u8>,
}

/// A snapshot of a directory.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Snapshot {
    /// The directory.
    #[prost(message, required, tag = "1")]
    pub anchor: Anchor,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The user who took it.
    #[prost(uint32, tag = "3")]
    pub creator: u32,
    /// A schedule took it.
    #[prost(bool, tag = "4")]
    pub scheduled: bool,
    /// When the snapshot that precedes a restore is deleted; 0 for all others.
    #[prost(sint64, tag = "5")]
    pub expires: i64,
    /// An administrator took or scheduled it, so only an administrator may delete it.
    #[prost(bool, tag = "6")]
    pub protected: bool,
}

/// The snapshots that a directory takes by itself.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Schedule {
    /// The directory.
    #[prost(message, required, tag = "1")]
    pub anchor: Anchor,
    /// The user who set it.
    #[prost(uint32, tag = "2")]
    pub creator: u32,
    /// How many it keeps: hourly, daily, weekly and monthly ones.
    #[prost(uint32, repeated, tag = "3")]
    pub counts: Vec<u32>,
    /// An administrator set it, so only an administrator may change it.
    #[prost(bool, tag = "4")]
    pub protected: bool,
}

/// A directory at a point, whose inodes have numbers of their own.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct View {
    /// The point.
    #[prost(uint64, tag = "1")]
    pub point: u64,
    /// The directory at that point.
    #[prost(uint64, tag = "2")]
    pub root: u64,
    /// The live directory whose `.snapshots` shows it.
    #[prost(uint64, tag = "3")]
    pub shown_in: u64,
}

/// A span of IDs within which the wall clock has not stepped and the server has not stopped.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Era {
    /// The wall time of its start.
    #[prost(sint64, tag = "1")]
    pub began: i64,
    /// The steady time minus the wall time.
    #[prost(sint64, tag = "2")]
    pub offset: i64,
    /// The wall time of the last change before it.
    #[prost(sint64, tag = "3")]
    pub previous_change: i64,
}

/// Estimated bytes that history retains, or a change of them.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Totals {
    /// For automatic points.
    #[prost(sint64, tag = "1")]
    pub automatic: i64,
    /// For snapshots.
    #[prost(sint64, tag = "2")]
    pub snapshots: i64,
    /// For the trash.
    #[prost(sint64, tag = "3")]
    pub trash: i64,
}

/// A removed name.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Removal {
    /// Its directory.
    #[prost(uint64, tag = "1")]
    pub dir: u64,
    /// The name.
    #[prost(bytes = "vec", tag = "2")]
    pub name: Vec<u8>,
    /// Its inode.
    #[prost(uint64, tag = "3")]
    pub ino: u64,
    /// The stored number of the inode's kind.
    #[prost(uint32, tag = "4")]
    pub kind: u32,
    /// The inode's owner.
    #[prost(uint32, tag = "5")]
    pub owner: u32,
    /// The user who removed it.
    #[prost(uint32, tag = "6")]
    pub remover: u32,
    /// When it was removed.
    #[prost(sint64, tag = "7")]
    pub time: i64,
    /// The stored bytes of the inode, if this was its last name.
    #[prost(uint64, tag = "8")]
    pub bytes: u64,
    /// Its directory and the ancestors of that, at the time.
    #[prost(uint64, repeated, tag = "9")]
    pub lineage: Vec<u64>,
    /// The inode of the same kind that has replaced it under this name, as by a rename; 0 if none.
    #[prost(uint64, tag = "10")]
    pub successor: u64,
}

/// See [`dfs_core::quota::Usage`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(in crate::metadata) struct StoredUsage {
    #[prost(sint64, tag = "1")]
    pub bytes: i64,
    #[prost(sint64, tag = "2")]
    pub inodes: i64,
    #[prost(sint64, tag = "3")]
    pub directories: i64,
}

/// See [`dfs_core::quota::Limits`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(in crate::metadata) struct StoredLimits {
    #[prost(uint64, optional, tag = "1")]
    pub bytes: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    pub inodes: Option<u64>,
}
