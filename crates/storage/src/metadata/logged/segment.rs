//! Writes the log, which alternates between two files. A file holds the commits of one generation
//! (`format.rs`) and is reused once they are all durable in the store.
//!
//! Writes cover whole blocks, padded with zeros. A record that must be durable immediately uses
//! direct I/O, which saves the separate sync (`docs/internals/design/durability.md`).

use super::format::{self, DURABLE, HEAD, HEADER};
use crate::disk::{self, Aligned, BLOCK};
use crate::metadata::files::{directory_of, with_suffix};
use dfs_core::{Code, FsError, Result};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Maximum size of the write buffer that is retained between records.
const TAIL_MAX: usize = 1 << 20;

/// Both files.
pub(super) struct Log {
    paths: [PathBuf; 2],
    files: [File; 2],
    /// The same files opened for synchronous direct I/O; `None` where that is unsupported.
    direct: [Option<File>; 2],
    /// The file lengths. Direct writes never extend a file.
    rooms: [u64; 2],
    /// The index of the file being written; `end` is the write offset.
    present: usize,
    end: u64,
    generation: u64,
    /// The write buffer, starting with the block that contains `end`.
    tail: Aligned,
    /// Something was written that may not have reached the disk.
    unsynced: bool,
    /// The length that the next record reports as durable.
    durable: u64,
    /// The store knows that the log is in use.
    pub(super) is_open: bool,
}

/// The files of the log of the database at `base`.
pub(in crate::metadata) fn paths(base: &Path) -> [PathBuf; 2] {
    [".log-a", ".log-b"].map(|suffix| with_suffix(base, suffix))
}

impl Log {
    /// Opens or creates the files, with at least `room` bytes each; `generation` is the newest in
    /// them. Their content stays until [`restart`](Log::restart), which must precede any append.
    pub(super) fn open(base: &Path, room: u64, generation: u64) -> Result<Log> {
        let paths = paths(base);
        let open = |path: &PathBuf| {
            let mut options = dfs_private::options();
            options.read(true).write(true).create(true).truncate(false);
            options
                .open(path)
                .map_err(|e| disk::failed(format_args!("open {}", path.display()), &e))
        };
        let files = [open(&paths[0])?, open(&paths[1])?];
        let make = |n: usize| {
            let failed = |e| disk::failed(format_args!("extend {}", paths[n].display()), &e);
            preallocate(&files[n], room).map_err(failed)
        };
        let rooms = [make(0)?, make(1)?];
        disk::sync_directory(directory_of(base))?;
        Ok(Log {
            direct: [0, 1].map(|n: usize| disk::open_durable(&paths[n]).ok()),
            paths,
            files,
            rooms,
            present: 0,
            end: 0,
            generation,
            tail: Aligned::new(BLOCK),
            unsynced: false,
            durable: 0,
            is_open: false,
        })
    }

    /// Empties both files, which get the two generations that follow `after`.
    pub(super) fn restart(&mut self, after: u64) -> Result<()> {
        self.generation = after;
        for _ in 0..2 {
            self.switch_file()?;
        }
        Ok(())
    }

    /// Switches to the other file, whose commits must be durable in the store. Syncs both.
    pub(super) fn switch_file(&mut self) -> Result<()> {
        self.sync()?;
        let last =
            || FsError::new(Code::Io, "metadata store: the log is damaged: generation overflow");
        let generation = self.generation.checked_add(1).ok_or_else(last)?;
        let mut begin = Aligned::new(BLOCK);
        begin[..HEADER].copy_from_slice(&format::header(generation));
        let other = 1 - self.present;
        let begun = self.files[other].write_all_at(&begin, 0);
        begun.map_err(|e| self.failed("initialize", other, &e))?;
        self.durable = self.end;
        (self.present, self.end, self.tail) = (other, HEADER as u64, begin);
        (self.generation, self.unsynced) = (generation, true);
        // Recovery expects this header as soon as the store has the previous generation.
        self.sync()
    }

