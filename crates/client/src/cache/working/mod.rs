//! One working file: the local bytes of one inode, shared by all its handles (PROTOCOL 4.2).
//!
//! A sparse file with the bytes at their own offsets, a map that says which are here and which are
//! unsaved, and a journal as long as there is unsaved work. Everything is done under one lock per
//! file, held over reads and writes of the cache's file system and never over the network. Clean
//! bytes are checked against their checksum whenever they are read from disk. Unsaved work is never
//! reverted in place: it is committed, or the working file is replaced.
//!
//! Lock order: the lock of the cache, then that of one file.

mod backing;
mod buffered;
mod check;
mod commit;
mod content;
#[cfg(test)]
mod kept;
mod lost;
mod mapped_writes;
mod open;
mod partial_blocks;
mod shared;
pub(super) mod store;
#[cfg(test)]
mod tests;

use super::descriptors::Descriptor;
use super::disk::{self, io_error};
use super::index::{Listed, Row};
use super::journal::{Header, Journal, Owner, Record, Unsaved};
use super::map::FileMap;
use backing::Backing;
use buffered::{Buffered, Locked, Terms};
use dfs_core::range::RangeSet;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use store::Store;

pub(crate) use commit::PutAside;
pub use commit::{Sent, Snapshot};
pub use content::ReadOutcome;
pub(super) use open::Start;
pub use shared::Shared;

/// The local content of one inode.
#[derive(Debug)]
pub struct WorkingFile {
    ino: Ino,
    shared: Arc<Shared>,
    /// Unsaved bytes, at least 1 while there is unsaved work; for those who may not take the lock.
    dirty_bytes: AtomicU64,
    /// Bytes on disk, likewise.
    disk_bytes: AtomicU64,
    /// Those of them that are in memory only, yet.
    held_bytes: AtomicU64,
    /// Writes that are answered already.
    soon: Buffered,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    path: PathBuf,
    file: Store,
    map: FileMap,
    /// Version and size are known; what else there is of it is in the index, where nobody looked yet:
    /// who only opens a file may find what he reads in the kernel's memory.
    in_index: bool,
    /// The map came from the index: a daemon that was killed may have given room back since that was
    /// written.
    from_index: bool,
    journal: Option<Journal>,
    owner: Owner,
    /// When the present work began.
    since: Timestamp,
    /// Daemon and boot it belongs to.
    verifier: [u8; 16],
    boot: [u8; 16],
    /// Number of the last snapshot; an older one cannot be committed.
    snapshot: u64,
    /// What was written since then.
    rewritten: RangeSet,
    /// Smallest size since then.
    min_since: u64,
    /// What was read for uploads ahead of the next commit and is the same now.
    ahead: Vec<Sent>,
    /// Number of the last of them.
    last_ahead: u64,
    /// Where the last read ended.
    read_at: u64,
    /// What is known for those who read the file past the daemon.
    lent: Backing,
    /// Unsaved bytes do not match their checksums.
    corrupt: bool,
    /// The index row is out of date.
    row_changed: bool,
    /// All of it, also what is not known to have changed.
    whole_row: bool,
    /// Removed from the cache: nothing is accounted or journaled any more.
    gone: bool,
    /// Which writes may be answered before they are carried out, as the queue has it.
    terms: Terms,
}

impl WorkingFile {
    /// The inode.
    pub fn ino(&self) -> Ino {
        self.ino
    }

    /// Committed version that the content builds on.
    pub fn version(&self) -> u64 {
        self.look().map.base_ver
    }

    /// Size, unsaved work included.
    pub fn size(&self) -> u64 {
        self.look().map.size
    }

    /// Whether anything waits to be committed: bytes, or a size.
    pub fn has_work(&self) -> bool {
        self.dirty_bytes() > 0 || self.soon.is_waiting()
    }

