//! The state that a daemon leaves to its successor on a mount with `-o restart`
//! (`docs/internals/design/restart.md`).
//!
//! It is a [`Table`] in a memory file that outlives the daemon. Each component writes its entries
//! before the kernel or the server can act on them. [`Takeover`](crate::vfs::Takeover) reads them.

mod handles;
mod log;
mod requests;

pub(crate) use handles::{HandleEntry, Loss, StaleRanges, VersionEntry};
pub use requests::Outcome;

use log::Log;
use parking_lot::Mutex;
use prost::Message;
use std::fs::File;
use std::io;
use std::sync::Arc;

/// The kinds of entries, each with the two numbers of its [`Key`] and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// The session.
    Session = 1,
    /// The mount's root inode.
    Root = 2,
    /// The number of successors so far.
    Successors = 3,
    /// Present if directories are synchronous.
    Dirsync = 4,
    /// By handle: an open file.
    File = 5,
    /// By handle: an open directory.
    Directory = 6,
    /// By handle and kind of loss: present if the handle fails.
    Lost = 7,
    /// By inode: attributes that wait for the next commit.
    Staged = 8,
    /// By inode: present if the file has no name and may get one.
    Linkable = 9,
    /// By inode and owner: record locks.
    Locks = 10,
    /// By inode: the error for the next `fsync`.
    Refusal = 11,
    /// By the kernel's ID: a request that may have had its effect.
    Request = 12,
    /// By user ID: the location of a Kerberos ticket.
    User = 13,
    /// The driver's, by handle and owner: the inode on which the owner may have locks.
    LockOwner = 14,
    /// The driver's, by thread and process: a thread that has raised events.
    ReplayThread = 15,
    /// The driver's, by inode: its names in the kernel.
    KnownInode = 16,
    /// The driver's: what the kernel has offered at the mount.
    Connection = 17,
    /// The driver's, by the kernel's ID: a request that waits.
    Waiting = 18,
    /// The driver's: a recent ID of a request.
    RecentRequest = 19,
    /// By inode and a serial number: present while the kernel may have pages of another version.
    StalePages = 20,
    /// By handle: the names in a listing whose positions the client has chosen.
    LocalNames = 21,
    /// By inode: the version and size of an open file that may be mapped, or that has changed.
    Version = 22,
    /// The last known attributes and extended attributes of the mount's root.
    MountPoint = 23,
    /// The last known totals of that.
    Totals = 24,
    /// The entries that the recovery area had at the start of the mount, one name per line.
    EarlierEntries = 25,
    /// The highest inode number that the kernel has been given.
    HighestInode = 26,
    /// By handle: the content version that its writes build on.
    Base = 29,
    /// By inode and owner: record locks that were lost and not released.
    LostLocks = 30,
    /// By inode and offset: the hash of a page that the kernel has in strict mode, without stores.
    MappedPage = 31,
    /// Likewise, with the stores that are being committed.
    StoredPage = 32,
    /// By inode and owner: present if an unlock must report a refused page.
    RefusedPage = 33,
    /// Present if the kernel does not check permissions.
    ChecksPermissions = 34,
    /// By inode and owner: the program that relies on exclusive locks.
    Hold = 45,
    /// By inode: the ID of a lock right, until the server has confirmed its return.
    LockRight = 50,
}

/// Identifies an entry. Unused numbers are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key(pub Kind, pub u64, pub u64);

impl Kind {
    /// The key of a kind that has one entry.
    pub fn only(self) -> Key {
        Key(self, 0, 0)
    }

    /// The key of a kind that has one number.
    pub fn of(self, number: u64) -> Key {
        Key(self, number, 0)
    }
}

/// The table of one mount. The default one stores nothing and costs nothing. Its lock is the last in
/// every lock order.
#[derive(Clone, Debug, Default)]
pub struct Table(Option<Arc<Mutex<Log>>>);

/// Removes its entry when it is dropped.
pub(crate) struct Mark(pub(crate) Table, pub(crate) Key);

impl Drop for Mark {
    fn drop(&mut self) {
        self.0.remove(self.1);
    }
}

impl Table {
    /// Opens the table in `file`, which is empty at first. Fails if it is corrupt.
    pub fn open(file: File) -> io::Result<Table> {
        Ok(Table(Some(Arc::new(Mutex::new(Log::open(file)?)))))
    }

    /// Whether it stores anything.
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Sets an entry. It survives a kill once this has returned.
    pub fn put<M: Message>(&self, key: Key, value: impl FnOnce() -> M) {
        if let Some(log) = &self.0 {
            let value = value().encode_to_vec();
            log.lock().put(key.into(), value);
        }
    }

    /// Adds an empty entry with an unused second number, until the result is dropped.
    pub(crate) fn mark(&self, kind: Kind, first: u64) -> Option<Mark> {
        let mut log = self.0.as_ref()?.lock();
        let mut keys = (0..).map(|serial| Key(kind, first, serial));
        let key = keys.find(|key| !log.entries().contains_key(&(*key).into()))?;
        log.put(key.into(), Vec::new());
        Some(Mark(self.clone(), key))
    }

    /// Removes an entry, if it exists.
    pub fn remove(&self, key: Key) {
        self.0.iter().for_each(|log| log.lock().remove(key.into(), true));
    }

    /// Like [`remove`](Table::remove) without a system call, for an entry that a successor ignores.
    pub fn remove_later(&self, key: Key) {
        self.0.iter().for_each(|log| log.lock().remove(key.into(), false));
    }

    /// The value of an entry.
    pub fn get<M: Message + Default>(&self, key: Key) -> Option<M> {
        M::decode(self.0.as_ref()?.lock().entries().get(&key.into())?.as_slice()).ok()
    }

    /// The keys of a kind with this first number.
    pub fn keys(&self, kind: Kind, first: u64) -> Vec<Key> {
        let Some(log) = self.0.as_ref().map(|log| log.lock()) else { return Vec::new() };
        let range = Key(kind, first, 0).into()..=log::RawKey::from(Key(kind, first, u64::MAX));
        log.entries().range(range).map(|(key, _)| Key(kind, first, key.2)).collect()
    }

    /// All entries of a kind, in the order of their keys.
    pub fn all<M: Message + Default>(&self, kind: Kind) -> Vec<(Key, M)> {
        let Some(log) = self.0.as_ref().map(|log| log.lock()) else { return Vec::new() };
        let range = Key(kind, 0, 0).into()..=log::RawKey::from(Key(kind, u64::MAX, u64::MAX));
        let decode = |(&(_, first, second), value): (_, &Vec<u8>)| {
            Some((Key(kind, first, second), M::decode(value.as_slice()).ok()?))
        };
        log.entries().range(range).filter_map(decode).collect()
    }
}

impl From<Key> for log::RawKey {
    fn from(Key(kind, first, second): Key) -> log::RawKey {
        (kind as u8, first, second)
    }
}
