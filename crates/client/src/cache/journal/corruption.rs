//! Telling corruption from a torn end, in a journal and in the bytes that it describes.

use super::{Header, MAGIC, MAGIC_1, Record, StoredJournal, record};
use crate::cache::disk::{io_error, read_zero_filled};
use crate::cache::map::FileMap;
use crate::cache::sums::RangeSum;
use dfs_core::Result;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::{Range, RangeSet};
use std::fs::File;

/// Whether a journal is corrupt, so that replaying it would lose acknowledged writes. A daemon that
/// is killed leaves only an incomplete last record, or an incomplete file.
pub fn is_corrupt(journal: &[u8]) -> bool {
    let Some((_, salt, mut end)) = Header::decode(journal) else {
        return has_corrupt_header(journal);
    };
    while let Some((_, bytes)) = Record::read(&journal[end..], salt) {
        end += record::LEN + bytes.len();
    }
    let rest = &journal[end..];
    let Some((first, payload)) = rest.split_first_chunk::<{ record::LEN }>() else { return false };
    let is_flipped = match Record::decode(first, salt) {
        Some(Record::Bytes(range, crc)) => {
            let known = RangeSum { range: Range::new(0, range.len()), crc };
            known.mismatch(0, payload).is_some_and(|mismatch| mismatch.is_single_bit())
        }
        _ => (0..8 * record::LEN).any(|bit| {
            let mut flipped = *first;
            flipped[bit / 8] ^= 1 << (bit % 8);
            Record::decode(&flipped, salt).is_some()
        }),
    };
    is_flipped || (record::LEN..rest.len()).any(|at| Record::read(&rest[at..], salt).is_some())
}

/// An idle journal has zeros in place of the magic. The header and the first record are written
/// together, so only a file that ends early has another excuse for an invalid header.
fn has_corrupt_header(journal: &[u8]) -> bool {
    let Some(magic) = journal.first_chunk::<8>() else { return false };
    let same = |known: &[u8; 8]| known.iter().zip(magic).filter(|(a, b)| a == b).count();
    let is_journal = same(MAGIC).max(same(MAGIC_1)) >= MAGIC.len() / 2;
    is_journal && journal.len() >= super::PREFIX + super::BODY_MIN + 4 + record::LEN
}

impl StoredJournal {
    /// Verifies the unsaved bytes whose checksums the journal still has, and adds those to `map`,
    /// to which the journal was applied. Returns whether all of them match.
    ///
    /// Overwriting unsaved bytes leaves only a `Done` record, and only directly after a write. So
    /// this covers the final run of writes, except those that a later one overlaps.
    pub fn verify_writes(&self, map: &mut FileMap, working: &File) -> Result<bool> {
        let (mut later, mut bytes) = (RangeSet::new(), Vec::new());
        for (at, (record, _)) in self.records.iter().enumerate().rev() {
            let (range, crc) = match *record {
                Record::Write(range, crc) => (range, crc),
                Record::Kept(..) => continue,
                _ => break,
            };
            let is_last = at + 1 == self.records.len();
            let is_current = !later.overlaps(range) && map.dirty.covers(range);
            later.insert(range);
            if !is_current || is_last && self.is_unwritten(range, crc, working)? {
                continue;
            }
            let mut sums = Vec::new();
            for part in range.cut(super::CHECK_STEP) {
                let read = read_zero_filled(working, part, &mut bytes);
                read.map_err(|e| io_error("verify the unsaved data of", &self.path, &e))?;
                sums.extend(RangeSum::of(part.start, &bytes, CHECKSUM_BLOCK));
            }
            if RangeSum::of_all(&sums) != crc {
                return Ok(false);
            }
            map.dirty_sums.add_known(&sums);
        }
        Ok(true)
    }
}
