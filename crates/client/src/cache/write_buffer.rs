//! Storage for writes that are acknowledged but not yet applied
//! (`docs/internals/design/client-cache.md`).
//!
//! Before clean data may change, the rest of its block must be verified, checksummed and journaled.
//! A small write is instead stored in a slot of one shared file and acknowledged; the same thread
//! then applies it. Like a working file, a slot survives a daemon crash, and the next daemon
//! applies it. Nothing is flushed, so slots from an earlier boot are ignored; the work of that boot
//! needs manual recovery anyway.

use super::descriptors;
use super::directory::CacheDir;
use super::disk::{self, io_error};
use super::journal::Input;
use dfs_core::limits::FILE_SIZE_MAX;
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use parking_lot::Mutex;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Maximum length of a buffered write.
pub const SLOT_DATA: usize = 16 * 1024;
const SLOTS: u16 = 128;
/// Distance between slots, in whole pages.
const STRIDE: u64 = 20 * 1024;
const MAGIC: &[u8; 8] = b"dfsslot1";
/// Magic; sequence number, inode, version, offset; length; boot ID; data and header checksums.
const HEADER: usize = 8 + 4 * 8 + 4 + 16 + 4 + 4;

/// The `slots` file and its allocation state.
#[derive(Debug)]
pub struct Slots {
    file: File,
    boot: [u8; 16],
    /// Free slots. The most recently used is reused first, since its pages are cached.
    free: Mutex<Vec<u16>>,
    /// Sequence number of the last write. The writes of a file are applied in this order.
    last: AtomicU64,
    /// The file has lost its path, so the next daemon would not find a slot.
    disabled: AtomicBool,
}

/// An occupied slot. It stays occupied, even across restarts, until [`Slots::free`].
#[derive(Debug)]
pub struct Slot {
    place: u16,
    /// File offset of the write.
    pub off: u64,
    /// Header and bytes.
    all: Vec<u8>,
}

impl Slot {
    /// The bytes of the write.
    pub fn data(&self) -> &[u8] {
        &self.all[HEADER..]
    }
}

/// A write that an earlier daemon acknowledged but did not apply.
#[derive(Debug)]
pub struct RecoveredWrite {
    pub slot: Slot,
    pub ino: Ino,
    /// Version that the file's unsaved work is based on.
    pub base_ver: u64,
    number: u64,
}

impl Slots {
    /// Opens the file and returns the writes still to be applied, in order.
    ///
    /// Errors: those of the cache's file system.
    pub fn open(directory: &CacheDir) -> Result<(Slots, Vec<RecoveredWrite>)> {
        let path = directory.slots();
        let err = |what: &str, e: io::Error| io_error(what, &path, &e);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(&path).map_err(|e| err("open", e))?;
        let mut found = Vec::new();
        for place in 0..SLOTS {
            let mut all = Vec::new();
            let mut read = |len: usize| -> Result<bool> {
                let range = Range::of_len(start_of(place), len as u64);
                disk::read_zero_filled(&file, range, &mut all).map_err(|e| err("read", e))?;
                Ok(all.starts_with(MAGIC))
            };
            // Most are free.
            if read(MAGIC.len())? && read(HEADER + SLOT_DATA)? {
                found.extend(decode(place, all, &directory.boot()));
            }
        }
        found.sort_by_key(|acknowledged| acknowledged.number);
        let free = (0..SLOTS)
            .rev()
            .filter(|n| !found.iter().any(|acknowledged| acknowledged.slot.place == *n));
        let slots = Slots {
            file,
            boot: directory.boot(),
            free: Mutex::new(free.collect()),
            last: AtomicU64::new(found.last().map_or(0, |acknowledged| acknowledged.number)),
            disabled: AtomicBool::new(false),
        };
        Ok((slots, found))
    }

    /// Stores a write. `None` if no slot is free, the write does not fit, or storing fails.
    pub fn put(&self, ino: Ino, base_ver: u64, off: u64, data: &[u8]) -> Option<Slot> {
        if !fits(off, data.len()) || self.disabled.load(Ordering::Relaxed) {
            return None;
        }
        let place = self.free.lock().pop()?;
        let number = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let mut all = Vec::with_capacity(HEADER + data.len());
        all.extend_from_slice(MAGIC);
        for field in [number, ino.0, base_ver, off] {
            all.extend_from_slice(&field.to_le_bytes());
        }
        all.extend_from_slice(&(data.len() as u32).to_le_bytes());
        all.extend_from_slice(&self.boot);
        all.extend_from_slice(&crc32c::crc32c(data).to_le_bytes());
        all.extend_from_slice(&crc32c::crc32c(&all).to_le_bytes());
        all.extend_from_slice(data);
        let slot = Slot { place, off, all };
        match self.file.write_all_at(&slot.all, start_of(place)) {
            Ok(()) => Some(slot),
            Err(error) => {
                tracing::debug!(%error, "cannot buffer a write");
                self.free(&slot);
                None
            }
        }
    }

    /// Stops handing out slots if `path` no longer leads to the file.
    pub fn disable_unless_at(&self, path: &Path) {
        if !self.file.metadata().is_ok_and(|file| descriptors::leads_to(path, &file)) {
            self.disabled.store(true, Ordering::Relaxed);
        }
    }

