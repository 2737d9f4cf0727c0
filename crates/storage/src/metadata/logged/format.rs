//! The format of a log file, and how its end is distinguished from corruption.
//!
//! ```text
//! file    header record* 0:u64
//! header  "dfs log\2" generation:u64 crc32c(the 16 bytes before):u32
//! record  length:u32 crc32c(generation, body):u32 body
//! body    durable:u64 payload
//! ```
//!
//! Numbers are little-endian. `durable` is the length of this file that was synced when the record
//! was written; in the first record it is the length of the previous generation. Files of earlier
//! releases start with "dfs log\1" and lack that field.
//!
//! Files are reused without being truncated. Records of an earlier generation fail the checksum.

const MAGIC: [u8; 8] = *b"dfs log\x02";
const LEGACY_MAGIC: [u8; 8] = *b"dfs log\x01";
/// Bytes of a header.
pub(super) const HEADER: usize = 20;
/// Bytes of a record in front of its body.
pub(super) const HEAD: usize = 8;
/// Bytes of a body in front of its payload.
pub(super) const DURABLE: usize = 8;
/// Longest body in which a flipped bit is looked for. A torn body of this length passes for one
/// with a flipped bit in 0.2 % of cases.
const BIT_SEARCH_MAX: usize = 1 << 20;
/// The search for later records checksums at most this many times the length of the file.
const SEARCH_WORK: usize = 16;
/// The CRC-32C polynomial, bit-reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The header of a file of this generation.
pub(super) fn header(generation: u64) -> [u8; HEADER] {
    header_with(MAGIC, generation)
}

fn header_with(magic: [u8; 8], generation: u64) -> [u8; HEADER] {
    let mut header = [0; HEADER];
    header[..8].copy_from_slice(&magic);
    header[8..16].copy_from_slice(&generation.to_le_bytes());
    let sum = crc32c::crc32c(&header[..16]);
    header[16..].copy_from_slice(&sum.to_le_bytes());
    header
}

/// The checksum of a record.
pub(super) fn checksum(generation: u64, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&generation.to_le_bytes()), body)
}

/// The content of a log file whose generation is known.
#[derive(Clone, Copy)]
pub(super) struct Segment<'a> {
    bytes: &'a [u8],
    pub(super) generation: u64,
    /// An earlier release wrote it.
    pub(super) is_legacy: bool,
}

/// The records of a file up to the first invalid one.
pub(super) struct Records<'a> {
    pub(super) payloads: Vec<&'a [u8]>,
    /// The offset behind the last of them.
    pub(super) end: usize,
}

