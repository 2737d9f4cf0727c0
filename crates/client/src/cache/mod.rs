//! The whole-file cache on the client's disk (PROTOCOL 4.2, 4.3, 5.6).
//!
//! It owns one sparse working file per inode, an index of their clean data, and a journal for each
//! file with unsaved work. The cache never contacts a server: callers fetch the ranges a file
//! reports missing, commit those it reports unsaved, and request space before they write.
//!
//! Lock order: index writer, file list, one file, index reader. A method of a [`WorkingFile`] never
//! calls the [`Cache`].

mod compat;
mod continuity;
mod descriptors;
mod directory;
mod disk;
mod evict;
mod exclusive;
mod health;
pub mod home;
mod index;
mod journal;
mod map;
mod monitor;
mod persist;
mod read_ahead;
mod recovery;
mod scratch;
mod spare;
mod sums;
#[cfg(test)]
mod tests;
mod unusable;
mod working;
mod write_buffer;

pub use evict::RoomOutcome;
pub use journal::{Header, Owner, Unsaved};
pub use monitor::Health;
pub use recovery::SweepReport;
pub use working::{ReadOutcome, Snapshot, UploadedRange, WorkingFile};

pub(crate) use directory::make_dir;
pub(crate) use disk::{
    allocated, io_error, read_zero_filled, remove as remove_file, replace, stored_ranges,
    sync_with_name,
};
pub(crate) use read_ahead::Reservation;
pub(crate) use scratch::Scratch;
pub(crate) use unusable::Unusable;
pub(crate) use working::PreservedWork;

use crate::turnover::Turnover;
use dfs_core::cache::pins::Pins;
use dfs_core::{Ino, Result};
use directory::CacheDir;
use index::Index;
use lru::LruCache;
use parking_lot::Mutex;
use persist::OpenFileLimits;
use read_ahead::ReadAhead;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use working::{Shared, Start};
use write_buffer::Slots;

deprecated_names!(cache);

/// The cache of one mount.
#[derive(Debug)]
pub struct Cache {
    shared: Arc<Shared>,
    limit: u64,
    /// Limits on the number of open working files.
    open_limits: OpenFileLimits,
    /// Measured free space that has not been requested since.
    free_budget: AtomicU64,
    /// The bytes in all [`Scratch`] files.
    scratch_bytes: AtomicU64,
    files: Mutex<Files>,
    /// The ranges that sequential readers are about to read.
    pub(crate) read_ahead: ReadAhead,
    /// Held while the index is written.
    persisting: Mutex<()>,
}

/// All files of the cache.
#[derive(Debug)]
struct Files {
    /// Every file, in order of last use.
    entries: LruCache<Ino, Entry>,
    /// Files whose working file is open or exists only in memory.
    warm: BTreeMap<Ino, Arc<WorkingFile>>,
    /// Number of open files at which the next open triggers the closing of idle ones.
    scan_threshold: usize,
    /// Files whose row in the index has an old `used`.
    touched: BTreeSet<Ino>,
    /// Files whose index row must be deleted.
    gone: BTreeSet<Ino>,
    /// Pinned files.
    pins: Pins,
    /// Files whose journal was found at start.
    found: Vec<Ino>,
    /// Work that was found at start and cannot be replayed.
    unusable: Vec<Unusable>,
    /// The last `used` value assigned.
    clock: u64,
    turnover: Turnover,
}

/// The attributes of a file that are known without opening it.
#[derive(Clone, Copy, Debug)]
struct Entry {
    /// Version and size of the clean data. Stale while the file is warm.
    ver: u64,
    size: u64,
    /// Bytes on disk. Stale while the file is warm.
    disk: u64,
    /// Logical time of the last use.
    used: u64,
    /// The data is in the index rather than in a working file. Stale while the file is warm.
    data_in_index: bool,
    /// Whether a handle is open.
    open: bool,
    /// The working file is in passthrough mode. Stale while the file is warm.
    passthrough: bool,
}

