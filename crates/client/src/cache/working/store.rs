//! Storage of a working file's bytes: on disk or, for a small file, in memory.
//!
//! Creating a file takes longer than fetching or writing a small file's data. Clean data goes into
//! the index instead, once a second; a crash before that loses only what can be refetched. Unsaved
//! data is stored entirely in the journal. A file is created once the data outgrows either. A large
//! file is in memory, and empty, only while the disk cannot be used.

use super::{Shared, State, WorkingFile};
use crate::cache::descriptors::{self, Descriptor};
use crate::cache::directory::{DATA_DIRS, make_dir};
use crate::cache::disk::{self, DISK_BLOCK, WRITE_STEP, io_error};
use crate::cache::index::SMALL_MAX;
use crate::cache::journal::Record;
use crate::cache::map::FileMap;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum total bytes of file data in memory.
pub const HELD_MAX: u64 = 32 * 1024 * 1024;
/// Bytes in memory at which an early index write is requested.
pub const HELD_MANY: u64 = HELD_MAX / 2;
/// Bytes that may stay in memory after they were written to the index.
pub const HELD_IDLE: u64 = HELD_MAX / 4;
/// Maximum length of a journal with payloads.
const JOURNAL_MAX: u64 = 256 * 1024;

/// Read size from which it pays to skip zeroing the buffer.
const LARGE: u64 = CHECKSUM_BLOCK;

/// The storage of a working file's bytes.
#[derive(Debug)]
pub enum Store {
    /// A file of the cache.
    Disk(Descriptor),
    /// There is no file. Bytes past the end are zero.
    Memory(Vec<u8>),
}

impl Store {
    /// The file on disk, if there is one.
    pub fn on_disk(&self) -> Option<&Descriptor> {
        match self {
            Store::Disk(file) => Some(file),
            Store::Memory(_) => None,
        }
    }

    /// The open file on disk, if there is one.
    pub fn file(&self) -> io::Result<Option<Arc<File>>> {
        self.on_disk().map(Descriptor::get).transpose()
    }

    /// Reads `range` into `buf`, replacing its contents. Bytes past the end are zero.
    pub fn read(&self, range: Range, buf: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Store::Disk(file) if range.len() < LARGE => {
                disk::read_zero_filled(&*file.get()?, range, buf)
            }
            Store::Disk(file) => {
                buf.clear();
                disk::append_zero_filled(&*file.get()?, range, buf)
            }
            Store::Memory(_) => {
                buf.clear();
                self.append(range, buf)
            }
        }
    }

    /// Appends the bytes of `range` to `buf`; those past the end are zero.
    pub fn append(&self, range: Range, buf: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Store::Disk(file) => disk::append_zero_filled(&*file.get()?, range, buf),
            Store::Memory(bytes) => {
                let (end, behind) = (bytes.len() as u64, buf.len() + range.len() as usize);
                let part = range.start.min(end) as usize..range.end.min(end) as usize;
                buf.reserve(range.len() as usize);
                buf.extend_from_slice(&bytes[part]);
                buf.resize(behind, 0);
                Ok(())
            }
        }
    }

    /// Writes application data at `off`.
    pub fn write_all_at(&mut self, data: &[u8], off: u64) -> io::Result<()> {
        self.write_pieces(&[data], off, WRITE_STEP)
    }

    /// Writes `pieces` consecutively from `off`, splitting at each multiple of `step`.
    pub fn write_pieces(&mut self, pieces: &[&[u8]], off: u64, step: u64) -> io::Result<()> {
        match self {
            Store::Disk(file) => disk::write_in_steps(&*file.get()?, off, pieces, step),
            Store::Memory(bytes) => {
                let mut start = off as usize;
                bytes.resize(bytes.len().max(start), 0);
                for data in pieces {
                    let (over, behind) = data.split_at(data.len().min(bytes.len() - start));
                    bytes[start..start + over.len()].copy_from_slice(over);
                    bytes.extend_from_slice(behind);
                    start += data.len();
                }
                Ok(())
            }
        }
    }

    /// Sets the length; bytes past the old end are zero.
    pub fn set_len(&mut self, len: u64) -> io::Result<()> {
        match self {
            Store::Disk(file) => file.get()?.set_len(len),
            Store::Memory(bytes) => {
                bytes.truncate(usize::try_from(len).unwrap_or(usize::MAX));
                Ok(())
            }
        }
    }

    /// Frees the space of `range`, whose bytes are no longer needed.
    pub fn punch(&mut self, range: Range) -> io::Result<()> {
        match self {
            Store::Disk(file) => disk::punch(&*file.get()?, range),
            Store::Memory(bytes) => {
                let len = bytes.len() as u64;
                if range.end >= len {
                    bytes.truncate(range.start.min(len) as usize);
                } else {
                    bytes[range.start as usize..range.end as usize].fill(0);
                }
                Ok(())
            }
        }
    }

    /// Current or future disk usage in bytes.
    pub fn allocated(&self) -> io::Result<u64> {
        match self {
            Store::Disk(file) => disk::allocated(&*file.get()?),
            Store::Memory(bytes) => Ok((bytes.len() as u64).next_multiple_of(DISK_BLOCK)),
        }
    }
}

