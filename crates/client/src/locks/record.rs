//! The file `locks` in the cache directory, which lists the exclusive locks for the next mount.
//!
//! A program can outlive its mount, and reach the file by its path on the next one. There, its lock
//! counts as lost until it closes its old descriptor. No program outlives the machine, so the file
//! is never synced.

use super::detached::{self, FileId};
use dfs_core::Ino;
use dfs_core::lock::Kind;
use dfs_core::name::Name;
use dfs_proto::{convert, v1};
use prost::Message;
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// The size of a slot, which has a length-delimited [`Entry`]. The length 0 marks a free one.
const SLOT: usize = 512;

/// The exclusive locks of one owner on one file.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    /// One lock that spans them all.
    #[prost(message, required, tag = "1")]
    pub(super) lock: v1::ReclaimLock,
    /// The device number of the mount.
    #[prost(string, tag = "2")]
    device: String,
    #[prost(uint64, tag = "3")]
    dir: u64,
    /// Empty if it is unknown.
    #[prost(bytes, tag = "4")]
    name: Vec<u8>,
}

impl Entry {
    pub(super) fn place(&self) -> Option<(Ino, Name)> {
        Some((Ino(self.dir), Name::new(self.name.as_slice()).ok()?))
    }

    /// Any process can have inherited the lock of an open file.
    fn may_belong_to(&self, pid: u32, files: &HashSet<FileId>) -> bool {
        let is_inheritable = convert::lock_kind_from(self.lock.kind()) != Kind::Process;
        (is_inheritable || self.lock.pid == pid)
            && files.contains(&(self.device.clone(), self.lock.ino))
    }
}

/// A lock of an earlier mount.
#[derive(Debug)]
struct Earlier {
    slot: usize,
    entry: Entry,
    /// A process that relied on it at the last search.
    holder: u32,
}

#[derive(Debug)]
pub(super) struct Record {
    file: File,
    device: String,
    /// The slots and entries of this mount, by inode and owner.
    own: HashMap<(Ino, u64), (usize, Entry)>,
    earlier: Vec<Earlier>,
    free: Vec<usize>,
    has_failed: bool,
}

impl Record {
    /// Opens the file for the mount with this device number. An earlier daemon of the same mount
    /// has left the entries whose inode and owner satisfy `is_own`.
    pub(super) fn open(
        cache: &Path,
        device: &str,
        is_own: impl Fn((Ino, u64)) -> bool,
    ) -> io::Result<Record> {
        let (mut options, mut bytes) = (File::options(), Vec::new());
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut file = options.open(cache.join("locks"))?;
        file.read_to_end(&mut bytes)?;
        let (own, earlier, free, has_failed) = Default::default();
        let mut record = Record { file, device: device.to_owned(), own, earlier, free, has_failed };
        for (slot, bytes) in bytes.chunks(SLOT).enumerate() {
            let entry = Entry::decode_length_delimited(bytes).unwrap_or_default();
            let key = (Ino(entry.lock.ino), entry.lock.owner);
            if entry.device.is_empty() {
                record.free.push(slot);
            } else if entry.device != device {
                record.earlier.push(Earlier { slot, entry, holder: 0 });
            } else if is_own(key) && !record.own.contains_key(&key) {
                record.own.insert(key, (slot, entry));
            } else {
                // The kernel reuses a device number only when all its files are closed.
                record.release(slot);
            }
        }
        if !record.earlier.is_empty() {
            record.search_holders();
        }
        Ok(record)
    }

    /// Replaces the entry of the lock's owner.
    pub(super) fn put(&mut self, lock: v1::ReclaimLock, place: Option<(Ino, Name)>) {
        let place = place.map(|(dir, name)| (dir.0, name.as_bytes().to_vec()));
        let (key, (dir, name)) = ((Ino(lock.ino), lock.owner), place.unwrap_or_default());
        let entry = Entry { lock, device: self.device.clone(), dir, name };
        let slot = match self.own.get(&key) {
            Some((_, old)) if *old == entry => return,
            Some((slot, _)) => *slot,
            None => self.free.pop().unwrap_or(self.own.len() + self.earlier.len()),
        };
        self.write(slot, &entry.encode_length_delimited_to_vec());
        self.own.insert(key, (slot, entry));
    }

    pub(super) fn remove(&mut self, key: (Ino, u64)) {
        if let Some((slot, _)) = self.own.remove(&key) {
            self.release(slot);
        }
    }

    /// The locks of earlier mounts. Their holders may have ended since the last search.
    pub(super) fn earlier(&self) -> impl Iterator<Item = &Entry> {
        self.earlier.iter().map(|it| &it.entry)
    }

    /// Drops those on an inode if no process relies on them any more.
    pub(super) fn revalidate(&mut self, ino: Ino) {
        let mut locks = self.earlier.iter().filter(|it| it.entry.lock.ino == ino.0);
        if !locks.all(|it| it.entry.may_belong_to(it.holder, &detached::files_of(it.holder))) {
            self.search_holders();
        }
    }

    fn search_holders(&mut self) {
        let open = Vec::from_iter(detached::processes().map(|pid| (pid, detached::files_of(pid))));
        for lock in std::mem::take(&mut self.earlier) {
            match open.iter().find(|(pid, files)| lock.entry.may_belong_to(*pid, files)) {
                Some(&(holder, _)) => {
                    if holder != lock.holder {
                        let name = lock.entry.name.escape_ascii();
                        tracing::warn!(pid = holder, %name, "a program has lost its lock with an earlier mount, and must close the file");
                    }
                    self.earlier.push(Earlier { holder, ..lock });
                }
                None => self.release(lock.slot),
            }
        }
    }

    fn release(&mut self, slot: usize) {
        self.write(slot, &[0]);
        self.free.push(slot);
    }

    /// Locks must keep working on a full or failed disk.
    fn write(&mut self, slot: usize, bytes: &[u8]) {
        if let Err(error) = self.file.write_all_at(bytes, (slot * SLOT) as u64)
            && !std::mem::replace(&mut self.has_failed, true)
        {
            tracing::warn!(%error, "cannot record a lock for the next mount");
        }
    }
}