impl Entry {
    fn new(ver: u64, size: u64, disk: u64) -> Entry {
        Entry { ver, size, disk, used: 0, data_in_index: false, open: false, passthrough: false }
    }
}

/// A file of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedFile {
    /// Inode number.
    pub ino: Ino,
    /// Its size.
    pub size: u64,
    /// Cached bytes.
    pub bytes: u64,
    /// Cached bytes that are not committed yet.
    pub unsaved_bytes: u64,
    /// Whether the file is pinned.
    pub pinned: bool,
}

/// Cache statistics, for status output and tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Files in the cache.
    pub files: usize,
    /// Files that are open on disk in this process.
    pub warm: usize,
    /// Files with unsaved work.
    pub unsaved: usize,
    /// Bytes not committed yet.
    pub dirty_bytes: u64,
    /// Bytes on disk.
    pub used_bytes: u64,
    /// The cache size limit.
    pub limit_bytes: u64,
}

impl Cache {
    /// Opens or creates the cache in `dir`, limited to `limit_bytes` of file data on disk. Does not
    /// scan for stray files; see [`sweep`](Cache::sweep).
    ///
    /// Errors: `Busy` if another daemon uses the directory. A corrupt index loses the clean data
    /// but no unsaved work.
    pub fn open(dir: &Path, limit_bytes: u64) -> Result<Cache> {
        let directory = CacheDir::open(dir)?;
        let (index, listed) = Index::open(&directory)?;
        let (slots, acknowledged) = Slots::open(&directory)?;
        let mut entries = LruCache::unbounded();
        let (mut used, mut clock) = (0u64, 0);
        for file in listed {
            let entry = Entry {
                used: file.used,
                data_in_index: file.data_in_index,
                ..Entry::new(file.ver, file.size, file.disk)
            };
            entries.push(file.ino, entry);
            used = used.saturating_add(file.disk);
            clock = file.used;
        }
        let open_limits = OpenFileLimits::of(descriptors::limit());
        let files = Files {
            entries,
            warm: BTreeMap::new(),
            scan_threshold: open_limits.many,
            touched: BTreeSet::new(),
            gone: BTreeSet::new(),
            pins: evict::read_pins(&directory.pins())?,
            found: Vec::new(),
            unusable: Vec::new(),
            clock,
            turnover: Turnover::default(),
        };
        let cache = Cache {
            shared: Arc::new(Shared::new(directory, index, slots, used)),
            limit: limit_bytes,
            open_limits,
            free_budget: AtomicU64::new(0),
            scratch_bytes: AtomicU64::new(0),
            files: Mutex::new(files),
            read_ahead: ReadAhead::new(limit_bytes),
            persisting: Mutex::new(()),
        };
        cache.find_unsaved()?;
        cache.replay_acknowledged(acknowledged);
        Ok(cache)
    }

    /// The mount's ID (`EstablishReq.uuid`), stable across restarts.
    pub fn uuid(&self) -> [u8; 16] {
        self.shared.directory.uuid()
    }

    /// Makes the next mount choose a new ID. There is no session left to take over, and copies of
    /// this directory must not share an ID.
    pub fn retire_uuid(&self) {
        if let Err(error) = disk::remove(&self.shared.directory.root().join("uuid")) {
            tracing::warn!(%error, "the next mount keeps the client ID");
        }
    }

    /// Sets the ID that the cache has when it is opened next.
    pub(crate) fn replace_uuid(self, uuid: [u8; 16]) -> Result<()> {
        directory::write_uuid(&self.shared.directory.root().join("uuid"), uuid)
    }

    /// This daemon's ID (`EstablishReq.verifier`), new at every start and recorded in journals.
    pub fn verifier(&self) -> [u8; 16] {
        self.shared.directory.verifier()
    }

