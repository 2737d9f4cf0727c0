//! The per-file journal, which records the uncommitted ranges of a working file.
//!
//! A record is appended, without a flush, before the data goes to the working file. It survives a
//! daemon crash but not a machine crash (the header has the boot ID). Only the last record can
//! describe a write that did not happen; it is trusted only if its checksum matches the file.
//!
//! While a working file exists only in memory, its unsaved data is stored here, as the payload of
//! the write records.
//!
//! Record checksums are salted with the header, so leftovers of an earlier journal in the same file
//! are never mistaken for records.

mod corruption;
mod record;

pub use corruption::is_corrupt;
pub use record::Record;

use super::descriptors::{self, Descriptor};
use super::disk::{self, io_error, read_zero_filled};
use super::map::FileMap;
use super::sums::{Mismatch, RangeSum};
use dfs_core::checksum;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::Range;
use dfs_core::time::Timestamp;
use dfs_core::{Fence, FsError, Ino, Result};
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 8] = b"dfsjrnl2";
/// The previous format, whose records had no salt and no payload.
const MAGIC_1: &[u8; 8] = b"dfsjrnl1";
/// Magic and length of the header's body.
const PREFIX: usize = 12;
/// Fixed part of the header's body; the path follows.
const BODY_MIN: usize = 8 * 5 + 4 + 4 + 16 * 3;
/// Maximum valid length of a header body.
const BODY_MAX: usize = 64 * 1024;
/// Number of bytes of the working file that are verified at a time.
const CHECK_STEP: u64 = 1024 * 1024;

/// The writer of a file. Set when a write lease is obtained, and kept for `Rescue` after a crash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// Fence of the write lease.
    pub fence: Fence,
    /// Path of the file when the lease was granted, if known.
    pub path: Vec<u8>,
    /// User who opened it.
    pub uid: u32,
}

/// The header of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The file.
    pub ino: Ino,
    /// Version that the changes are based on.
    pub base_ver: u64,
    /// Size of that version.
    pub base_size: u64,
    /// The writer.
    pub owner: Owner,
    /// Time of the first change.
    pub time: Timestamp,
    /// The mount (`EstablishReq.uuid`).
    pub uuid: [u8; 16],
    /// The daemon (`EstablishReq.verifier`).
    pub verifier: [u8; 16],
    /// The boot ID. Unflushed data may be lost after a reboot.
    pub boot: [u8; 16],
}

/// An open journal.
#[derive(Debug)]
pub struct Journal {
    file: Descriptor,
    path: PathBuf,
    /// Checksum of the header, which salts the checksums of the records.
    salt: u32,
    len: u64,
    /// Length before the last record.
    before: u64,
    /// The last record is a write that no later record confirms.
    unconfirmed: bool,
}

/// A journal as read from disk.
#[derive(Debug)]
pub struct StoredJournal {
    /// Its header.
    pub header: Header,
    /// All complete records with their payloads.
    records: Vec<(Record, Vec<u8>)>,
    salt: u32,
    /// Start and end offsets of the last record.
    before: u64,
    end: u64,
    path: PathBuf,
}

impl Journal {
    /// Starts a journal in an idle file with the records `first`; `bytes` is the payload of the
    /// last. A crash during this call leaves an incomplete header, which means no unsaved work.
    pub fn start(
        path: PathBuf,
        file: File,
        header: &Header,
        first: &[Record],
        bytes: &[u8],
    ) -> Result<Journal> {
        let (mut all, salt) = header.encode();
        let before = write_records(&mut all, salt, first, bytes);
        if let Err(e) = file.write_all_at(&all, 0) {
            // If the removal fails, the remainder has no complete record.
            let _ = disk::remove(&path);
            return Err(io_error("write", &path, &e));
        }
        let unconfirmed = matches!(first.last(), Some(Record::Write(..)));
        let len = all.len() as u64;
        let file = Descriptor::new(&path, file);
        Ok(Journal { file, path, salt, len, before: before as u64, unconfirmed })
    }

