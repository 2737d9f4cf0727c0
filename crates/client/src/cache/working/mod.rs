//! A working file: the cached data of one inode, shared by all its handles (PROTOCOL 4.2).
//!
//! It consists of a sparse file, a map of the cached and unsaved ranges, and a journal while there
//! is unsaved work. One lock per file is held across local I/O but never across network calls.
//! Clean bytes are verified against their checksum on every read from disk. Unsaved work is never
//! reverted in place: it is committed, or the working file is replaced.
//!
//! Lock order: the cache, then one file.

mod backing;
mod buffered;
mod check;
mod commit;
mod compat;
mod content;
#[cfg(test)]
mod crash_tests;
mod guard;
mod open;
mod placement;
mod shared;
mod state;
pub(super) mod store;
#[cfg(test)]
mod tests;

use super::descriptors::Descriptor;
use super::disk;
use super::index::{FileSummary, Row};
use super::journal::{Header, Journal, Owner, Record, Unsaved};
use buffered::WriteQueue;
use dfs_core::range::RangeSet;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use guard::StateGuard;
use parking_lot::Mutex;
use state::{Backing, State};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use store::Store;

pub(crate) use commit::PreservedWork;
pub use commit::Snapshot;
pub use content::ReadOutcome;
pub(super) use open::Start;
pub use shared::Shared;
pub use state::UploadedRange;

/// The cached data of one inode.
#[derive(Debug)]
pub struct WorkingFile {
    ino: Ino,
    shared: Arc<Shared>,
    /// Unsaved bytes, at least 1 while there is unsaved work. Readable without the lock.
    dirty_bytes: AtomicU64,
    /// Bytes on disk. Readable without the lock.
    disk_bytes: AtomicU64,
    /// The part of `disk_bytes` that is still only in memory.
    held_bytes: AtomicU64,
    /// Writes that are acknowledged but not yet applied.
    buffered: WriteQueue,
    state: Mutex<State>,
}

impl WorkingFile {
    /// Opens the working file. `counted` is the disk usage already accounted for it. A clean file
    /// that cannot be opened starts empty and in memory.
    pub(super) fn open(
        shared: &Arc<Shared>,
        ino: Ino,
        counted: u64,
        start: Start,
    ) -> Result<WorkingFile> {
        let (ver, size) = match &start {
            Start::Unsaved(..) => return WorkingFile::try_open(shared, ino, counted, start),
            Start::Indexed(map) => (map.base_ver, map.size),
            Start::New(ver, size)
            | Start::Obsolete(ver, size)
            | Start::InIndex(ver, size)
            | Start::Diskless(ver, size) => (*ver, *size),
        };
        WorkingFile::try_open(shared, ino, counted, start).or_else(|error| {
            shared.suspect(&error);
            shared.remove_or_leave(&shared.directory.data(ino));
            WorkingFile::try_open(shared, ino, counted, Start::Diskless(ver, size))
        })
    }

    fn try_open(shared: &Arc<Shared>, ino: Ino, counted: u64, start: Start) -> Result<WorkingFile> {
        let new = start.is_new();
        let state = State::open(shared, ino, start)?;
        let working = WorkingFile {
            ino,
            shared: Arc::clone(shared),
            dirty_bytes: AtomicU64::new(0),
            disk_bytes: AtomicU64::new(counted),
            held_bytes: AtomicU64::new(0),
            buffered: WriteQueue::default(),
            state: Mutex::new(state),
        };
        working.drop_idle_journal(&mut working.lock_unloaded())?;
        working.account_at_open(new)?;
        Ok(working)
    }

    /// Accounts for the disk usage at open. `new` means that the file was created or emptied.
    fn account_at_open(&self, new: bool) -> Result<()> {
        let state = self.lock_unloaded();
        if new {
            self.count_disk(0);
        } else if !state.in_index {
            self.account(&state)?;
        }
        Ok(())
    }

    /// The inode.
    pub fn ino(&self) -> Ino {
        self.ino
    }

    /// The committed version that the data is based on.
    pub fn version(&self) -> u64 {
        self.lock_unloaded().map.base_ver
    }

    /// Size, unsaved work included.
    pub fn size(&self) -> u64 {
        self.lock_unloaded().map.size
    }

