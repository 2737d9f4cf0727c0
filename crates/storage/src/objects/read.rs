//! Verified reads of sealed objects.

use super::direct::{self, Pool};
use super::format::{self, BadFooter, Footer};
use super::{ObjectStore, name};
use crate::disk;
use bytes::Bytes;
use dfs_core::checksum;
use dfs_core::extent::ObjectName;
use dfs_core::limits::{CHECKSUM_BLOCK, CHUNK, DIRECT_STEP};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::Ordering;

/// Bytes per read when scanning a whole object.
const STEP: u64 = 16 * CHECKSUM_BLOCK;
const _: () = assert!(DIRECT_STEP as u64 == STEP && STEP.is_multiple_of(CHUNK as u64));

impl ObjectStore {
    /// Reads `len` bytes from `off`, verified against the checksums of the blocks they are in.
    ///
    /// Fails with `NotFound`, `Invalid` (not within the object), `BadChecksum` (this replica is
    /// corrupt; the message names the object and block) or `Io`.
    pub fn read(&self, name: ObjectName, off: u64, len: u64) -> Result<Bytes> {
        self.sealed(name)?.read(off, len).inspect(|bytes| self.count_read(bytes))
    }

    /// Reads and verifies a whole object. Fails as [`read`](ObjectStore::read).
    pub fn read_whole(&self, name: ObjectName) -> Result<Bytes> {
        let sealed = self.sealed(name)?;
        sealed.read(0, sealed.len).inspect(|bytes| self.count_read(bytes))
    }

    fn count_read(&self, bytes: &[u8]) {
        self.inner.bytes_read.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    }

    pub(super) fn sealed(&self, name: ObjectName) -> Result<SealedObject> {
        SealedObject::open(&self.path_of(name), name)
    }

    /// Passes `len` verified bytes from `off` to `sink`, in pieces of at most [`CHUNK`] with their
    /// CRC-32C, until `sink` returns false. A large object is read with direct I/O unless it was
    /// read recently: a single client caches the data itself, but a second reader suggests more.
    ///
    /// Fails as [`read`](ObjectStore::read).
    pub async fn stream<Taken: Future<Output = bool>>(
        &self,
        name: ObjectName,
        off: u64,
        len: u64,
        mut sink: impl FnMut(Bytes, u32) -> Taken,
    ) -> Result<()> {
        let sealed = self.sealed(name)?;
        let end = sealed.within(off, len)?;
        let pool = &self.inner.buffers;
        let is_first = sealed.len >= STEP && self.inner.recent_reads.is_first(name, off);
        let direct = is_first && disk::set_direct(&sealed.file, true).is_ok();
        let mut at = off;
        while at < end {
            let stop = end.min((at / STEP + 1) * STEP);
            let step = match direct {
                true => sealed.read_direct(at, stop - at, pool)?,
                false => sealed.read(at, stop - at)?,
            };
            self.count_read(&step);
            for cut in (0..step.len()).step_by(CHUNK) {
                let piece = step.slice(cut..step.len().min(cut + CHUNK));
                let sum = sealed.sum(at + cut as u64, &piece);
                if !sink(piece, sum).await {
                    return Ok(());
                }
            }
            at = stop;
        }
        Ok(())
    }

    /// The content length of a sealed object; `None` if it does not exist. Fails with `Io`.
    pub fn content_len(&self, name: ObjectName) -> Result<Option<u64>> {
        Ok(self.file_len(name)?.and_then(format::content_len))
    }
}

/// An open object whose footer and checksum table are verified.
pub(super) struct SealedObject {
    file: File,
    name: ObjectName,
    len: u64,
    table: Vec<u32>,
}

impl SealedObject {
    /// Opens and verifies. Fails with `NotFound`, `BadChecksum` or `Io`.
    pub(super) fn open(path: &Path, name: ObjectName) -> Result<SealedObject> {
        let file = File::open(path).map_err(|err| match err.kind() {
            io::ErrorKind::NotFound => {
                FsError::new(Code::NotFound, format!("object {}", name::text(name)))
            }
            _ => disk::failed(format_args!("open {}", path.display()), &err),
        })?;
        let fail = |err| disk::failed(format_args!("read {}", path.display()), &err);
        let len = format::content_len(file.metadata().map_err(fail)?.len())
            .ok_or_else(|| corrupt_object(name, "length"))?;
        if len > super::OBJECT_MAX {
            return Err(corrupt_object(name, "length"));
        }
        let mut tail = vec![0; 4 * format::blocks(len) as usize + format::FOOTER];
        file.read_exact_at(&mut tail, len).map_err(fail)?;
        let (table, footer) = tail.split_last_chunk().expect("the tail holds a footer");
        let footer = Footer::decode(footer).map_err(|bad| match bad {
            BadFooter::Damaged => corrupt_object(name, "footer"),
            BadFooter::Format(format) => {
                let text = format!("object {} has newer format {format}", name::text(name));
                FsError::new(Code::Io, text)
            }
        })?;
        if footer.name != name || footer.len != len {
            return Err(corrupt_object(name, "footer (of another object)"));
        }
        if footer.table_crc != crc32c::crc32c(table) {
            return Err(corrupt_object(name, "checksum table"));
        }
        let table = format::decode_table(table);
        Ok(SealedObject { file, name, len, table })
    }