    /// The directory of the recovery area.
    pub fn recovered_dir(&self) -> PathBuf {
        self.shared.directory.recovered()
    }

    /// The machine's boot ID.
    pub(crate) fn boot(&self) -> [u8; 16] {
        self.shared.directory.boot()
    }

    /// The journal of unconfirmed changes.
    pub(crate) fn operations_file(&self) -> PathBuf {
        self.shared.directory.root().join("operations")
    }

    /// The journal in which earlier releases kept creates that were not yet sent to the server.
    pub fn deferred_file(&self) -> PathBuf {
        self.shared.directory.deferred()
    }

    /// The working file of an inode, if there is one; counts as a use.
    pub fn get(&self, ino: Ino) -> Result<Option<Arc<WorkingFile>>> {
        let mut files = self.files.lock();
        match files.touch(ino) {
            Some(entry) => self.warm_up(&mut files, ino, entry).map(Some),
            None => Ok(None),
        }
    }

    /// The working file of an inode, created for version `ver` of `size` bytes if there is none. An
    /// existing one keeps its version, since another thread may be about to use or commit it.
    pub fn open_file(&self, ino: Ino, ver: u64, size: u64) -> Result<Arc<WorkingFile>> {
        self.limit_open_files();
        let mut files = self.files.lock();
        if let Some(entry) = files.touch(ino) {
            return self.warm_up(&mut files, ino, entry);
        }
        let file = WorkingFile::open(&self.shared, ino, 0, Start::New(ver, size))?;
        let file = Arc::new(file);
        files.add(ino, Entry::new(ver, size, 0));
        files.warm.insert(ino, Arc::clone(&file));
        Ok(file)
    }

    /// Records whether a handle is open. An open file stays in the cache, but its clean data may be
    /// evicted. Counts as a use.
    pub fn set_open(&self, ino: Ino, open: bool) {
        let mut files = self.files.lock();
        files.touch(ino);
        if let Some(entry) = files.entries.peek_mut(&ino) {
            entry.open = open;
        }
    }

    /// Removes a deleted inode, including unsaved work. The removal of its pin is persisted with
    /// the next pin change, which is safe because inode numbers are never reused.
    pub fn remove(&self, ino: Ino) -> Result<()> {
        self.files.lock().pins.remove(ino);
        self.retire(ino)
    }

    /// Flushes the cache, so that its unsaved work stays valid after a reboot. After further
    /// writes it must be sealed again.
    pub(crate) fn seal(&self) -> Result<()> {
        continuity::seal(self.shared.directory.root(), self.boot())
    }

    /// Like [`remove`](Self::remove), but keeps the pin. Users of the working file can still read it.
    pub(crate) fn retire(&self, ino: Ino) -> Result<()> {
        let mut files = self.files.lock();
        match files.entries.peek(&ino).copied() {
            Some(entry) => self.drop_file(&mut files, ino, entry),
            None => Ok(()),
        }
    }

    /// Whether an inode has a working file of any version.
    pub fn knows(&self, ino: Ino) -> bool {
        self.files.lock().entries.contains(&ino)
    }

    /// The version of an inode's working file, if there is one. Does not count as a use.
    pub(crate) fn version(&self, ino: Ino) -> Option<u64> {
        let files = self.files.lock();
        let (cold, warm) = (files.entries.peek(&ino)?.ver, files.warm.get(&ino).cloned());
        drop(files);
        Some(warm.map_or(cold, |file| file.version()))
    }

    /// Removes the spare journals at shutdown.
    pub fn clear_spares(&self) {
        self.shared.spares.clear();
    }

    /// The cache size limit in bytes.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// The unsaved work that was found when the cache was opened and is still unsaved.
    pub fn unsaved(&self) -> Result<Vec<Unsaved>> {
        let found = self.files.lock().found.clone();
        let mut work = Vec::new();
        for ino in found {
            work.extend(self.get(ino)?.and_then(|file| file.unsaved()));
        }
        Ok(work)
    }

