//! Compatibility: reads the file `deferred`, in which releases up to aa3fa6a journaled creates.
//!
//! ```text
//! record  generation:u32 length:u32 crc32c(generation, payload):u32 payload
//! ```
//!
//! Numbers are little-endian; the payload is the commit that carries the create. The valid records
//! are those with the first record's generation, and a later record of a file replaces an earlier
//! one.

use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::CommitReq;
use prost::Message;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

const HEAD: usize = 12;
const LEN_MAX: u64 = 1 << 20;

/// The intact creates in the file; none if it does not exist.
pub(crate) fn read_deferred(path: &Path) -> Result<Vec<CommitReq>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(LEN_MAX).read_to_end(&mut bytes)) {
        Err(e) if e.kind() != ErrorKind::NotFound => {
            Err(FsError::new(Code::Io, format!("cannot read {}: {e}", path.display())))
        }
        _ => Ok(decode(&bytes)),
    }
}

fn checksum(generation: u32, payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&generation.to_le_bytes()), payload)
}

fn decode(mut bytes: &[u8]) -> Vec<CommitReq> {
    let (mut first, mut found) = (None, Vec::new());
    while let Some((head, rest)) = bytes.split_first_chunk::<HEAD>() {
        let number = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|n| head[at + n]));
        let (generation, len, sum) = (number(0), number(4) as usize, number(8));
        if *first.get_or_insert(generation) != generation || len > rest.len() {
            break;
        }
        let (payload, behind) = rest.split_at(len);
        match CommitReq::decode(payload) {
            Ok(request) if checksum(generation, payload) == sum => {
                found.retain(|earlier: &CommitReq| earlier.ino != request.ino);
                found.push(request);
            }
            _ => break,
        }
        bytes = behind;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(generation: u32, ino: u64, size: u64) -> Vec<u8> {
        let payload = CommitReq { ino, size, ..CommitReq::default() }.encode_to_vec();
        let head = [generation, payload.len() as u32, checksum(generation, &payload)];
        head.into_iter().flat_map(u32::to_le_bytes).chain(payload).collect()
    }

    #[test]
    fn deferral_journal_holds_the_creates_of_the_current_generation() {
        let bytes = [record(2, 1, 0), record(2, 2, 0), record(2, 1, 5), record(1, 3, 0)].concat();
        let found: Vec<_> = decode(&bytes).iter().map(|one| (one.ino, one.size)).collect();
        assert_eq!(found, [(2, 0), (1, 5)]);
    }

    #[test]
    fn deferral_journal_torn_at_every_byte_keeps_what_came_before() {
        let (one, bytes) = (record(1, 1, 0).len(), [record(1, 1, 0), record(1, 2, 0)].concat());
        for cut in 0..bytes.len() {
            assert_eq!(decode(&bytes[..cut]).len(), usize::from(cut >= one), "cut at {cut}");
            let mut wrong = bytes.clone();
            wrong[cut] ^= 1;
            assert!(decode(&wrong).len() < 2, "wrong at {cut}");
        }
    }
}