    /// The content length in bytes.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// The file.
    pub(super) fn into_file(self) -> File {
        self.file
    }

    /// See [`ObjectStore::read`].
    pub(super) fn read(&self, off: u64, len: u64) -> Result<Bytes> {
        let end = self.within(off, len)?;
        if len == 0 {
            return Ok(Bytes::new());
        }
        let blocks = self.blocks(off, end);
        let mut bytes = vec![0; (blocks.end - blocks.start) as usize];
        self.file.read_exact_at(&mut bytes, blocks.start).map_err(|e| self.read_error(&e))?;
        self.compare(blocks.start, &bytes)?;
        Ok(Bytes::from(bytes).slice((off - blocks.start) as usize..(end - blocks.start) as usize))
    }

    /// Like [`read`](SealedObject::read), with direct I/O. The range must not cross a multiple of
    /// [`STEP`].
    fn read_direct(&self, off: u64, len: u64, pool: &Pool) -> Result<Bytes> {
        let end = self.within(off, len)?;
        let blocks = self.blocks(off, end);
        let bytes = (blocks.end - blocks.start) as usize;
        let buffer = direct::read(&self.file, pool, blocks.start, bytes);
        let buffer = buffer.map_err(|e| self.read_error(&e))?;
        self.compare(blocks.start, &buffer[..bytes])?;
        let inside = (off - blocks.start) as usize..(end - blocks.start) as usize;
        Ok(Bytes::from_owner(buffer).slice(inside))
    }

    /// Checks that `len` bytes from `off` lie within the object, and returns the end offset.
    fn within(&self, off: u64, len: u64) -> Result<u64> {
        off.checked_add(len).filter(|end| *end <= self.len).ok_or_else(|| {
            let object = name::text(self.name);
            let text = format!("read of {len} bytes at {off}: object {object} has {}", self.len);
            FsError::new(Code::Invalid, text)
        })
    }

    /// Extends `off..end` to checksum block boundaries.
    fn blocks(&self, off: u64, end: u64) -> Range {
        Range::new(off, end).align_out(CHECKSUM_BLOCK).intersect(Range::new(0, self.len))
    }

    /// Compares whole blocks, from `start` on, with the table.
    fn compare(&self, start: u64, bytes: &[u8]) -> Result<()> {
        for (block, number) in bytes.chunks(CHECKSUM_BLOCK as usize).zip(start / CHECKSUM_BLOCK..) {
            if crc32c::crc32c(block) != self.table[number as usize] {
                return Err(corrupt_object(self.name, &format!("block {number}")));
            }
        }
        Ok(())
    }

    /// The checksum of verified bytes at `off`. For whole blocks it is derived from the table.
    fn sum(&self, off: u64, bytes: &[u8]) -> u32 {
        let range = Range::of_len(off, bytes.len() as u64);
        if self.blocks(range.start, range.end) != range {
            return crc32c::crc32c(bytes);
        }
        let sizes = bytes.chunks(CHECKSUM_BLOCK as usize).map(|block| block.len() as u64);
        let sums = &self.table[(off / CHECKSUM_BLOCK) as usize..];
        sums.iter().zip(sizes).fold(0, |sum, (block, len)| checksum::joined(sum, *block, len))
    }

    fn read_error(&self, e: &io::Error) -> FsError {
        disk::failed(format_args!("read {}", name::text(self.name)), e)
    }

    /// Reads and verifies everything.
    pub(super) fn verify(&self) -> Result<()> {
        (0..self.len)
            .step_by(STEP as usize)
            .try_for_each(|at| self.read(at, STEP.min(self.len - at)).map(drop))
    }

    /// The corrupt blocks. Uses direct I/O where supported, to check the disk instead of the cache.
    pub(super) fn bad_blocks(&self, pool: &Pool) -> Vec<Range> {
        let direct = disk::set_direct(&self.file, true).is_ok();
        let read = |part: &Range| match direct {
            true => self.read_direct(part.start, part.len(), pool),
            false => self.read(part.start, part.len()),
        };
        let steps = Range::new(0, self.len).cut(STEP).filter(|step| read(step).is_err());
        let blocks = steps.flat_map(|step| step.cut(CHECKSUM_BLOCK));
        blocks.filter(|block| read(block).is_err()).collect()
    }

    /// Whether the first `other_len` bytes of `other` equal the whole content of this object.
    pub(super) fn is_equal(&self, other: &File, other_len: u64) -> Result<bool> {
        self.verify()?;
        if self.len != other_len {
            return Ok(false);
        }
        let mut theirs = vec![0; STEP.min(self.len) as usize];
        for at in (0..self.len).step_by(STEP as usize) {
            let step = STEP.min(self.len - at);
            let theirs = &mut theirs[..step as usize];
            other.read_exact_at(theirs, at).map_err(|e| disk::failed("read a temp file", &e))?;
            if *self.read(at, step)? != *theirs {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn corrupt_object(name: ObjectName, part: &str) -> FsError {
    FsError::new(Code::BadChecksum, format!("object {}: {part}", name::text(name)))
}
