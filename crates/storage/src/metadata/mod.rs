//! Durable metadata: typed rows that are read individually and changed in atomic batches.
//!
//! The name server is the only writer. [`MetaStore::commit`] applies one batch atomically,
//! conditional on the leader epoch (PROTOCOL 6.6). Reads see the last applied batch. File system
//! rules are in `nameserver/op`, not here.
//!
//! On a single server, a commit passes through [`CachedStore`] and [`LoggedStore`] (write-ahead
//! log) to [`SqliteStore`]. [`PostgresStore`] keeps the rows in an external database.

mod batch;
mod before_commit;
mod cached;
pub mod checksum;
#[doc(hidden)]
pub mod codec;
mod files;
mod logged;
mod memory;
pub mod number_names;
pub mod past;
#[doc(hidden)]
pub mod path_records;
mod postgres;
pub mod records;
pub(super) mod rows;
mod salvage;
mod sqlite;
#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), allow(dead_code))]
#[doc(hidden)]
pub mod suite;

pub use batch::{Batch, Overlay};
#[doc(hidden)]
pub use before_commit::BeforeCommit;
pub use cached::CachedStore;
pub use logged::LoggedStore;
pub use memory::MemoryStore;
pub use postgres::{Divergence, PostgresControl, PostgresStore, PostgresUrl, Standbys, redact};
pub use rows::{
    COOKIES_PER_HASH, Dentry, Inode, LostRow, Record, Reference, Row, SessionRow, Stripe,
    cookie_base,
};
pub use salvage::salvage;
pub use sqlite::{SqliteStore, forget_bucket};

pub use super::Durability;
use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use dfs_core::{Code, FsError, Ino, OpId, Result, Seq, SessionId};
use std::path::Path;

/// What an administrator can do about corrupt metadata in a data directory.
const CORRUPTION_HINT: &str =
    "restore a backup, or run `dfs-server salvage --data DIR` to give up what cannot be read";

/// Opens the store of a single server: a cache, a log, and the database at `path`. The caller holds
/// the data directory lock. Fails as [`SqliteStore::open`], or with `Io` if the log is corrupt.
pub fn open(path: &Path) -> Result<CachedStore<LoggedStore<SqliteStore>>> {
    Ok(CachedStore::new(LoggedStore::open(SqliteStore::open(path)?, path, logged::APPLY_BYTES)?))
}

/// Reads of single rows and short runs of them.
pub trait Read {
    /// An inode, including an unlinked one that is still open.
    fn inode(&self, ino: Ino) -> Result<Option<Inode>>;
    /// These inodes, in the same order. A remote store reads them in one round trip.
    fn inode_batch(&self, inos: &[Ino]) -> Result<Vec<Option<Inode>>> {
        inos.iter().map(|ino| self.inode(*ino)).collect()
    }
    /// The entries of `dir` with a cookie in `first..=last`, by cookie, at most `limit`.
    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>>;
    /// The directory entries that refer to an inode, in no particular order. Slow in a large store
    /// until [`MetaStore::index_names`] has run.
    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>>;
    /// All extended attributes of an inode, by name.
    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>>;
    /// The stripes of an inode with an index in `first..=last`, by index; holes have none.
    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>>;
    /// The stored reply of an operation (PROTOCOL 2.7).
    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>>;
    /// A named value of the configuration table.
    fn number(&self, name: &str) -> Result<Option<u64>>;
    /// At most `limit` [`records`] with a key from `from` on and below `to`, by key.
    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        let _ = (from, to, limit);
        Ok(Vec::new())
    }
    /// The point that the view with this number shows; `None` if the view has ended.
    fn point_of_view(&self, number: u64) -> Result<Option<records::Point>> {
        use records::{Point, Stored, Table, View};
        let get = |key: Vec<u8>| self.records(&key, &[&key[..], &[0]].concat(), 1);
        let Some((_, view)) = get(Table::View.key(&[number]))?.pop() else { return Ok(None) };
        let point = get(Table::Point.key(&[View::from_bytes(&view)?.point]))?.pop();
        point.map(|(_, point)| Point::from_bytes(&point)).transpose()
    }
}