    /// Appends a record, or nothing on failure. `durable` means that [`sync`](Log::sync) follows
    /// immediately; the write may then make that sync unnecessary.
    pub(super) fn append(&mut self, payload: &[u8], durable: bool) -> Result<()> {
        let too_long = |_| FsError::new(Code::Invalid, "the commit exceeds 4 GiB");
        let len = u32::try_from(DURABLE + payload.len()).map_err(too_long)?;
        if !self.unsynced && self.end > HEADER as u64 {
            self.durable = self.end;
        }
        let old = (self.end % BLOCK as u64) as usize;
        let new = old + HEAD + DURABLE + payload.len();
        // A head of zeros always follows, so that no old bytes are taken for a corrupt record.
        let whole = (new + HEAD).next_multiple_of(BLOCK);
        if whole > self.tail.len() {
            self.tail = Aligned::with_prefix(&self.tail[..old], whole);
        }
        let (head, body) = self.tail[old..new].split_at_mut(HEAD);
        body[..DURABLE].copy_from_slice(&self.durable.to_le_bytes());
        body[DURABLE..].copy_from_slice(payload);
        head[..4].copy_from_slice(&len.to_le_bytes());
        head[4..].copy_from_slice(&format::checksum(self.generation, body).to_le_bytes());
        self.tail[new..whole].fill(0);
        self.write(whole, durable)?;
        if self.end == HEADER as u64 {
            self.durable = self.end;
        }
        let last = new - new % BLOCK;
        self.tail.copy_within(last..new, 0);
        if self.tail.len() > TAIL_MAX {
            self.tail = Aligned::with_prefix(&self.tail[..BLOCK], BLOCK);
        }
        self.end += (new - old) as u64;
        Ok(())
    }

    /// Writes the first `len` bytes of `tail`, with direct I/O if that makes them durable.
    fn write(&mut self, len: usize, durable: bool) -> Result<()> {
        let (file, start) = (self.present, self.end - self.end % BLOCK as u64);
        let blocks = &self.tail[..len];
        // A direct write must not overtake unsynced buffered writes.
        if durable
            && !self.unsynced
            && start + len as u64 <= self.rooms[file]
            && let Some(direct) = &self.direct[file]
        {
            match direct.write_all_at(blocks, start) {
                Ok(()) => return Ok(()),
                // Direct I/O is unsupported after all, or the buffered write will fail too.
                Err(error) => {
                    let path = self.paths[file].display();
                    tracing::warn!(%path, %error, "direct I/O failed; using buffered writes");
                    self.direct[file] = None;
                }
            }
        }
        let written = self.files[file].write_all_at(blocks, start);
        written.map_err(|e| self.failed("write", file, &e))?;
        self.unsynced = true;
        Ok(())
    }

    /// Makes everything appended survive a power loss.
    pub(super) fn sync(&mut self) -> Result<()> {
        if self.unsynced {
            let synced = self.files[self.present].sync_data();
            synced.map_err(|e| self.failed("sync", self.present, &e))?;
            self.unsynced = false;
        }
        Ok(())
    }

    /// The generation of the present file.
    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// The length that both files have at least.
    pub(super) fn file_len(&self) -> u64 {
        self.rooms[0].min(self.rooms[1])
    }

    /// Bytes in the present file.
    pub(super) fn len(&self) -> u64 {
        self.end
    }

    fn failed(&self, what: &str, file: usize, error: &io::Error) -> FsError {
        disk::failed(format_args!("{what} {}", self.paths[file].display()), error)
    }
}

/// Bytes per preallocation write. The kernel caches each write as one group of pages, and processes
/// the whole group for every record written into it.
const PIECE: usize = 16 << 10;

/// Preallocates the file with zeros, because syncing a file that has grown takes 50% longer.
/// Skipped if the disk is nearly full. Returns the file length.
fn preallocate(file: &File, room: u64) -> io::Result<u64> {
    let (start, zeros) = (file.metadata()?.len(), [0; PIECE]);
    let mut at = start;
    while at < room {
        let piece = &zeros[..(room - at).min(zeros.len() as u64) as usize];
        match file.write_all_at(piece, at) {
            Err(e) if matches!(e.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                return file.set_len(start).map(|()| start);
            }
            other => other?,
        }
        at += piece.len() as u64;
    }
    if at > start {
        file.sync_all()?;
    }
    Ok(at)
}

#[cfg(test)]
mod tests {
    use super::format::Segment;
    use super::*;

    type Payloads = Vec<Vec<u8>>;

    fn started(dir: &Path, room: u64) -> Log {
        let mut log = Log::open(&dir.join("m"), room, 0).unwrap();
        log.restart(0).unwrap();
        log
    }

    /// The payloads in both files, oldest first.
    fn reopened(dir: &Path) -> Payloads {
        let files = paths(&dir.join("m")).map(|path| std::fs::read(path).unwrap());
        let mut segments: Vec<_> = files.iter().filter_map(|file| Segment::parse(file)).collect();
        segments.sort_by_key(|segment| segment.generation);
        segments.iter().flat_map(|s| s.records().payloads).map(<[u8]>::to_vec).collect()
    }

