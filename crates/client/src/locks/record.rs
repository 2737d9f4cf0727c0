//! The record of a mount's exclusive locks for later mounts: a file named by its device number.
//!
//! A program can outlive its mount, and reach the file by its path on the next one. There, its lock
//! counts as lost until it closes its old descriptor. No program outlives the machine, so the
//! records are in the runtime directory. Only its own mount changes a record.

use super::detached;
use dfs_core::Ino;
use dfs_core::lock::Kind;
use dfs_core::name::Name;
use dfs_proto::{convert, v1};
use prost::Message;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, SystemTime};

/// The longest wait for a search. Inspecting a process can block while that waits for this mount.
const SEARCH_WAIT: Duration = Duration::from_secs(1);

/// The size of a slot, which has a length-delimited [`Entry`]. The length 0 marks a free one.
const SLOT: usize = 512;

/// The suffix of a record that is being created.
const NEW: &str = ".new";

/// The exclusive locks of one owner on one file.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    /// One lock that spans them all.
    #[prost(message, required, tag = "1")]
    pub(super) lock: v1::ReclaimLock,
    /// 0 if the server has not reported its ID.
    #[prost(uint64, tag = "5")]
    file_system: u64,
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
    fn may_belong_to(&self, pid: u32) -> bool {
        convert::lock_kind_from(self.lock.kind()) != Kind::Process || self.lock.pid == pid
    }
}

/// A lock of an earlier mount.
#[derive(Clone, Debug)]
struct Earlier {
    entry: Entry,
    device: String,
    /// When its record last changed.
    recorded: SystemTime,
    /// A process that relied on it at the last search.
    holder: u32,
}

#[derive(Debug)]
pub(super) struct Record {
    file: File,
    file_system: u64,
    /// The slots and entries of this mount, by inode and owner.
    own: HashMap<(Ino, u64), (usize, Entry)>,
    earlier: Vec<Earlier>,
    /// The result of a running search: a holder for each of `earlier`.
    search: Option<Receiver<Vec<Option<u32>>>>,
    free: Vec<usize>,
    has_failed: bool,
}

impl Record {
    /// Creates the record of the mount with this device number. An earlier daemon of the same mount
    /// has left the entries whose inode and owner satisfy `is_own`.
    pub(super) fn open(
        directory: &Path,
        device: &str,
        file_system: u64,
        is_own: impl Fn((Ino, u64)) -> bool,
    ) -> io::Result<Record> {
        let (mut inherited, mut earlier, attached) =
            (Vec::new(), Vec::new(), detached::attached_devices());
        for file in fs::read_dir(directory)? {
            let file = file?;
            let name = file.file_name().to_string_lossy().into_owned();
            if name == device {
                // The kernel reuses a device number only when all its files are closed.
                inherited = read(&file.path())?;
            } else if !attached.contains(&name) && !name.ends_with(NEW) {
                let (entries, recorded) = (read(&file.path())?, file.metadata()?.modified()?);
                let entries = entries.into_iter().filter(|it| it.file_system == file_system);
                earlier.extend(entries.map(|entry| Earlier {
                    entry,
                    device: name.clone(),
                    recorded,
                    holder: 0,
                }));
            }
        }
        // The daemon that had this number before may still be writing to its file.
        let new = directory.join(format!("{device}{NEW}"));
        let file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        let (own, search, free, has_failed) = Default::default();
        let mut record = Record { file, file_system, own, earlier, search, free, has_failed };
        for entry in inherited.into_iter().filter(|it| is_own((Ino(it.lock.ino), it.lock.owner))) {
            record.put(entry.lock, entry.place());
        }
        fs::rename(new, directory.join(device))?;
        if !record.earlier.is_empty() {
            record.search_holders();
        }
        Ok(record)
    }

    /// Replaces the entry of the lock's owner.
    pub(super) fn put(&mut self, lock: v1::ReclaimLock, place: Option<(Ino, Name)>) {
        let place = place.map(|(dir, name)| (dir.0, name.as_bytes().to_vec()));
        let (key, (dir, name)) = ((Ino(lock.ino), lock.owner), place.unwrap_or_default());
        let entry = Entry { lock, file_system: self.file_system, dir, name };
        let slot = match self.own.get(&key) {
            Some((_, old)) if *old == entry => return,
            Some((slot, _)) => *slot,
            None => self.free.pop().unwrap_or(self.own.len()),
        };
        self.write(slot, &entry.encode_length_delimited_to_vec());
        self.own.insert(key, (slot, entry));
    }