    /// Whether anything waits to be committed: bytes, or a size.
    pub fn has_work(&self) -> bool {
        self.dirty_bytes() > 0 || self.buffered.is_waiting()
    }

    /// Unsaved bytes, at least 1 while there is unsaved work. Takes no lock.
    pub fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes.load(Ordering::Relaxed)
    }

    /// Bytes on disk. Takes no lock.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// Path of the working file.
    pub fn path(&self) -> PathBuf {
        self.lock().path.clone()
    }

    /// The local bytes, unsaved ones included.
    pub fn present(&self) -> RangeSet {
        self.lock().map.present.clone()
    }

    /// Sets the writer of the file and its fence, and records them in the journal.
    pub fn set_owner(&self, owner: Owner) -> Result<()> {
        let mut state = self.lock();
        if state.owner != owner {
            state.owner = owner;
            self.adopt(&mut state);
            if state.journal.is_some() {
                self.compact_journal(&mut state)?;
            }
        }
        Ok(())
    }

    /// The unsaved work, if there is any.
    pub fn unsaved(&self) -> Option<Unsaved> {
        let state = self.lock_unloaded();
        let boot = self.shared.directory.boot();
        state.map.has_work().then(|| Unsaved::of(self.header(&state), &state.map, boot))
    }

    /// Locks the state, loading it from the index if necessary.
    fn lock(&self) -> StateGuard<'_> {
        let mut state = self.lock_unloaded();
        if std::mem::take(&mut state.in_index) {
            self.load(&mut state);
        }
        state
    }

    /// Locks the state without loading from the index. Enough for anything but the clean data.
    fn lock_unloaded(&self) -> StateGuard<'_> {
        StateGuard::new(self, self.state.lock())
    }

    /// Takes the lock; fails if a queued write cannot be applied.
    fn lock_applied(&self) -> Result<StateGuard<'_>> {
        let state = self.lock();
        self.buffered.check().map(|()| state)
    }

    /// Loads the data from the index. If it is not there, it will be fetched again.
    fn load(&self, state: &mut State) {
        let (ver, size) = (state.map.base_ver, state.map.base_size);
        if let Some((map, Some(bytes))) = self.shared.known(self.ino, ver, size) {
            (state.passthrough, state.file) = (Backing::unread(&map), Store::Memory(bytes));
            state.map = map;
        } else {
            (state.row_changed, state.whole_row) = (true, true);
        }
        self.account(state).expect("accounting for an in-memory file does no I/O");
    }

    /// Whether the clean data is in the index and has not been loaded since.
    pub fn is_in_index(&self) -> bool {
        self.lock_unloaded().in_index
    }

    /// Updates the count of unsaved bytes. Sufficient after a change that used no disk space.
    fn count_unsaved(&self, state: &State) {
        let dirty = if state.map.has_work() { state.map.dirty_bytes.max(1) } else { 0 };
        self.dirty_bytes.store(dirty, Ordering::Relaxed);
    }

    /// Updates the file's disk usage. Call after every change.
    fn account(&self, state: &State) -> Result<()> {
        self.count_unsaved(state);
        let now = state.file.allocated().map_err(|e| state.err("inspect", &e))?;
        self.count_memory(if state.file.on_disk().is_some() { 0 } else { now });
        if !state.gone {
            self.count_disk(now);
        }
        Ok(())
    }

    fn count_disk(&self, now: u64) {
        let before = self.disk_bytes.swap(now, Ordering::Relaxed);
        self.shared.used.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    fn header(&self, state: &State) -> Header {
        Header {
            ino: self.ino,
            base_ver: state.map.base_ver,
            base_size: state.map.base_size,
            owner: state.owner.clone(),
            time: state.since,
            uuid: self.shared.directory.uuid(),
            verifier: state.verifier,
            boot: state.boot,
        }
    }

    /// Marks the unsaved work as belonging to this daemon.
    fn adopt(&self, state: &mut State) {
        let directory = &self.shared.directory;
        (state.verifier, state.boot) = (directory.verifier(), directory.boot());
    }

    /// Appends records to the journal, starting one if necessary. `bytes` is the last one's
    /// payload.
    fn record(&self, state: &mut State, records: &[Record], bytes: &[u8]) -> Result<()> {
        if state.gone {
            return Ok(());
        }
        if let Some(journal) = &mut state.journal {
            return journal.append(records, bytes);
        }
        state.since = wall_time();
        self.adopt(state);
        let path = self.shared.directory.unsaved(self.ino);
        let shared = &self.shared;
        let file = shared.retry_if_lost(|| shared.spares.take(&shared.directory, self.ino))?;
        let header = self.header(state);
        let first: Vec<Record>;
        let records = match state.file.on_disk() {
            Some(_) => records,
            None => {
                first = [&[Record::InMemory], records].concat();
                &first
            }
        };
        state.journal = Some(Journal::start(path, file, &header, records, bytes)?);
        Ok(())
    }

    /// Rewrites the journal from the current unsaved ranges, or removes it.
    fn compact_journal(&self, state: &mut State) -> Result<()> {
        if state.map.has_work() && !state.gone {
            // The new journal has no payloads.
            self.to_disk(state)?;
            let path = self.shared.directory.unsaved(self.ino);
            let mut records = state.all_kept_records()?;
            records.extend(Record::minimal(&state.map));
            self.shared.spares.replaced(self.ino);
            let header = self.header(state);
            let create = || Journal::create(&path, &header, &records);
            state.journal = Some(self.shared.retry_if_lost(create)?);
        }
        self.drop_idle_journal(state)
    }

    fn drop_idle_journal(&self, state: &mut State) -> Result<()> {
        if !state.map.has_work()
            && let Some(journal) = state.journal.take()
        {
            let (path, file, len) = journal.end();
            self.shared.spares.keep(self.ino, path, file, len)?;
        }
        Ok(())
    }

    /// The index changes since the last call. An in-memory file's row includes its data and is
    /// returned only once that is clean.
    pub(super) fn take_row(&self, used: u64) -> Option<Row> {
        let mut state = self.lock_unloaded();
        if !state.row_changed || state.gone || state.is_blank() {
            return None;
        }
        let content = match &state.file {
            Store::Disk(_) => None,
            Store::Memory(_) if state.map.has_work() => return None,
            Store::Memory(bytes) => Some(bytes.clone()),
        };
        let (whole, map) = (state.whole_row, &mut state.map);
        let (ver, size, disk) = (map.base_ver, map.base_size, self.disk_bytes());
        let listed =
            FileSummary { ino: self.ino, ver, size, disk, used, data_in_index: content.is_some() };
        let (holes, chunks) = (map.base_holes(), map.sums.take_changed());
        let row = Row { listed, holes, chunks, whole, content };
        (state.row_changed, state.whole_row) = (false, false);
        Some(row)
    }

    /// Marks the whole row as changed, because the last one was not saved.
    pub(super) fn row_not_saved(&self) {
        let mut state = self.lock();
        (state.row_changed, state.whole_row) = (true, true);
        state.map.sums.mark_changed();
    }

    /// Whether the file can be closed: it has no unsaved work and its index row is current. Removes
    /// a journal whose changes were undone, for example by a second truncation.
    pub(super) fn prepare_close(&self) -> bool {
        let mut state = self.lock_unloaded();
        if state.passthrough.mapped {
            return false;
        }
        let known = !state.row_changed || state.is_blank();
        !state.map.has_work() && known && self.drop_idle_journal(&mut state).is_ok()
    }

    /// Removes the file and its journal from the disk. Remaining references can still read and
    /// write, but nothing is persisted.
    pub(super) fn retire(&self) -> Result<()> {
        let mut state = self.lock_unloaded();
        if let Some(Err(error)) = state.file.on_disk().map(Descriptor::pin) {
            tracing::debug!(ino = %self.ino, %error, "cannot keep a removed working file open");
        }
        self.shared.remove_or_leave(&self.shared.directory.data(self.ino));
        if let Some(journal) = state.journal.take() {
            disk::remove(&journal.end().0)?;
        }
        if state.passthrough.mapped {
            disk::remove(&self.shared.directory.mapped(self.ino))?;
        }
        state.gone = true;
        self.buffered.clear(&self.shared.slots);
        let counted = self.disk_bytes.swap(0, Ordering::Relaxed);
        self.shared.used.fetch_sub(counted, Ordering::Relaxed);
        Ok(())
    }
}

fn wall_time() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Timestamp::from_unix(since)
}

/// The error for an operation that requires a file without unsaved work.
fn busy(path: &Path) -> FsError {
    FsError::new(Code::Busy, format!("{} has unsaved work", path.display()))
}
