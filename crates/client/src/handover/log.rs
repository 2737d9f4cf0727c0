//! The file of the table: a log of changes to a map.
//!
//! ```text
//! file    start:u64 ... record*
//! record  crc32c(rest):u32 length:u32 kind:u8 first:u64 second:u64 value
//! ```
//!
//! Numbers are little-endian, and the largest length marks a removal. The records begin at `start`.
//! A kill can only cut off the last one. Compaction appends all entries, moves `start` to them and
//! frees what precedes them, so it can be interrupted anywhere.

use nix::fcntl::{FallocateFlags, fallocate};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The offset of the first record in a new file.
const FIRST: u64 = 4096;
const HEAD: usize = 4 + 4 + 1 + 8 + 8;
const REMOVAL: u32 = u32::MAX;
/// The log is compacted when it exceeds twice its entries by this many bytes.
const SLACK: u64 = 1 << 20;

pub(super) type RawKey = (u8, u64, u64);

#[derive(Debug)]
pub(super) struct Log {
    /// `None` after a failed write.
    file: Option<File>,
    entries: BTreeMap<RawKey, Vec<u8>>,
    /// The size of their records.
    live: u64,
    start: u64,
    end: u64,
    unwritten: Vec<u8>,
}

impl Log {
    pub(super) fn open(file: File) -> io::Result<Log> {
        if file.metadata()?.len() == 0 {
            file.write_all_at(&FIRST.to_le_bytes(), 0)?;
        }
        let mut start = [0; 8];
        file.read_exact_at(&mut start, 0)?;
        let start = u64::from_le_bytes(start);
        let mut bytes = vec![0; file.metadata()?.len().saturating_sub(start) as usize];
        file.read_exact_at(&mut bytes, start)?;
        let (entries, unwritten) = Default::default();
        let mut log = Log { file: None, entries, live: 0, start, end: start, unwritten };
        while let Some((key, value)) = decode(&bytes[(log.end - start) as usize..])? {
            log.end += (HEAD + value.map_or(0, <[u8]>::len)) as u64;
            log.apply(key, value.map(<[u8]>::to_vec));
        }
        file.set_len(log.end)?;
        Ok(Log { file: Some(file), ..log })
    }

    pub(super) fn entries(&self) -> &BTreeMap<RawKey, Vec<u8>> {
        &self.entries
    }

    pub(super) fn put(&mut self, key: RawKey, value: Vec<u8>) {
        if self.entries.get(&key) != Some(&value) {
            encode(&mut self.unwritten, key, Some(&value));
            self.apply(key, Some(value));
            self.flush();
        }
    }

    pub(super) fn remove(&mut self, key: RawKey, flushes: bool) {
        if self.apply(key, None) {
            encode(&mut self.unwritten, key, None);
            if flushes {
                self.flush();
            }
        }
    }

    /// Returns whether the key had a value.
    fn apply(&mut self, key: RawKey, value: Option<Vec<u8>>) -> bool {
        let size = |value: Option<&Vec<u8>>| value.map_or(0, |it| (HEAD + it.len()) as u64);
        self.live += size(value.as_ref());
        let old = match value {
            Some(value) => self.entries.insert(key, value),
            None => self.entries.remove(&key),
        };
        self.live -= size(old.as_ref());
        old.is_some()
    }

    /// After a failure the file is emptied, so that no successor continues from a wrong state.
    fn flush(&mut self) {
        let written = self.write();
        self.unwritten.clear();
        if let Err(error) = written {
            tracing::error!(%error, "cannot write the handover table: a crash will end this mount");
            let _ = self.file.take().map(|file| file.set_len(0));
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        file.write_all_at(&self.unwritten, self.end)?;
        self.end += self.unwritten.len() as u64;
        if self.end - self.start > 2 * self.live + SLACK {
            let mut all = Vec::with_capacity(self.live as usize);
            self.entries.iter().for_each(|(key, value)| encode(&mut all, *key, Some(value)));
            file.write_all_at(&all, self.end)?;
            file.write_all_at(&self.end.to_le_bytes(), 0)?;
            (self.start, self.end) = (self.end, self.end + all.len() as u64);
            let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
            fallocate(file, punch, FIRST as i64, (self.start - FIRST) as i64)?;
        }
        Ok(())
    }
}

fn encode(to: &mut Vec<u8>, (kind, first, second): RawKey, value: Option<&[u8]>) {
    let at = to.len();
    to.extend([0; 4]);
    to.extend(value.map_or(REMOVAL, |value| value.len() as u32).to_le_bytes());
    to.push(kind);
    to.extend(first.to_le_bytes());
    to.extend(second.to_le_bytes());
    to.extend_from_slice(value.unwrap_or_default());
    let sum = crc32c::crc32c(&to[at + 4..]);
    to[at..at + 4].copy_from_slice(&sum.to_le_bytes());
}

/// A key and its value, or `None` for its removal.
type Change<'a> = (RawKey, Option<&'a [u8]>);

/// The first record. `None` if it is cut off.
fn decode(bytes: &[u8]) -> io::Result<Option<Change<'_>>> {
    let Some((head, rest)) = bytes.split_first_chunk::<HEAD>() else { return Ok(None) };
    let [sum, len] = [0, 4].map(|at| u32::from_le_bytes(std::array::from_fn(|n| head[at + n])));
    let [first, second] =
        [9, 17].map(|at| u64::from_le_bytes(std::array::from_fn(|n| head[at + n])));
    let Some(value) = rest.get(..if len == REMOVAL { 0 } else { len as usize }) else {
        return Ok(None);
    };
    if crc32c::crc32c(&bytes[4..HEAD + value.len()]) != sum {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the handover table is corrupt"));
    }
    Ok(Some(((head[8], first, second), (len != REMOVAL).then_some(value))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    fn reopen(file: &File) -> io::Result<Log> {
        Log::open(file.try_clone().unwrap())
    }

    #[test]
    fn entries_survive_compactions_in_bounded_space() {
        let file = tempfile::tempfile().unwrap();
        let mut log = reopen(&file).unwrap();
        for n in 0..20_000 {
            log.put((1, n, 0), vec![n as u8; 500]);
            log.remove((1, n.wrapping_sub(100), 0), n % 2 == 1);
        }
        assert_eq!(log.entries.len(), 100);
        assert_eq!(reopen(&file).unwrap().entries, log.entries);
        assert!(file.metadata().unwrap().blocks() * 512 < 2 * SLACK);
    }

    #[test]
    fn cut_off_record_is_ignored_and_a_corrupt_one_is_refused() {
        let file = tempfile::tempfile().unwrap();
        reopen(&file).unwrap().put((1, 1, 1), vec![1]);
        for cut in 1..=HEAD as u64 + 2 {
            let mut log = reopen(&file).unwrap();
            assert_eq!(log.entries, [((1, 1, 1), vec![1])].into());
            log.put((2, 2, 2), vec![2, 2]);
            file.set_len(log.end - cut).unwrap();
        }
        file.write_all_at(&[0], FIRST + HEAD as u64).unwrap();
        assert_eq!(reopen(&file).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