    pub(super) fn remove(&mut self, key: (Ino, u64)) {
        if let Some((slot, _)) = self.own.remove(&key) {
            self.write(slot, &[0]);
            self.free.push(slot);
        }
    }

    /// The locks of earlier mounts. Their holders may have ended since the last search.
    pub(super) fn earlier(&self) -> impl Iterator<Item = &Entry> {
        self.earlier.iter().map(|it| &it.entry)
    }

    /// The same, each with the device number of its mount.
    pub(super) fn earlier_with_devices(&self) -> impl Iterator<Item = (&Entry, &str)> {
        self.earlier.iter().map(|it| (&it.entry, it.device.as_str()))
    }

    /// Drops those on an inode if no process relies on them any more.
    pub(super) fn revalidate(&mut self, ino: Ino) {
        if self.earlier().any(|it| it.lock.ino == ino.0) {
            self.search_holders();
        }
    }

    /// All locks stay if the search fails or takes long. The next call continues it.
    fn search_holders(&mut self) {
        let search = self.search.take().unwrap_or_else(|| {
            let ((result, search), locks) = (mpsc::sync_channel(1), self.earlier.clone());
            let thread = thread::Builder::new().name("dfs-holders".to_owned());
            if let Err(error) = thread.spawn(move || result.send(holders(&locks))) {
                tracing::warn!(%error, "cannot search for the holders of lost locks");
            }
            search
        });
        match search.recv_timeout(SEARCH_WAIT) {
            Ok(holders) => self.set_holders(holders),
            Err(RecvTimeoutError::Timeout) => self.search = Some(search),
            Err(RecvTimeoutError::Disconnected) => {}
        }
    }

    fn set_holders(&mut self, holders: Vec<Option<u32>>) {
        for (lock, holder) in std::mem::take(&mut self.earlier).into_iter().zip(holders) {
            let Some(holder) = holder else { continue };
            if holder != lock.holder {
                let name = lock.entry.name.escape_ascii();
                tracing::warn!(pid = holder, %name, "a program has lost its lock with an earlier mount, and must close the file");
            }
            self.earlier.push(Earlier { holder, ..lock });
        }
    }

    /// Locks must keep working if the runtime directory is full.
    fn write(&mut self, slot: usize, bytes: &[u8]) {
        if let Err(error) = self.file.write_all_at(bytes, (slot * SLOT) as u64)
            && !std::mem::replace(&mut self.has_failed, true)
        {
            tracing::warn!(%error, "cannot record a lock for the next mount");
        }
    }
}

/// The entries of a record.
fn read(path: &Path) -> io::Result<Vec<Entry>> {
    let bytes = fs::read(path)?;
    let used = bytes.chunks(SLOT).filter(|slot| slot[0] != 0);
    let decode = |slot| {
        let entry = Entry::decode_length_delimited(slot);
        entry.inspect_err(|error| tracing::warn!(path = %path.display(), %error, "cannot read a recorded lock")).ok()
    };
    Ok(used.filter_map(decode).collect())
}

/// A process that still relies on each lock, if there is one.
fn holders(locks: &[Earlier]) -> Vec<Option<u32>> {
    let (processes, mut files) = (Vec::from_iter(detached::processes()), HashMap::new());
    let holder = |Earlier { entry, device, recorded, holder }: &Earlier| {
        let file = (device.clone(), entry.lock.ino);
        let candidates = [holder].into_iter().chain(&processes).copied();
        candidates.filter(|pid| entry.may_belong_to(*pid)).find(|&pid| {
            match files.entry(pid).or_insert_with(|| detached::files_of(pid)) {
                Some(files) => files.contains(&file),
                // Without evidence of a close, the lock lasts as long as the process that took it.
                None => pid == entry.lock.pid && detached::runs_since(pid, *recorded),
            }
        })
    };
    locks.iter().map(holder).collect()
}