    #[test]
    fn log_files_alternate_and_are_read_in_order() {
        let temp = tempfile::tempdir().unwrap();
        let mut log = started(temp.path(), 100);
        log.append(b"one", false).unwrap();
        log.append(b"two", false).unwrap();
        log.switch_file().unwrap();
        assert_eq!(reopened(temp.path()), [b"one", b"two"], "an empty generation");
        log.append(b"three", false).unwrap();
        assert_eq!(reopened(temp.path()), [&b"one"[..], b"two", b"three"]);
        log.switch_file().unwrap();
        assert_eq!(reopened(temp.path()), [b"three"], "the first file is reused");
        log.append(b"4", false).unwrap();
        assert_eq!(reopened(temp.path()), [&b"three"[..], b"4"], "stale `one` is ignored");
        log.restart(log.generation).unwrap();
        assert!(reopened(temp.path()).is_empty());
    }

    #[test]
    fn direct_and_buffered_writes_produce_the_same_log() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let open = |dir: &Path| started(dir, 1 << 18);
        let (mut log, mut through) = (open(one.path()), open(two.path()));
        through.direct = [None, None];
        let can = |log: &Log| log.direct.iter().flatten().count();
        let could = can(&log);
        let mut expected = Payloads::new();
        // Record sizes range from a few bytes to more than `TAIL_MAX` and the preallocated size.
        for n in 0..200u32 {
            let len = [30, 700, 4096 - HEAD - DURABLE, 13_000, TAIL_MAX + 5]
                [(n % 41).min(4) as usize]
                + n as usize;
            let payload: Vec<u8> = (0..len).map(|at| (at as u32 * 31 + n) as u8).collect();
            for log in [&mut log, &mut through] {
                log.append(&payload, n % 3 != 0).unwrap();
                if n % 7 != 0 {
                    log.sync().unwrap();
                }
            }
            expected.push(payload);
        }
        assert!(reopened(one.path()) == expected && reopened(two.path()) == expected);
        let content = |log: &Log| std::fs::read(&log.paths[log.present]).unwrap();
        assert!(content(&log) == content(&through));
        assert_eq!(can(&log), could, "no direct write failed");
    }

    #[test]
    fn log_falls_back_to_buffered_writes() {
        let temp = tempfile::tempdir().unwrap();
        let mut log = started(temp.path(), 1 << 18);
        // Read-only descriptors reject every write.
        log.direct = [0, 1].map(|n: usize| Some(File::open(&log.paths[n]).unwrap()));
        log.append(b"one", true).unwrap();
        assert!(log.unsynced && log.direct[log.present].is_none());
        log.sync().unwrap();
        log.append(b"two", true).unwrap();
        assert_eq!(reopened(temp.path()), [b"one", b"two"]);
    }

    #[test]
    fn regression_log_with_maximum_generation_is_rejected() {
        let temp = tempfile::tempdir().unwrap();
        assert_eq!(started(temp.path(), 100).restart(u64::MAX - 1).unwrap_err().code, Code::Io);
    }

    /// A file with five records, and the offsets at which they end, after that of the header.
    fn five_records(are_synced: bool) -> (Vec<u8>, Vec<usize>) {
        let temp = tempfile::tempdir().unwrap();
        let mut log = started(temp.path(), 100);
        let mut ends = vec![log.len() as usize];
        for n in 0..5u8 {
            log.append(&vec![0x77 + n * 0x10; 1 + usize::from(n) * 3], false).unwrap();
            if are_synced {
                log.sync().unwrap();
            }
            ends.push(log.len() as usize);
        }
        (std::fs::read(&log.paths[log.present]).unwrap(), ends)
    }

    /// The number of valid records, and whether what follows them is corrupt.
    fn verdict(bytes: &[u8]) -> (usize, bool) {
        let segment = Segment::parse(bytes).unwrap();
        let records = segment.records();
        (records.payloads.len(), segment.is_corrupt_at(records.end))
    }

    #[test]
    fn log_torn_at_every_byte_keeps_what_came_before() {
        let (bytes, ends) = five_records(true);
        for cut in HEADER..=ends[5] + HEAD {
            let whole = ends.iter().filter(|end| **end <= cut).count() - 1;
            assert_eq!(verdict(&bytes[..cut]), (whole, false), "cut at {cut}");
            let mut zeroed = bytes.clone();
            zeroed[cut..].fill(0);
            assert_eq!(verdict(&zeroed), (whole, false), "zeros from {cut}");
        }
    }

    #[test]
    fn regression_flipped_bit_in_any_record_is_not_the_end_of_the_log() {
        let (mut bytes, ends) = five_records(false);
        for bit in HEADER * 8..ends[5] * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            let whole = ends.iter().filter(|end| **end <= bit / 8).count() - 1;
            assert_eq!(verdict(&bytes), (whole, true), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn gap_in_the_log_is_corruption_only_if_it_was_synced() {
        for are_synced in [false, true] {
            let (mut bytes, ends) = five_records(are_synced);
            bytes[ends[1]..ends[3]].fill(0);
            assert_eq!(verdict(&bytes), (1, are_synced));
        }
    }
}
