//! Durable metadata: typed rows, read one by one and changed in atomic batches.
//!
//! The name server is the only writer. Its unit is [`MetaStore::commit`]: one batch, conditional on
//! the leader epoch, applied whole or not at all (PROTOCOL 6.6). Reads see the last applied batch.
//! Nothing here knows the rules of a file system; those are in `nameserver/op`.

mod batch;
pub mod checksum;
pub(crate) mod codec;
mod files;
mod logged;
mod memory;
pub mod number_names;
pub(crate) mod postgres;
mod recent;
mod rows;
mod salvage;
mod sqlite;
#[cfg(test)]
pub(crate) mod suite;

pub use batch::{Batch, Overlay};
pub use logged::Logged;
pub use memory::MemoryStore;
pub use postgres::{Divergence, PostgresControl, PostgresStore, redact};
pub use recent::Recent;
pub use rows::{
    COOKIES_PER_HASH, Dentry, Inode, LostRow, Reference, Row, SessionRow, Stripe, cookie_base,
};
pub use salvage::salvage;
pub use sqlite::SqliteStore;

use dfs_core::extent::ObjectName;
use dfs_core::refcount::RefCount;
use dfs_core::{Code, FsError, Ino, OpId, Result, Seq, SessionId};
use std::path::Path;

/// What an administrator can do about corrupt metadata in a data directory.
const WAY_OUT: &str =
    "restore a backup, or run `dfs-server salvage --data DIR` to give up what cannot be read";

/// The store of a server: a log, the database at `path` behind it, and what was used lately in
/// memory. The caller holds the lock of the folder. Errors: those of [`SqliteStore::open`]; `Io` for a
/// damaged log.
pub fn open(path: &Path) -> Result<Recent<Logged<SqliteStore>>> {
    Ok(Recent::new(Logged::open(SqliteStore::open(path)?, path, logged::APPLY_BYTES)?))
}

/// When a commit may be answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// After it survives a power loss.
    Strict,
    /// After it survives the death of this process; `flush` makes it survive a power loss.
    Relaxed,
}

/// Reads of single rows and short runs of them.
pub trait Read {
    /// An inode, also one without names that is still held open.
    fn inode(&self, ino: Ino) -> Result<Option<Inode>>;
    /// These inodes, in the same order. A remote store reads them in one round trip.
    fn inode_batch(&self, inos: &[Ino]) -> Result<Vec<Option<Inode>>> {
        inos.iter().map(|ino| self.inode(*ino)).collect()
    }
    /// The entries of `dir` with a cookie in `first..=last`, by cookie, at most `limit`.
    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>>;
    /// The entries that lead to an inode, in no particular order. Slow in a large store until
    /// [`MetaStore::index_names`].
    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>>;
    /// All extended attributes of an inode, by name.
    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>>;
    /// The stripes of an inode with an index in `first..=last`, by index; holes have none.
    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>>;
    /// The stored answer of an operation (PROTOCOL 2.7).
    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>>;
    /// A number kept under a name in the configuration table.
    fn number(&self, name: &str) -> Result<Option<u64>>;
}

/// What a name server must know before it serves.
#[derive(Debug, Default)]
pub struct Recovered {
    /// Sessions whose closing is not recorded.
    pub sessions: Vec<SessionRow>,
    /// What was taken from them by force.
    pub lost: Vec<LostRow>,
    /// Inodes without names: held open when the server stopped.
    pub orphans: Vec<Ino>,
    /// Key of the hash behind directory cookies, made when the store was.
    pub cookie_key: [u8; 16],
    /// Number of inodes.
    pub inodes: u64,
}

/// A store of metadata. Every method may block: on the disk for a moment, on a database server for
/// as long as that is unreachable.
pub trait MetaStore: Read + Send + Sync {
    /// Fails with `Retry` while other calls would wait for a database server. Never blocks.
    fn check_available(&self) -> Result<()> {
        Ok(())
    }
    /// The present leader epoch.
    fn epoch(&self) -> Result<u16>;
    /// Raises the leader epoch durably and returns the new one; every later commit with an older
    /// epoch fails with `StaleLeader`.
    fn raise_epoch(&self) -> Result<u16>;
    /// Reads what a new leader must know.
    fn recover(&self) -> Result<Recovered>;
    /// Number of inodes now. Cheap: every commit keeps it.
    fn inodes(&self) -> Result<u64>;
    /// Applies a batch whole or not at all. Fails with `StaleLeader` (`epoch` is not the present
    /// one), `NoSpace`, `Invalid` (a stripe out of order) or `Io`; after a failure nothing of it is
    /// visible. After `Io` it may still turn up when the store is opened again: whether it reached
    /// the disk is unknown, and the store may refuse all further changes until then.
    fn commit(&self, epoch: u16, seq: Seq, batch: &Batch, durability: Durability) -> Result<()>;
    /// Makes every applied batch survive a power loss.
    fn flush(&self) -> Result<()>;
    /// Makes every applied batch survive a power loss and leaves nothing to do for the next start.
    fn finish(&self) -> Result<()> {
        self.flush()
    }
    /// Makes [`Read::names_of`] fast from now on, for which every change of a name takes a little longer.
    fn index_names(&self) -> Result<()> {
        Ok(())
    }
    /// Calls `each` for every object that a stripe refers to, as of one moment.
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
    /// Calls `each` for every name of every directory, as of one moment.
    fn each_name(&self, each: &mut dyn FnMut(Dentry)) -> Result<()>;
    /// Calls `each` for every row of the tree, as of one moment: inodes, then names, then stripes. One
    /// that cannot be read is an error in its place.
    fn each_row(&self, each: &mut dyn FnMut(Result<Row>)) -> Result<()>;
    /// Writes what the store holds at one moment into a new file, which [`open`] takes for a store that
    /// never had a client, and calls `each` for every object that a stripe of it refers to. Fails with
    /// `NotSupported` if the store is in no file, `NoSpace` or `Io`.
    fn copy_to(&self, path: &Path, each: &mut dyn FnMut(ObjectName)) -> Result<()> {
        let _ = each;
        let text = format!("the metadata is not in a file, to be copied to {}", path.display());
        Err(FsError::new(Code::NotSupported, text))
    }
}

/// Rows as bytes, in the form that the log has.
pub fn pack(rows: &Batch) -> Vec<u8> {
    codec::encode(Seq(0), rows, |_| None)
}

/// The rows of such bytes. Fails with `Io` if no rows have them.
pub fn unpack(bytes: &[u8]) -> Result<Batch> {
    Ok(codec::decode(bytes)?.batch)
}

/// How the halves of the key of cookies are called among numbers.
const KEY: [&str; 2] = ["cookie_key.0", "cookie_key.1"];

/// Notes the key behind the cookies of the names in a batch.
pub fn note_key(batch: &mut Batch, key: [u8; 16]) {
    for (name, half) in KEY.into_iter().zip(key.as_chunks().0) {
        batch.numbers.insert(name.into(), u64::from_le_bytes(*half));
    }
}

/// That key, if it was noted.
pub fn key_of(batch: &Batch) -> Option<[u8; 16]> {
    let halves = KEY.map(|name| batch.numbers.get(name).map(|half| half.to_le_bytes()));
    <[u8; 16]>::try_from([halves[0]?, halves[1]?].concat()).ok()
}

/// A row that no version of this program has written.
fn damaged(row: impl std::fmt::Display) -> FsError {
    FsError::new(Code::Io, format!("metadata store: {row} is damaged"))
}