    /// Starts a journal, atomically replacing an older one.
    pub fn create(path: &Path, header: &Header, records: &[Record]) -> Result<Journal> {
        let (mut all, salt) = header.encode();
        write_records(&mut all, salt, records, &[]);
        disk::replace(path, &all)?;
        let file = descriptors::open(OpenOptions::new().write(true), path);
        let file = Descriptor::new(path, file.map_err(|e| io_error("open", path, &e))?);
        let len = all.len() as u64;
        Ok(Journal { file, path: path.to_owned(), salt, len, before: len, unconfirmed: false })
    }

    /// Length in bytes.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether its path still leads to it.
    pub fn is_at_its_path(&self) -> bool {
        self.file.is_at_its_path()
    }

    /// Appends records; `bytes` is the payload of the last. On failure the journal is unchanged.
    pub fn append(&mut self, records: &[Record], bytes: &[u8]) -> Result<()> {
        let Some(last) = records.last() else { return Ok(()) };
        let mut all = Vec::with_capacity(records.len() * record::LEN + bytes.len());
        let before = write_records(&mut all, self.salt, records, bytes);
        let file = self.file.get().map_err(|e| io_error("open", &self.path, &e))?;
        if let Err(e) = file.write_all_at(&all, self.len) {
            // A torn tail is ignored anyway; cutting it only keeps the file tidy.
            let _ = file.set_len(self.len);
            return Err(io_error("append to", &self.path, &e));
        }
        self.before = self.len + before as u64;
        self.len += all.len() as u64;
        self.unconfirmed = matches!(last, Record::Write(..));
        Ok(())
    }

    /// Confirms the last write, because its bytes are about to change again.
    pub fn confirm(&mut self) -> Result<()> {
        if self.unconfirmed { self.append(&[Record::Done], &[]) } else { Ok(()) }
    }

    /// Cancels the last record, which has no payload, because its operation failed. The record is
    /// overwritten rather than truncated: the previous record must stay confirmed, since its bytes
    /// may have changed.
    pub fn undo(&mut self) -> Result<()> {
        let done = Record::Done.encode(self.salt);
        self.file
            .get()
            .and_then(|file| file.write_all_at(&done, self.before))
            .map_err(|e| io_error("cancel a record in", &self.path, &e))?;
        self.unconfirmed = false;
        Ok(())
    }

    /// Ends the journal after a commit or discard. Returns its path, open file (if any) and length.
    pub fn end(self) -> (PathBuf, Option<File>, u64) {
        (self.path, self.file.into_file(), self.len)
    }
}

/// Marks a journal file as idle, regardless of its other contents.
pub fn void(file: &File) -> io::Result<()> {
    file.write_all_at(&[0; MAGIC.len()], 0)
}

/// Appends records to `all`, with `bytes` as the last payload. Returns the last record's offset.
fn write_records(all: &mut Vec<u8>, salt: u32, records: &[Record], bytes: &[u8]) -> usize {
    let mut last = all.len();
    all.reserve(records.len() * record::LEN + bytes.len());
    for record in records {
        last = all.len();
        all.extend(record.encode(salt));
    }
    all.extend(bytes);
    last
}

impl StoredJournal {
    /// Reads a journal. `None` if the header is incomplete, which means no unsaved work.
    pub fn read(path: &Path) -> Result<Option<StoredJournal>> {
        let all = match std::fs::read(path) {
            Ok(all) => all,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(io_error("read", path, &e)),
        };
        let Some((header, salt, start)) = Header::decode(&all) else { return Ok(None) };
        let (mut records, mut before, mut end) = (Vec::new(), start, start);
        while let Some((record, bytes)) = Record::read(&all[end..], salt) {
            before = end;
            end += record::LEN + bytes.len();
            records.push((record, bytes.to_vec()));
        }
        let (before, end) = (before as u64, end as u64);
        Ok(Some(StoredJournal { header, records, salt, before, end, path: path.to_owned() }))
    }

    /// Whether the work was abandoned and its working file has been replaced.
    pub fn is_obsolete(&self, working: &Metadata) -> bool {
        let last = self.records.last();
        matches!(last, Some((Record::Abandon(number), _)) if *number != working.ino())
    }

    /// Whether the working file was in memory only, so that all unsaved bytes are here.
    pub fn has_payloads(&self) -> bool {
        let is = |wanted: Record| self.records.iter().any(|(record, _)| *record == wanted);
        is(Record::InMemory) && !is(Record::Stored)
    }