    /// Unsaved bytes, at least 1 while there is unsaved work. Takes no lock.
    pub fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes.load(Ordering::Relaxed)
    }

    /// Bytes on disk. Takes no lock.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// Where the file is.
    pub fn path(&self) -> PathBuf {
        self.lock().path.clone()
    }

    /// The local bytes, unsaved ones included.
    pub fn present(&self) -> RangeSet {
        self.lock().map.present.clone()
    }

    /// Names who works on the file from now on, and under which fence; known to the journal.
    pub fn set_owner(&self, owner: Owner) -> Result<()> {
        let mut state = self.lock();
        if state.owner != owner {
            state.owner = owner;
            self.adopt(&mut state);
            if state.journal.is_some() {
                self.restate(&mut state)?;
            }
        }
        Ok(())
    }

    /// The unsaved work, if there is any.
    pub fn unsaved(&self) -> Option<Unsaved> {
        let state = self.look();
        let boot = self.shared.folder.boot();
        state.map.has_work().then(|| Unsaved::of(self.header(&state), &state.map, boot))
    }

    /// The state, with what the index knows.
    fn lock(&self) -> Locked<'_> {
        let mut state = self.look();
        if std::mem::take(&mut state.in_index) {
            self.load(&mut state);
        }
        state
    }

    /// The state as far as it is here: for version, size, and whatever is not so of clean content in
    /// the index.
    fn look(&self) -> Locked<'_> {
        self.locked(self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Brings the content from the index. Without it, it is fetched again.
    fn load(&self, state: &mut State) {
        let (ver, size) = (state.map.base_ver, state.map.base_size);
        if let Some((map, Some(bytes))) = self.shared.known(self.ino, ver, size) {
            (state.lent, state.file) = (Backing::unread(&map), Store::Memory(bytes));
            state.map = map;
        } else {
            (state.row_changed, state.whole_row) = (true, true);
        }
        self.account(state).expect("what is in memory is counted without asking the disk");
    }

    /// Whether there is clean content that nobody asked for since it went to the index.
    pub fn is_in_index(&self) -> bool {
        self.look().in_index
    }

    /// Takes over how much is unsaved now. Enough after a change that took no room on disk.
    fn count_unsaved(&self, state: &State) {
        let dirty = if state.map.has_work() { state.map.dirty_bytes.max(1) } else { 0 };
        self.dirty_bytes.store(dirty, Ordering::Relaxed);
    }

    /// Takes over what the file takes on disk now. Call after every change.
    fn account(&self, state: &State) -> Result<()> {
        self.count_unsaved(state);
        let now = state.file.allocated().map_err(|e| state.err("look at", &e))?;
        self.hold(if state.file.on_disk().is_some() { 0 } else { now });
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
            uuid: self.shared.folder.uuid(),
            verifier: state.verifier,
            boot: state.boot,
        }
    }

    /// The work is this daemon's from now on.
    fn adopt(&self, state: &mut State) {
        let folder = &self.shared.folder;
        (state.verifier, state.boot) = (folder.verifier(), folder.boot());
    }

    /// Puts records into the journal, which is started if there is none; `bytes` belong to the last
    /// one.
    fn record(&self, state: &mut State, records: &[Record], bytes: &[u8]) -> Result<()> {
        if state.gone {
            return Ok(());
        }
        if let Some(journal) = &mut state.journal {
            return journal.append(records, bytes);
        }
        state.since = wall_time();
        self.adopt(state);
        let path = self.shared.folder.unsaved(self.ino);
        let shared = &self.shared;
        let file = shared.retry_if_lost(|| shared.spares.take(&shared.folder, self.ino))?;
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

    /// Writes the journal anew from what is unsaved now, or removes it.
    fn restate(&self, state: &mut State) -> Result<()> {
        if state.map.has_work() && !state.gone {
            // The new one would not have the bytes.
            self.to_disk(state)?;
            let path = self.shared.folder.unsaved(self.ino);
            let mut records = state.all_kept()?;
            records.extend(Record::restate(&state.map));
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
            self.shared.spares.keep(self.ino, journal.end())?;
        }
        Ok(())
    }

    /// What changed for the index since this was asked last: of a file in memory with its content, as
    /// soon as that is clean.
    pub(super) fn take_row(&self, used: u64) -> Option<Row> {
        let mut state = self.look();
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
        let listed = Listed { ino: self.ino, ver, size, disk, used, kept: content.is_some() };
        let (holes, chunks) = (map.base_holes(), map.sums.take_changed());
        let row = Row { listed, holes, chunks, whole, content };
        (state.row_changed, state.whole_row) = (false, false);
        Some(row)
    }

    /// The last row was not saved: all of it is due again.
    pub(super) fn row_not_saved(&self) {
        let mut state = self.lock();
        (state.row_changed, state.whole_row) = (true, true);
        state.map.sums.mark_changed();
    }

    /// Whether the file can be closed: no work, and the index has all there is to know. A journal of
    /// work that was undone, say by truncating again, is removed.
    pub(super) fn settle(&self) -> bool {
        let mut state = self.look();
        if state.lent.mapped {
            return false;
        }
        let known = !state.row_changed || state.is_blank();
        !state.map.has_work() && known && self.drop_idle_journal(&mut state).is_ok()
    }

    /// Takes the file and its journal off the disk. Whoever still has it may read and write, but
    /// nothing of that survives.
    pub(super) fn retire(&self) -> Result<()> {
        let mut state = self.look();
        if let Some(Err(error)) = state.file.on_disk().map(Descriptor::pin) {
            tracing::debug!(ino = %self.ino, %error, "cannot keep a removed working file open");
        }
        self.shared.remove_or_leave(&self.shared.folder.data(self.ino));
        if let Some(journal) = state.journal.take() {
            disk::remove(&journal.end().0)?;
        }
        if state.lent.mapped {
            disk::remove(&self.shared.folder.mapped(self.ino))?;
        }
        state.gone = true;
        self.drop_waiting();
        let counted = self.disk_bytes.swap(0, Ordering::Relaxed);
        self.shared.used.fetch_sub(counted, Ordering::Relaxed);
        Ok(())
    }
}

impl State {
    fn err(&self, what: &str, e: &std::io::Error) -> FsError {
        io_error(what, &self.path, e)
    }

    /// The open working file, unless the bytes are in memory.
    fn disk_file(&self) -> Result<Option<Arc<File>>> {
        self.file.file().map_err(|e| self.err("open", &e))
    }
}

fn wall_time() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Timestamp::from_unix(since)
}

/// Refuses what may only be done to a file without unsaved work.
fn busy(path: &Path) -> FsError {
    FsError::new(Code::Busy, format!("{} has unsaved work", path.display()))
}
