//! The table `record`: ordered keys and values for history, quotas and members
//! (`docs/internals/formats.md`). A key is one byte for its [`Table`], followed by big-endian
//! numbers. The keys of [past rows](super::past) start with `h` and `i`.

#[doc(hidden)]
pub use super::codec::records::Era;
pub use super::codec::records::{
    Anchor, Point, Removal, Schedule, Settings, Snapshot, Stored, Totals, View,
};

use super::codec::attr::{KINDS, store_kind};
use super::codec::records::{StoredLimits, StoredUsage};
use super::{Read, Record, corrupt_row};
use dfs_core::attr::Kind;
use dfs_core::quota::{Account, Limits, Usage};
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};
use parking_lot::Mutex;

/// Records in one read of a scan.
pub const PAGE: usize = 256;
/// The estimated space of a record and its index entries, without file data.
pub const OVERHEAD: u64 = 256;

/// A kind of record. The server keeps those with an upper-case letter in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Table {
    /// The one [`Settings`].
    Settings = b'C',
    /// The eras of the clock by their first ID.
    Era = b'E',
    /// The number of views that were ever created.
    ViewCount = b'N',
    /// [`Point`]s by ID.
    Point = b'P',
    /// [`Limits`] by account.
    Quota = b'Q',
    /// [`Schedule`]s by the directory of their anchor.
    Schedule = b'S',
    /// [`View`]s by number.
    View = b'V',
    /// The one [`Totals`].
    Totals = b'Z',
    /// The groups of inodes whose copy in the file stores is outdated, by round and group.
    ChangedGroup = b'c',
    /// The IDs of the [`Removal`]s in each directory, by the hash of their names.
    RemovalIn = b'd',
    /// Inodes whose final rows the trash may no longer need, each with a unique number.
    Released = b'f',
    /// The IDs of the [`Removal`]s of each inode.
    RemovalOf = b'k',
    /// The members that may authenticate, by the fingerprint of the CA and their names.
    Member = b'm',
    /// The [`Limits`] that removed directories had, by inode.
    RemovedQuota = b'q',
    /// [`Removal`]s by ID, in the order in which they happened.
    Removal = b't',
    /// [`Usage`] by account; missing if it is zero.
    Usage = b'u',
}

impl Table {
    /// The key, or start of keys, with these numbers.
    pub fn key(self, numbers: &[u64]) -> Vec<u8> {
        [self as u8].into_iter().chain(numbers.iter().flat_map(|n| n.to_be_bytes())).collect()
    }

    /// Whether a key belongs to this table.
    pub fn has(self, key: &[u8]) -> bool {
        key.first() == Some(&(self as u8))
    }

    /// The key of an account.
    pub fn key_of(self, account: Account) -> Vec<u8> {
        self.key(&match account {
            Account::Directory(dir) => [0, dir.0],
            Account::User(uid) => [1, uid.into()],
            Account::Group(gid) => [2, gid.into()],
        })
    }
}

/// The number at `index` in a key. Fails with `Io`.
pub fn number_in(key: &[u8], index: usize) -> Result<u64> {
    let bytes = key.get(1 + 8 * index..).and_then(<[u8]>::first_chunk);
    bytes.map(|bytes| u64::from_be_bytes(*bytes)).ok_or_else(|| corrupt_row("the key of a record"))
}

/// The inverse of [`Table::key_of`]. Fails with `Io`.
pub fn account_in(key: &[u8]) -> Result<Account> {
    let id = number_in(key, 1)?;
    Ok(match number_in(key, 0)? {
        0 => Account::Directory(Ino(id)),
        1 => Account::User(id as u32),
        _ => Account::Group(id as u32),
    })
}

/// The lowest key that follows all keys that start with `prefix`.
pub fn end_of(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX).expect("a key starts with a letter");
    [&prefix[..last], &[prefix[last] + 1]].concat()
}

/// The value of a record.
pub fn get(store: &dyn Read, key: &[u8]) -> Result<Option<Vec<u8>>> {
    Ok(store.records(key, &[key, &[0]].concat(), 1)?.pop().map(|(_, value)| value))
}

/// Reads the records whose keys start with a prefix, page by page. The pages are not one snapshot.
#[derive(Clone, Debug)]
pub struct Scan {
    from: Vec<u8>,
    to: Vec<u8>,
}

impl Scan {
    /// Starts at the first such record.
    pub fn new(prefix: Vec<u8>) -> Scan {
        Scan { to: end_of(&prefix), from: prefix }
    }

    /// Reads the records from one key up to another.
    #[doc(hidden)]
    pub fn between(from: Vec<u8>, to: Vec<u8>) -> Scan {
        Scan { from, to }
    }

    /// Reads all records.
    pub fn all() -> Scan {
        Scan { from: Vec::new(), to: vec![u8::MAX] }
    }

    /// Reads the records that the server keeps in memory.
    pub fn catalog() -> Scan {
        Scan { from: vec![b'A'], to: end_of(b"Z") }
    }

    /// The next records; empty at the end.
    pub fn page(&mut self, store: &dyn Read, limit: usize) -> Result<Vec<Record>> {
        let page = store.records(&self.from, &self.to, limit)?;
        self.from = match page.last().filter(|_| page.len() == limit) {
            Some((last, _)) => [last.as_slice(), &[0]].concat(),
            None => self.to.clone(),
        };
        Ok(page)
    }

    /// Whether the last page has been read.
    pub fn is_done(&self) -> bool {
        self.from >= self.to
    }