    /// Whether there is unsaved work whose data is in the working file.
    pub fn needs_file(&self) -> bool {
        !self.records.is_empty() && !self.has_payloads()
    }

    /// Replays the journal onto the clean data in `map`, copies payloads into the working file and
    /// verifies the last record. Opens the journal for appending after the last valid record.
    pub fn resume(&self, map: &mut FileMap, working: &File) -> Result<Journal> {
        let err = |e: io::Error| io_error("open", &self.path, &e);
        let file = OpenOptions::new().write(true).open(&self.path).map_err(err)?;
        file.set_len(self.end).map_err(err)?;
        let mut journal = Journal {
            file: Descriptor::new(&self.path, file),
            path: self.path.clone(),
            salt: self.salt,
            len: self.end,
            before: self.before,
            unconfirmed: true,
        };
        if self.has_payloads() {
            self.store(working)?;
        }
        let Some(((last, _), certain)) = self.records.split_last() else { return Ok(journal) };
        certain.iter().for_each(|(record, _)| record.apply(map));
        match *last {
            Record::Write(range, crc) if self.is_unwritten(range, crc, working)? => {
                map.forget(range);
                journal.undo()?;
            }
            last => last.apply(map),
        }
        for (record, _) in &self.records {
            // Each range is at most one block and is read immediately.
            if let Record::Kept(range, crc) = *record
                && range.len() <= CHECKSUM_BLOCK
                && map.may_keep(range)
                && self.has_checksum(range, crc, working)?
            {
                map.kept(RangeSum { range, crc });
            }
        }
        if self.has_payloads() {
            journal.append(&[Record::Stored], &[])?;
        }
        Ok(journal)
    }

    fn store(&self, working: &File) -> Result<()> {
        for (record, bytes) in &self.records {
            if let Record::Bytes(range, _) = record {
                let written = working.write_all_at(bytes, range.start);
                written.map_err(|e| io_error("restore unsaved data from", &self.path, &e))?;
            }
        }
        Ok(())
    }

    /// Whether `range` of the working file has this checksum. Bytes past the end count as zeros,
    /// however long the range is.
    fn has_checksum(&self, range: Range, crc: u32, working: &File) -> Result<bool> {
        Ok(self.checksum(range, working)? == crc)
    }

    /// Whether the daemon died before it finished a write. Bytes that differ from the written ones
    /// in a single bit were written, and are corrupt.
    fn is_unwritten(&self, range: Range, crc: u32, working: &File) -> Result<bool> {
        let syndrome = self.checksum(range, working)? ^ crc;
        Ok(syndrome != 0 && !Mismatch { range, syndrome }.is_single_bit())
    }

    fn checksum(&self, range: Range, working: &File) -> Result<u32> {
        let sum = || -> io::Result<u32> {
            let inside = range.intersect(Range::new(0, working.metadata()?.len()));
            let (mut sum, mut bytes) = (0, Vec::new());
            for piece in inside.cut(CHECK_STEP) {
                read_zero_filled(working, piece, &mut bytes)?;
                sum = crc32c::crc32c_append(sum, &bytes);
            }
            let behind = range.len() - inside.len();
            Ok(checksum::joined(sum, checksum::of_zeros(behind), behind))
        };
        sum().map_err(|e| io_error("verify the unsaved data of", &self.path, &e))
    }
}

impl Header {
    /// Returns the encoded header and the salt for the record checksums.
    fn encode(&self) -> (Vec<u8>, u32) {
        let path = &self.owner.path[..self.owner.path.len().min(BODY_MAX - BODY_MIN)];
        let mut bytes = Vec::with_capacity(PREFIX + BODY_MIN + path.len() + 4);
        bytes.extend(MAGIC);
        bytes.extend(((BODY_MIN + path.len()) as u32).to_le_bytes());
        for number in [self.ino.0, self.base_ver, self.base_size, self.owner.fence.0] {
            bytes.extend(number.to_le_bytes());
        }
        bytes.extend(self.time.seconds.to_le_bytes());
        bytes.extend(self.time.nanos.to_le_bytes());
        bytes.extend(self.owner.uid.to_le_bytes());
        for id in [&self.uuid, &self.verifier, &self.boot] {
            bytes.extend(id);
        }
        bytes.extend(path);
        let sum = crc32c::crc32c(&bytes);
        bytes.extend(sum.to_le_bytes());
        (bytes, sum)
    }