/// The state that a name server loads before it serves.
#[derive(Debug, Default)]
pub struct Recovered {
    /// Sessions whose closing is not recorded.
    pub sessions: Vec<SessionRow>,
    /// The leases and locks that were revoked from those sessions.
    pub lost: Vec<LostRow>,
    /// Unlinked inodes that were open when the server stopped.
    pub orphans: Vec<Ino>,
    /// The hash key for directory cookies, generated when the store was created.
    pub cookie_key: [u8; 16],
    /// Number of inodes.
    pub inodes: u64,
}

/// A metadata store. Every method may block: briefly on the disk, or on a database server for as
/// long as it is unreachable.
pub trait MetaStore: Read + Send + Sync {
    /// Fails with `Retry` while other calls would wait for a database server. Never blocks.
    fn check_available(&self) -> Result<()> {
        Ok(())
    }
    /// What other servers have of the commits, as of the last second. Never blocks.
    fn standbys(&self) -> Standbys {
        Standbys::None
    }
    /// Fails or blocks as a commit would, but changes no row and keeps the position.
    #[doc(hidden)]
    fn probe_commit(&self) -> Result<()> {
        self.flush()?;
        // A store with a log applies it for this.
        self.inodes().map(drop)
    }
    /// The current leader epoch.
    fn epoch(&self) -> Result<u16>;
    /// Raises the leader epoch durably and returns the new one; every later commit with an older
    /// epoch fails with `StaleLeader`.
    fn raise_epoch(&self) -> Result<u16>;
    /// The sequence number of the last commit, if the store records it.
    fn last_seq(&self) -> Result<Option<Seq>> {
        Ok(None)
    }
    /// Reads the state that a new leader needs.
    fn recover(&self) -> Result<Recovered>;
    /// The current number of inodes. Cheap, because every commit maintains it.
    fn inodes(&self) -> Result<u64>;
    /// Applies a batch atomically. Fails with `StaleLeader` (`epoch` is not current), `NoSpace`,
    /// `Invalid` (a stripe out of order) or `Io`; a failed batch is not visible. After `Io` it is
    /// unknown whether the batch reached the disk: it may appear when the store is reopened, and
    /// the store may reject all changes until then.
    fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()>;
    /// Makes every applied batch survive a power loss.
    fn flush(&self) -> Result<()>;
    /// Makes every applied batch durable and leaves no recovery work for the next start.
    fn finish(&self) -> Result<()> {
        self.flush()
    }
    /// Like [`Read::inode`], but may ignore a commit that has not returned, even if other reads
    /// already see it. That saves a query for a directory whose entries change in quick succession.
    fn inode_before_commit(&self, ino: Ino) -> Result<Option<Inode>> {
        self.inode(ino)
    }
    /// Stripe 0 of each of these inodes, in the same order. A remote store reads them in one round
    /// trip.
    fn first_stripes(&self, inos: &[Ino]) -> Result<Vec<Option<Stripe>>> {
        let first = |ino: &Ino| Ok(self.stripes(*ino, 0, 0)?.pop().map(|(_, stripe)| stripe));
        inos.iter().map(first).collect()
    }
    /// The rows of those of `inos` that exist, with their stripes and the entries that refer to
    /// them, and with their extended attributes if `has_xattrs` is set. They are not a snapshot. A
    /// remote store reads each table in one round trip.
    fn rows_about(&self, inos: &[Ino]) -> Result<Batch> {
        let mut batch = Batch::default();
        for &ino in inos {
            let Some(row) = self.inode(ino)? else { continue };
            if row.attr.has_xattrs {
                let xattrs = self.xattrs(ino)?.into_iter();
                batch.xattrs.extend(xattrs.map(|(name, value)| ((ino, name), Some(value))));
            }
            let stripes = self.stripes(ino, 0, u64::MAX)?.into_iter();
            batch.stripes.extend(stripes.map(|(index, stripe)| ((ino, index), Some(stripe))));
            let names = self.names_of(ino)?.into_iter();
            batch.dentries.extend(names.map(|name| ((name.dir, name.cookie), Some(name))));
            batch.inodes.insert(ino, Some(row));
        }
        Ok(batch)
    }
    /// Reports that `count` inode numbers from `first` on have just been allocated, so that reads
    /// of their rows need no query until a batch writes such a row.
    fn note_unused(&self, first: Ino, count: u32) {
        let _ = (first, count);
    }
    /// Creates the index that makes [`Read::names_of`] fast, at a small cost per entry change.
    fn index_names(&self) -> Result<()> {
        Ok(())
    }
    /// Returns the space of deleted rows to the local disk, if that is `at_least` so many bytes.
    fn shrink(&self, at_least: u64) -> Result<()> {
        let _ = at_least;
        Ok(())
    }
    /// Calls `each` for every object that a present or past stripe refers to, in one read snapshot.
    fn each_object(&self, each: &mut dyn FnMut(ObjectName)) -> Result<()>;
    /// The reference counts of these objects, in the same order.
    fn counts(&self, names: &[ObjectName]) -> Result<Vec<Option<RefCount>>>;
    /// At most `limit` objects with a count of zero that sort after `after`, in order.
    fn garbage(
        &self,
        after: Option<ObjectName>,
        limit: usize,
    ) -> Result<Vec<(ObjectName, RefCount)>>;
    /// The values of the extended attribute `name` on at most `limit` inodes from `first` on,
    /// sorted by inode. It scans the attribute table, so it is meant for administrative listings.
    fn xattrs_named(&self, name: &[u8], first: Ino, limit: usize) -> Result<Vec<(Ino, Vec<u8>)>> {
        let _ = (name, first, limit);
        Err(FsError::new(Code::NotSupported, "this metadata store cannot list attributes"))
    }
    /// Calls `each` for every extent in an object and every reference count, in one read snapshot.
    fn each_reference(&self, each: &mut dyn FnMut(Reference)) -> Result<()>;
    /// Calls `each` for every directory entry, in one read snapshot.
    fn each_name(&self, each: &mut dyn FnMut(Dentry)) -> Result<()>;
    /// Calls `each` for all inodes, then entries, then stripes, in one read snapshot. An unreadable
    /// row is passed as an error.
    fn each_row(&self, each: &mut dyn FnMut(Result<Row>)) -> Result<()>;
    /// The bytes in use in its database on this machine's disk; 0 if it has none.
    fn local_bytes(&self) -> Result<u64> {
        Ok(0)
    }