    /// Calls `each` for all remaining records.
    pub fn each(
        mut self,
        store: &dyn Read,
        mut each: impl FnMut(Vec<u8>, Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        while !self.is_done() {
            self.page(store, PAGE)?.into_iter().try_for_each(|(key, value)| each(key, value))?;
        }
        Ok(())
    }
}

/// Reads the first records with a prefix for a task that deletes them, page by page.
///
/// Deleted records stay in the database until the metadata log is applied. A scan from the start
/// would read all of them again for each page.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Queue {
    /// The first key of the previous page.
    head: Mutex<Vec<u8>>,
}

impl Queue {
    /// At most `limit` records, by key. If they are fewer, there are no others with this prefix.
    pub fn page(&self, store: &dyn Read, prefix: Vec<u8>, limit: usize) -> Result<Vec<Record>> {
        let mut head = self.head.lock();
        let mut page = Vec::new();
        if head.starts_with(&prefix) {
            page = store.records(&head, &end_of(&prefix), limit)?;
        }
        if page.len() < limit {
            page = Scan::new(prefix).page(store, limit)?;
        }
        *head = page.first().map(|(key, _)| key.clone()).unwrap_or_default();
        Ok(page)
    }
}

/// The stored form of a time.
pub fn nanos(time: Timestamp) -> i64 {
    time.as_nanos().clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// The inverse of [`nanos`].
pub fn time(nanos: i64) -> Timestamp {
    const SECOND: i64 = 1_000_000_000;
    Timestamp { seconds: nanos.div_euclid(SECOND), nanos: nanos.rem_euclid(SECOND) as u32 }
}

/// The value of a record of usage; `None` if it is zero.
pub fn store_usage(usage: Usage) -> Option<Vec<u8>> {
    let Usage { bytes, inodes, directories } = usage;
    (usage != Usage::default()).then(|| StoredUsage { bytes, inodes, directories }.to_bytes())
}

/// The inverse of [`store_usage`]. Fails with `Io`.
pub fn load_usage(value: Option<&[u8]>) -> Result<Usage> {
    let StoredUsage { bytes, inodes, directories } = Stored::from_bytes(value.unwrap_or_default())?;
    Ok(Usage { bytes, inodes, directories })
}

/// The usage of an account.
pub fn usage(store: &dyn Read, account: Account) -> Result<Usage> {
    load_usage(get(store, &Table::Usage.key_of(account))?.as_deref())
}

/// The value of a record of limits; `None` if there are none.
pub fn store_limits(limits: Limits) -> Option<Vec<u8>> {
    let Limits { bytes, inodes } = limits;
    (limits != Limits::default()).then(|| StoredLimits { bytes, inodes }.to_bytes())
}

/// The inverse of [`store_limits`]. Fails with `Io`.
pub fn load_limits(value: &[u8]) -> Result<Limits> {
    StoredLimits::from_bytes(value).map(|StoredLimits { bytes, inodes }| Limits { bytes, inodes })
}

/// The limits that a directory had when it was removed, if any.
#[doc(hidden)]
pub fn removed_limits(store: &dyn Read, dir: Ino) -> Result<Option<Limits>> {
    get(store, &Table::RemovedQuota.key(&[dir.0]))?.map(|value| load_limits(&value)).transpose()
}

impl Point {
    /// Whether the tree, or a part of it, can be read at this point.
    pub fn is_retained(&self) -> bool {
        !self.dropped && (self.automatic || self.snapshot.is_some())
    }

    /// Whether it is a snapshot that a user has taken or scheduled.
    pub fn is_named(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.expires == 0)
    }

    /// The directory whose contents it retains.
    pub fn scope(&self) -> Ino {
        self.snapshot.as_ref().map_or(Ino::ROOT, |snapshot| Ino(snapshot.anchor.dir))
    }
}

impl Totals {
    /// Adds the bytes of a past row at `point`.
    pub fn add_row(&mut self, point: &Point, bytes: i64) {
        let total =
            if point.snapshot.is_some() { &mut self.snapshots } else { &mut self.automatic };
        *total = total.wrapping_add(bytes);
    }

    /// The sum of two changes, or of totals and a change.
    #[must_use]
    pub fn plus(self, other: Totals) -> Totals {
        Totals {
            automatic: self.automatic.wrapping_add(other.automatic),
            snapshots: self.snapshots.wrapping_add(other.snapshots),
            trash: self.trash.wrapping_add(other.trash),
        }
    }
}

impl Removal {
    /// The stored number of a kind.
    pub fn number_of(kind: Kind) -> u32 {
        store_kind(kind)
    }

    /// The kind of its inode.
    pub fn inode_kind(&self) -> Kind {
        KINDS.get(self.kind as usize).copied().unwrap_or(Kind::File)
    }

    /// The number that stands for a name in [`Table::RemovalIn`].
    #[doc(hidden)]
    pub fn hash_of(name: &[u8]) -> u64 {
        crc32c::crc32c(name).into()
    }

    /// The keys that index the removal with this ID.
    #[doc(hidden)]
    pub fn index_keys(&self, id: u64) -> [Vec<u8>; 2] {
        let by_name = Table::RemovalIn.key(&[self.dir, Removal::hash_of(&self.name), id]);
        [Table::RemovalOf.key(&[self.ino, id]), by_name]
    }

    /// What it adds to [`Totals::trash`].
    pub fn cost(&self) -> i64 {
        self.bytes.saturating_add(2 * OVERHEAD).cast_signed()
    }
}
