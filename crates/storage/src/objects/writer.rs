//! Writes one object: fills a temporary file, verifies checksums, syncs, and renames.

use super::direct::Output;
use super::read::SealedObject;
use super::{OBJECT_MAX, ObjectStore, UNSYNCED_MAX, format, name};
use crate::Durability;
use crate::disk;
use dfs_core::checksum;
use dfs_core::extent::ObjectName;
use dfs_core::limits::{CHECKSUM_BLOCK, DIRECT_STEP};
use dfs_core::planted::{Fault, planted};
use dfs_core::{Code, FsError, Result};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

/// An object being written. Dropped before [`Writer::finish`], it leaves nothing behind.
pub struct Writer {
    store: ObjectStore,
    name: ObjectName,
    len: u64,
    written: u64,
    pub(super) out: Output,
    temp: Temp,
    table: Vec<u32>,
    /// Checksum of the last block so far.
    block_crc: u32,
}

/// The path of a temporary file, which is removed on drop unless it was renamed.
pub struct Temp {
    path: PathBuf,
    renamed: bool,
}

impl Temp {
    pub(super) fn new(path: PathBuf) -> Temp {
        Temp { path, renamed: false }
    }

    /// The path at which to create the file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Temp {
    fn drop(&mut self) {
        if !self.renamed
            && let Err(err) = fs::remove_file(&self.path)
            && err.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path.display(), %err, "cannot remove a temp file");
        }
    }
}