impl<'a> Segment<'a> {
    /// The file, if its header is intact.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Segment<'a>> {
        let generation = u64::from_le_bytes(*bytes.get(8..)?.first_chunk()?);
        let has = |magic| bytes.starts_with(&header_with(magic, generation));
        let is_legacy = has(LEGACY_MAGIC);
        (is_legacy || has(MAGIC)).then_some(Segment { bytes, generation, is_legacy })
    }

    /// The file, if it is of this generation. One field of the header may be corrupt.
    pub(super) fn of_generation(bytes: &'a [u8], generation: u64) -> Option<Segment<'a>> {
        let (found, expected) = (bytes.get(..HEADER)?, header(generation));
        let fields = [0..8, 8..16, 16..HEADER].into_iter();
        let equal = fields.filter(|field| found[field.clone()] == expected[field.clone()]).count();
        // One flipped bit can turn the generation of the other file into this one. Its checksum
        // tells.
        let is_other_file = [-2, -1, 1, 2]
            .iter()
            .any(|&offset| found[16..] == header(generation.wrapping_add_signed(offset))[16..]);
        (equal >= 2 && !is_other_file).then_some(Segment { bytes, generation, is_legacy: false })
    }

    pub(super) fn records(&self) -> Records<'a> {
        let mut records = Records { payloads: Vec::new(), end: HEADER };
        while let Some(body) = self.valid_body(records.end) {
            records.payloads.push(&body[self.prefix()..]);
            records.end += HEAD + body.len();
        }
        records
    }

    /// The length of the previous generation, if this one has a record.
    pub(super) fn previous_len(&self) -> Option<u64> {
        self.valid_body(HEADER).and_then(durable)
    }

    /// Whether the invalid record at `end` was once complete. If not, it is a write that a crash
    /// interrupted: no commit from there on was acknowledged as durable.
    pub(super) fn is_corrupt_at(&self, end: usize) -> bool {
        self.has_flipped_bit(end) || self.was_synced(end)
    }

    /// Whether the record at `at` is one bit away from a valid one. A torn write loses whole
    /// sectors.
    fn has_flipped_bit(&self, at: usize) -> bool {
        let Some((len, sum)) = self.head(at) else { return false };
        let fits = |len| self.body(at, len).is_some_and(|b| checksum(self.generation, b) == sum);
        if (0..32).any(|bit| fits(len ^ (1 << bit))) {
            return true;
        }
        let Some(body) = self.body(at, len).filter(|body| body.len() <= BIT_SEARCH_MAX) else {
            return false;
        };
        // A CRC is linear: a flipped bit changes it by a value that depends only on its position.
        let (difference, mut of_bit) = (sum ^ checksum(self.generation, body), 1u32);
        difference.is_power_of_two()
            || (0..body.len() * 8).any(|_| {
                of_bit = (of_bit >> 1) ^ (POLYNOMIAL * (of_bit & 1));
                of_bit == difference
            })
    }

    /// Whether a later record proves that the bytes at `end` were synced. Later records alone prove
    /// nothing, because unsynced blocks reach the disk in any order; in a legacy file they must do.
    fn was_synced(&self, end: usize) -> bool {
        const ZEROS: [u8; 64] = [0; 64];
        let (mut at, mut work) = (end + 1, 0);
        while let Some((len, _)) = self.head(at).filter(|_| work < SEARCH_WORK * self.bytes.len()) {
            let is_candidate = self.body(at, len).is_some_and(|body| match self.is_legacy {
                // The tag of the sequence number.
                true => body[0] == 0x08,
                false => durable(body).is_some_and(|len| end < len as usize && len <= at as u64),
            });
            if is_candidate {
                if self.valid_body(at).is_some() {
                    return true;
                }
                work += len as usize;
            }
            at += if self.bytes[at..].starts_with(&ZEROS) { ZEROS.len() - HEAD } else { 1 };
        }
        false
    }

    fn prefix(&self) -> usize {
        if self.is_legacy { 0 } else { DURABLE }
    }

    /// The length and checksum of the record at `at`.
    fn head(&self, at: usize) -> Option<(u32, u32)> {
        let head = u64::from_le_bytes(*self.bytes.get(at..)?.first_chunk()?);
        Some((head as u32, (head >> 32) as u32))
    }

    fn body(&self, at: usize, len: u32) -> Option<&'a [u8]> {
        let body = self.bytes.get(at + HEAD..)?.get(..len as usize)?;
        (body.len() >= self.prefix().max(1)).then_some(body)
    }

    fn valid_body(&self, at: usize) -> Option<&'a [u8]> {
        let (len, sum) = self.head(at)?;
        self.body(at, len).filter(|body| checksum(self.generation, body) == sum)
    }
}

fn durable(body: &[u8]) -> Option<u64> {
    body.first_chunk().map(|bytes| u64::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bit_in_a_header_does_not_change_its_generation() {
        for (generation, bit) in (8..16).flat_map(|g| (0..HEADER * 8).map(move |bit| (g, bit))) {
            let mut bytes = header(generation);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let accepted: Vec<u64> = (generation - 2..=generation + 2)
                .filter(|&candidate| Segment::of_generation(&bytes, candidate).is_some())
                .collect();
            assert_eq!(accepted, [generation], "bit {bit}");
        }
    }
}