    /// Writes a snapshot without client sessions to a new file that [`open`] accepts, and calls
    /// `each` for every object that the snapshot refers to. Fails with `NotSupported` if the store
    /// is not file-based, `NoSpace` or `Io`.
    fn copy_to(&self, path: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        let _ = each;
        let text = format!("cannot copy metadata to {}: it is not in a file", path.display());
        Err(FsError::new(Code::NotSupported, text))
    }
}

/// Encodes rows in the log record format.
pub fn pack(rows: &Batch) -> Vec<u8> {
    codec::encode(Seq(0), rows, |_| None)
}

/// The inverse of [`pack`]. Fails with `Io` if the bytes are malformed.
pub fn unpack(bytes: &[u8]) -> Result<Batch> {
    Ok(codec::decode(bytes)?.batch)
}

/// The configuration table names of the two halves of the cookie key.
const KEY: [&str; 2] = ["cookie_key.0", "cookie_key.1"];

/// Records in a batch the key from which its directory cookies were computed.
pub fn note_key(batch: &mut Batch, key: [u8; 16]) {
    for (name, half) in KEY.into_iter().zip(key.as_chunks().0) {
        batch.numbers.insert(name.into(), u64::from_le_bytes(*half));
    }
}

/// The key recorded by [`note_key`], if any.
pub fn key_of(batch: &Batch) -> Option<[u8; 16]> {
    let halves = KEY.map(|name| batch.numbers.get(name).map(|half| half.to_le_bytes()));
    <[u8; 16]>::try_from([halves[0]?, halves[1]?].concat()).ok()
}

/// The error for a row that no release could have written.
fn corrupt_row(row: impl std::fmt::Display) -> FsError {
    FsError::new(Code::Io, format!("metadata store: {row} is damaged"))
}

// Names of earlier releases.
#[doc(hidden)]
pub use {CachedStore as Recent, LoggedStore as Logged};