    /// Returns the header, the salt for the record checksums, and the header's length.
    fn decode(bytes: &[u8]) -> Option<(Header, u32, usize)> {
        let mut prefix = Input(bytes);
        let magic = prefix.take::<8>()?;
        if magic != MAGIC && magic != MAGIC_1 {
            return None;
        }
        let body_len = prefix.u32()? as usize;
        let end = PREFIX + body_len;
        if !(BODY_MIN..=BODY_MAX).contains(&body_len) || bytes.len() < end + 4 {
            return None;
        }
        let sum = crc32c::crc32c(&bytes[..end]);
        if Input(&bytes[end..]).u32()? != sum {
            return None;
        }
        let mut body = Input(&bytes[PREFIX..end]);
        let (ino, base_ver, base_size) = (Ino(body.u64()?), body.u64()?, body.u64()?);
        let fence = Fence(body.u64()?);
        let time = Timestamp { seconds: body.u64()? as i64, nanos: body.u32()? };
        let uid = body.u32()?;
        let (uuid, verifier, boot) = (*body.take()?, *body.take()?, *body.take()?);
        let owner = Owner { fence, path: body.0.to_vec(), uid };
        let header = Header { ino, base_ver, base_size, owner, time, uuid, verifier, boot };
        let salt = if magic == MAGIC { sum } else { 0 };
        Some((header, salt, end + 4))
    }
}

/// A cursor that consumes a byte slice.
pub(super) struct Input<'a>(pub(super) &'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn take<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(head)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.take().map(|b| u32::from_le_bytes(*b))
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.take().map(|b| u64::from_le_bytes(*b))
    }
}

/// Unsaved work found when the cache was opened, for `Rescue` or the recovery area.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsaved {
    /// The journal's header.
    pub header: Header,
    /// File size including the changes.
    pub size: u64,
    /// Data of the base version past this offset was truncated.
    pub min_size: u64,
    /// Unsaved bytes.
    pub ranges: Vec<Range>,
    /// Whether the machine has not rebooted since. After a reboot, unflushed bytes may read as
    /// zero, so the work goes to the recovery area instead of being committed automatically.
    pub same_boot: bool,
}

impl Unsaved {
    /// The work in `map`.
    pub fn of(header: Header, map: &FileMap, boot: [u8; 16]) -> Unsaved {
        let ranges = map.dirty.iter().collect();
        let same_boot = header.boot == boot;
        Unsaved { header, size: map.size, min_size: map.min_size, ranges, same_boot }
    }
}

/// The error for an operation on a file that was removed from the cache.
pub fn gone(ino: Ino) -> FsError {
    FsError::new(dfs_core::Code::Stale, format!("inode {ino} was removed from the cache"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replays a journal that ends with this write onto a working file of 100 sevens.
    fn resumed(written: Range, crc: u32) -> FileMap {
        let dir = tempfile::tempdir().unwrap();
        let working = dir.path().join("working");
        std::fs::write(&working, [7; 100]).unwrap();
        let header = Header {
            ino: Ino(7),
            base_ver: 3,
            base_size: 100,
            owner: Owner::default(),
            time: Timestamp::default(),
            uuid: [0; 16],
            verifier: [0; 16],
            boot: [0; 16],
        };
        let journal = dir.path().join("journal");
        Journal::create(&journal, &header, &[Record::Write(written, crc)]).unwrap();
        let (found, mut map) =
            (StoredJournal::read(&journal).unwrap().unwrap(), FileMap::new(3, 100));
        found.resume(&mut map, &File::open(&working).unwrap()).unwrap();
        map
    }

    #[test]
    fn regression_last_write_of_any_length_is_checked() {
        let written = Range::new(90, 200);
        let sum = crc32c::crc32c(&[&[7; 10][..], &[0; 100]].concat());
        assert!(resumed(written, sum).dirty.covers(written));
        assert!(!resumed(written, sum ^ 1).has_work());
        // Larger than available memory.
        assert!(!resumed(Range::new(5, 1 << 62), sum).has_work());
    }
}