    /// The work that cannot be replayed. Its files must be moved away before the cache is used.
    pub(crate) fn take_unusable(&self) -> Vec<Unusable> {
        std::mem::take(&mut self.files.lock().unusable)
    }

    /// Current cache statistics.
    pub fn stats(&self) -> Stats {
        let files = self.files.lock();
        let dirty = files.warm.values().map(|file| file.dirty_bytes());
        Stats {
            files: files.entries.len(),
            warm: self.shared.open.load(Ordering::Relaxed),
            unsaved: dirty.clone().filter(|bytes| *bytes > 0).count(),
            dirty_bytes: dirty.sum(),
            used_bytes: self.shared.used.load(Ordering::Relaxed),
            limit_bytes: self.limit,
        }
    }

    /// Opens the working file of a known inode, if it is not open.
    fn warm_up(&self, files: &mut Files, ino: Ino, entry: Entry) -> Result<Arc<WorkingFile>> {
        if let Some(file) = files.warm.get(&ino) {
            return Ok(Arc::clone(file));
        }
        let exists = || self.shared.directory.data(ino).exists();
        let start = if entry.data_in_index {
            Start::InIndex(entry.ver, entry.size)
        } else {
            match self.shared.known(ino, entry.ver, entry.size) {
                Some((map, None)) if exists() => Start::Indexed(map),
                _ if exists() => Start::Obsolete(entry.ver, entry.size),
                _ => Start::New(entry.ver, entry.size),
            }
        };
        let file = Arc::new(WorkingFile::open(&self.shared, ino, entry.disk, start)?);
        if entry.passthrough {
            file.resume_passthrough();
        }
        files.warm.insert(ino, Arc::clone(&file));
        Ok(file)
    }

    /// Removes a file from the cache and the disk.
    fn drop_file(&self, files: &mut Files, ino: Ino, entry: Entry) -> Result<()> {
        match files.warm.remove(&ino) {
            Some(file) => file.retire()?,
            None => {
                self.shared.remove_or_leave(&self.shared.directory.data(ino));
                self.shared.used.fetch_sub(entry.disk, Ordering::Relaxed);
            }
        }
        files.entries.pop(&ino);
        files.touched.remove(&ino);
        files.gone.insert(ino);
        Ok(())
    }

    /// All files with cached data, most recently used first, followed by uncached pinned files.
    pub fn list(&self) -> Vec<CachedFile> {
        let files = self.files.lock();
        let here = files.entries.iter().map(|(&ino, entry)| {
            let warm = files.warm.get(&ino);
            CachedFile {
                ino,
                size: warm.map_or(entry.size, |file| file.size()),
                bytes: warm.map_or(entry.disk, |file| file.disk_bytes()),
                unsaved_bytes: warm.map_or(0, |file| file.dirty_bytes()),
                pinned: files.pins.has(ino),
            }
        });
        let absent = files.pins.iter().filter(|(ino, _)| !files.entries.contains(ino));
        let absent = absent.map(|(ino, size)| CachedFile {
            ino,
            size,
            bytes: 0,
            unsaved_bytes: 0,
            pinned: true,
        });
        let here = here.filter(|file| file.bytes > 0 || file.unsaved_bytes > 0 || file.pinned);
        here.chain(absent).collect()
    }
}

impl Files {
    /// Marks a file as used now.
    fn touch(&mut self, ino: Ino) -> Option<Entry> {
        let entry = self.entries.get_mut(&ino)?;
        self.clock += 1;
        entry.used = self.clock;
        self.touched.insert(ino);
        Some(*entry)
    }

    /// Adds a file as the most recently used.
    fn add(&mut self, ino: Ino, entry: Entry) {
        self.clock += 1;
        self.entries.push(ino, Entry { used: self.clock, ..entry });
        self.gone.remove(&ino);
    }
}
