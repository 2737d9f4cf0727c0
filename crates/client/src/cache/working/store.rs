//! Storage of a working file's bytes: on disk or, for a small file, in memory.
//!
//! Creating a file takes longer than fetching or writing a small file's data. Clean data goes into
//! the index instead, once a second; a crash before that loses only what can be refetched. Unsaved
//! data is stored entirely in the journal. A file is created once the data outgrows either. A large
//! file is in memory, and empty, only while the disk cannot be used.

use super::Shared;
use crate::cache::descriptors::{self, Descriptor};
use crate::cache::directory::{DATA_DIRS, make_dir};
use crate::cache::disk::{self, DISK_BLOCK, WRITE_STEP, io_error};
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum total bytes of file data in memory.
pub const HELD_MAX: u64 = 32 * 1024 * 1024;
/// Bytes in memory at which an early index write is requested.
pub const HELD_MANY: u64 = HELD_MAX / 2;
/// Bytes that may stay in memory after they were written to the index.
pub const HELD_IDLE: u64 = HELD_MAX / 4;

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

/// Opens or creates a working file, and its directory if necessary. `empty` truncates it.
pub(super) fn open_or_create(shared: &Shared, ino: Ino, path: &Path, empty: bool) -> Result<File> {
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