impl Writer {
    pub(super) fn new(store: ObjectStore, name: ObjectName, len: u64) -> Result<Writer> {
        if len == 0 || len > OBJECT_MAX {
            let text = format!("object {} size {len} is not in 1..={OBJECT_MAX}", name::text(name));
            return Err(FsError::new(Code::Invalid, text));
        }
        let available = store.statfs()?.available;
        let is_metadata = super::METADATA_INODES.contains(&name.ino.0);
        let reserve = store.inner.options.reserve / if is_metadata { 2 } else { 1 };
        if available < len.saturating_add(reserve) && !store.is_admitted(name, len) {
            let text = format!(
                "no space left for object {} of {len} bytes: {available} are available, \
                 {reserve} are reserved",
                name::text(name)
            );
            return Err(FsError::new(Code::NoSpace, text));
        }
        let temp = store.temp();
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temp.path)
            .map_err(|e| disk::failed(format_args!("create {}", temp.path.display()), &e))
            .inspect_err(|error| store.note_failed_write(name, len, error))?;
        let table = Vec::with_capacity(format::blocks(len) as usize);
        let buffer = (len >= DIRECT_STEP as u64).then(|| store.inner.buffers.take());
        let out = Output::new(file, buffer);
        Ok(Writer { store, name, len, written: 0, out, temp, table, block_crc: 0 })
    }

    /// The object's name.
    pub fn name(&self) -> ObjectName {
        self.name
    }

    /// Appends a chunk; `crc` is its CRC-32C as computed by the sender. Drop the writer after a
    /// failure. Fails with `BadChecksum` (corrupted in transit), `Invalid` (more bytes than
    /// declared), `NoSpace` or `Io`.
    pub fn write(&mut self, chunk: &[u8], crc: u32) -> Result<()> {
        let (blocks, last, sum) = self.sums(chunk);
        if sum != crc {
            let text = format!("object {} at {}", name::text(self.name), self.written);
            return Err(FsError::new(Code::BadChecksum, text));
        }
        if chunk.len() as u64 > self.len - self.written {
            return Err(self.wrong_length(self.written + chunk.len() as u64));
        }
        self.table.extend(blocks);
        self.block_crc = last;
        self.written += chunk.len() as u64;
        let ends = self.written == self.len && !chunk.is_empty();
        if ends && !self.written.is_multiple_of(CHECKSUM_BLOCK) {
            self.table.push(last);
        }
        self.store.inner.bytes_written.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        let result = self.out.write(chunk);
        result
            .map_err(|e| disk::failed(format_args!("write {}", name::text(self.name)), &e))
            .inspect_err(|error| self.store.note_failed_write(self.name, self.len, error))
    }

    fn wrong_length(&self, got: u64) -> FsError {
        let text = format!("object {}: got {got} of {} bytes", name::text(self.name), self.len);
        FsError::new(Code::Invalid, text)
    }

    /// Computes, in one pass, the checksums of the blocks that `chunk` completes, of the trailing
    /// partial block, and of `chunk` itself.
    fn sums(&self, mut chunk: &[u8]) -> (Vec<u32>, u32, u32) {
        let (mut blocks, mut block, mut sum) = (Vec::new(), self.block_crc, 0);
        let mut at = self.written;
        while !chunk.is_empty() {
            let left = (CHECKSUM_BLOCK - at % CHECKSUM_BLOCK).min(chunk.len() as u64);
            let (piece, rest) = chunk.split_at(left as usize);
            let crc = crc32c::crc32c(piece);
            (block, sum) = (checksum::joined(block, crc, left), checksum::joined(sum, crc, left));
            at += left;
            if at.is_multiple_of(CHECKSUM_BLOCK) {
                blocks.push(std::mem::take(&mut block));
            }
            chunk = rest;
        }
        (blocks, block, sum)
    }

    /// Seals the object, which makes it readable and (in `Strict` mode) durable. An existing object
    /// with the same name and content counts as success, so the call is idempotent. A corrupt one
    /// is replaced.
    ///
    /// Fails with `Invalid` (fewer bytes than declared), `Exists` (different content), `NoSpace` or
    /// `Io`. A failure leaves nothing behind, except that the object may exist if the last sync
    /// failed.
    pub fn finish(self) -> Result<()> {
        let (store, name, len) = (self.store.clone(), self.name, self.len);
        self.complete().inspect_err(|error| store.note_failed_write(name, len, error))
    }

    fn complete(mut self) -> Result<()> {
        if self.written != self.len {
            return Err(self.wrong_length(self.written));
        }
        assert_eq!(self.table.len() as u64, format::blocks(self.len), "a checksum per block");
        let strict = self.store.inner.options.durability == Durability::Strict
            && !planted(Fault::ObjectsUnsynced);
        self.write_footer()
            .and_then(|file| if strict { file.sync_data() } else { Ok(()) })
            .map_err(|e| disk::failed(format_args!("write {}", name::text(self.name)), &e))?;
        let (store, leaf) = (self.store.clone(), name::leaf(self.name.ino));
        store.ensure_leaf(leaf)?;
        let sealed = self.seal()?;
        if strict {
            return disk::sync_directory(&store.leaf_path(leaf));
        }
        let full = {
            let mut unsynced = store.inner.unsynced.lock();
            unsynced.push((sealed, leaf));
            unsynced.len() >= UNSYNCED_MAX
        };
        if full { store.flush() } else { Ok(()) }
    }

    fn write_footer(&mut self) -> io::Result<&File> {
        let mut tail = format::encode_table(&self.table);
        let table_crc = crc32c::crc32c(&tail);
        let footer = format::Footer { name: self.name, len: self.len, table_crc };
        tail.extend_from_slice(&footer.encode());
        self.out.end_direct()?;
        self.out.write(&tail)?;
        self.out.end_direct()
    }

    /// Renames the temporary file to the object's name, and returns the file with that name.
    fn seal(self) -> Result<File> {
        let Writer { store, name, len, out, mut temp, .. } = self;
        let file = out.into_file();
        let path = store.path_of(name);
        let _alone = store.inner.sealing.lock();
        match SealedObject::open(&path, name).and_then(|old| Ok((old.is_equal(&file, len)?, old))) {
            Ok((true, old)) => {
                // The process that wrote the existing object may not have synced it.
                let strict = store.inner.options.durability == Durability::Strict;
                let old = old.into_file();
                if strict {
                    let synced = old.sync_data();
                    synced
                        .map_err(|e| disk::failed(format_args!("sync {}", path.display()), &e))?;
                }
                return Ok(old);
            }
            Ok((false, _)) => {
                let text = format!("object {} has different content", name::text(name));
                return Err(FsError::new(Code::Exists, text));
            }
            Err(err) if err.code == Code::NotFound => {}
            Err(err) if err.code == Code::BadChecksum => {
                tracing::warn!(%err, "replacing a corrupt object");
            }
            Err(err) => return Err(err),
        }
        fs::rename(&temp.path, &path)
            .map_err(|e| disk::failed(format_args!("rename to {}", path.display()), &e))?;
        temp.renamed = true;
        Ok(file)
    }
}