impl Shared {
    /// Bytes of all files that are in memory.
    pub(in crate::cache) fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// Whether `bytes` more may be held in memory.
    pub(super) fn may_hold(&self, bytes: u64) -> bool {
        self.held().saturating_add(bytes) <= HELD_MAX
    }
}

impl WorkingFile {
    /// Records that `now` bytes of this file are only in memory.
    pub(super) fn hold(&self, now: u64) {
        let before = self.held_bytes.swap(now, Ordering::Relaxed);
        let more = now.wrapping_sub(before);
        let all = self.shared.held.fetch_add(more, Ordering::Relaxed);
        if all < HELD_MANY && now > before && all + more >= HELD_MANY {
            self.shared.full.notify_one();
        }
    }

    /// Frees the in-memory data if the index has it. It is reloaded on demand.
    pub(in crate::cache) fn leave_to_index(&self) {
        let mut state = self.lock_unloaded();
        let in_use = state.file.on_disk().is_some() || state.map.has_work();
        let known = !state.row_changed && !state.gone && !state.is_blank();
        if in_use || state.in_index || !known {
            return;
        }
        state.map = FileMap::new(state.map.base_ver, state.map.base_size);
        state.file = Store::Memory(Vec::new());
        state.in_index = true;
        self.hold(0);
    }

    /// Creates the file on disk and writes the in-memory data to it.
    ///
    /// Errors: those of the cache's file system; the data stays in memory.
    pub fn store(&self) -> Result<()> {
        self.to_disk(&mut self.lock())
    }

    pub(super) fn to_disk(&self, state: &mut State) -> Result<()> {
        let Store::Memory(bytes) = &state.file else { return Ok(()) };
        // A removed file must not use its path, which may belong to a new working file.
        let path = match state.gone {
            true => {
                self.shared.directory.nameless(self.shared.nameless.fetch_add(1, Ordering::Relaxed))
            }
            false => self.shared.directory.data(self.ino),
        };
        let file = open_or_make(&self.shared, self.ino, &path, true)?;
        let filled = fill(&file, bytes, state.map.size).map_err(|e| io_error("fill", &path, &e));
        let journal = state.journal.as_mut();
        let stored = filled.and_then(|()| {
            journal.map_or(Ok(()), |journal| journal.append(&[Record::Stored], &[]))
        });
        if state.gone || stored.is_err() {
            disk::remove(&path)?;
        }
        stored?;
        self.put(state, file);
        state.row_changed = true;
        self.account(state)
    }

    /// Whether the data has no file on disk.
    pub(in crate::cache) fn is_data_in_index(&self) -> bool {
        self.lock_unloaded().file.on_disk().is_none()
    }

    /// Switches the storage to `file`.
    pub(super) fn put(&self, state: &mut State, file: File) {
        if state.file.on_disk().is_none() {
            self.shared.open.fetch_add(1, Ordering::Relaxed);
        }
        state.file = Store::Disk(Descriptor::new(&state.path, file));
    }

    /// Moves the data to disk if `size` is too large for memory.
    pub(super) fn fit(&self, state: &mut State, size: u64) -> Result<()> {
        if size > SMALL_MAX { self.to_disk(state) } else { Ok(()) }
    }

    /// Whether `range` can be written in memory. If not, moves the data to disk.
    pub(super) fn takes_in_memory(&self, state: &mut State, range: Range) -> Result<bool> {
        let journal = state.journal.as_ref().map_or(0, |journal| journal.len());
        let fits = range.end.max(state.map.size) <= SMALL_MAX && journal < JOURNAL_MAX;
        // Adjacent clean bytes must be in the index, unless a journal already covers the file.
        let known = journal > 0 || !state.row_changed || state.map.present.is_empty();
        if !fits || !known || !self.shared.may_hold(range.len()) {
            self.to_disk(state)?;
        }
        Ok(state.file.on_disk().is_none())
    }

    /// Whether the file has neither cached data nor a file on disk.
    pub(in crate::cache) fn is_blank(&self) -> bool {
        self.lock_unloaded().is_blank()
    }
}

/// Opens or creates a working file, and its directory if necessary. `empty` truncates it.
pub(super) fn open_or_make(shared: &Shared, ino: Ino, path: &Path, empty: bool) -> Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(empty).mode(0o600);
    let opened = match descriptors::open(&options, path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            if !shared.directory.is_intact() {
                shared.mark_lost();
            }
            make_dir(&shared.directory.data_dir(ino.0 % DATA_DIRS))?;
            descriptors::open(&options, path)
        }
        other => other,
    };
    opened.map_err(|e| io_error("open", path, &e))
}

fn fill(file: &File, bytes: &[u8], size: u64) -> io::Result<()> {
    file.write_all_at(bytes, 0)?;
    if size != bytes.len() as u64 { file.set_len(size) } else { Ok(()) }
}

impl Drop for WorkingFile {
    fn drop(&mut self) {
        self.hold(0);
        if self.lock_unloaded().file.on_disk().is_some() {
            self.shared.open.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl State {
    pub(super) fn is_blank(&self) -> bool {
        let nothing = self.map.present.is_empty() && !self.map.has_work();
        nothing && self.file.on_disk().is_none() && !self.in_index
    }
}