    /// Frees a slot whose write is applied or discarded.
    pub fn free(&self, slot: &Slot) {
        let whole = Range::of_len(start_of(slot.place), STRIDE);
        // A full copy-on-write file system may refuse the write and still free the blocks.
        let cleared = self.file.write_all_at(&[0; MAGIC.len()], whole.start);
        if let Err(error) = cleared.or_else(|_| disk::punch(&self.file, whole)) {
            // The slot is not reused. A restart would replay its write over later data.
            tracing::error!(%error, "cannot clear a write buffer slot");
            return;
        }
        self.free.lock().push(slot.place);
    }
}

fn start_of(place: u16) -> u64 {
    u64::from(place) * STRIDE
}

/// Whether a write fits a slot. An empty write is refused because it would extend the file.
fn fits(off: u64, len: usize) -> bool {
    let end = off.checked_add(len as u64);
    (1..=SLOT_DATA).contains(&len) && end.is_some_and(|end| end <= FILE_SIZE_MAX)
}

/// Decodes a slot. `all` must contain at least the header.
fn decode(place: u16, mut all: Vec<u8>, boot: &[u8; 16]) -> Option<RecoveredWrite> {
    let (header, data) = all.split_at_checked(HEADER)?;
    let mut input = Input(header);
    let magic = input.take::<8>()?;
    let (number, ino, base_ver, off) =
        (input.u64()?, Ino(input.u64()?), input.u64()?, input.u64()?);
    let (len, its_boot, crc) = (input.u32()? as usize, input.take::<16>()?, input.u32()?);
    let whole = crc32c::crc32c(&header[..HEADER - 4]) == input.u32()?;
    let right = crc32c::crc32c(data.get(..len)?) == crc;
    if magic != MAGIC || its_boot != boot || !whole || !right || !fits(off, len) {
        return None;
    }
    all.truncate(HEADER + len);
    Some(RecoveredWrite { slot: Slot { place, off, all }, ino, base_ver, number })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(directory: &CacheDir) -> Vec<(u64, u64, u64, Vec<u8>)> {
        let (_, found) = Slots::open(directory).unwrap();
        let fields = |a: RecoveredWrite| (a.ino.0, a.base_ver, a.slot.off, a.slot.data().to_vec());
        found.into_iter().map(fields).collect()
    }

    #[test]
    fn slots_in_use_are_found_by_the_next_daemon_in_their_order() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        let (slots, before) = Slots::open(&directory).unwrap();
        assert!(before.is_empty());
        let one = slots.put(Ino(7), 3, 4096, b"one").unwrap();
        slots.put(Ino(8), 4, 0, &[2; SLOT_DATA]).unwrap();
        slots.free(&one);
        slots.put(Ino(7), 3, 1, b"three").unwrap();
        assert!(slots.put(Ino(7), 3, 0, &[4; SLOT_DATA + 1]).is_none());
        assert!(slots.put(Ino(7), 3, 9000, b"").is_none());
        assert!(slots.put(Ino(7), 3, FILE_SIZE_MAX, b"x").is_none());
        let want = [(8, 4, 0, vec![2; SLOT_DATA]), (7, 3, 1, b"three".to_vec())];
        assert_eq!(found(&directory), want);
        // Recovered slots stay occupied, and new writes are ordered after them.
        let (slots, before) = Slots::open(&directory).unwrap();
        slots.put(Ino(9), 1, 0, b"four").unwrap();
        assert_eq!((before.len(), found(&directory).len()), (2, 3));
        assert_eq!(found(&directory)[2].3, b"four");
    }

    #[test]
    fn torn_slot_or_slot_of_another_boot_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        let (slots, _) = Slots::open(&directory).unwrap();
        slots.put(Ino(7), 3, 0, b"bytes").unwrap();
        let read = |boot: [u8; 16]| {
            let mut all = Vec::new();
            let range = Range::of_len(0, (HEADER + SLOT_DATA) as u64);
            disk::read_zero_filled(&slots.file, range, &mut all).unwrap();
            decode(0, all, &boot).is_some()
        };
        assert!(read(directory.boot()) && !read([9; 16]));
        for at in [0, 20, HEADER as u64 - 1, HEADER as u64 + 4] {
            let mut byte = [0];
            slots.file.read_exact_at(&mut byte, at).unwrap();
            slots.file.write_all_at(&[byte[0] ^ 1], at).unwrap();
            assert!(!read(directory.boot()), "byte {at}");
            slots.file.write_all_at(&byte, at).unwrap();
        }
        assert!(read(directory.boot()));
    }

    #[test]
    fn number_of_slots_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let directory = CacheDir::open(dir.path()).unwrap();
        let (slots, _) = Slots::open(&directory).unwrap();
        let mut taken: Vec<Slot> =
            (0..SLOTS).map(|n| slots.put(Ino(1), 1, n.into(), b"x").unwrap()).collect();
        assert!(slots.put(Ino(1), 1, 0, b"x").is_none());
        slots.free(&taken.remove(5));
        assert!(slots.put(Ino(1), 1, 0, b"y").is_some());
        assert_eq!(found(&directory).len(), usize::from(SLOTS));
    }
}
