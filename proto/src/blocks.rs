//! Block digests, with which a transfer finds the parts of a file that the other side has
//! (PROTOCOL 6.11).

use aws_lc_rs::digest::{Context, SHA256};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::{Code, FsError, Result};

/// The SHA-256 of a block.
pub type Digest = [u8; 32];

/// The digest of data that cannot be read. No data has it.
pub const UNREADABLE: Digest = [0; 32];

/// The shortest block in bytes. The longest is a stripe.
const BLOCK_MIN: u64 = 64 << 10;
/// Blocks grow so that a file has at most this many, which take 256 KiB of digests.
const BLOCKS_USUAL: u64 = 8192;
/// A file with more blocks is transferred whole.
const BLOCKS_MAX: u64 = 1 << 19;

static ZEROS: [u8; BLOCK_MIN as usize] = [0; BLOCK_MIN as usize];

/// The block size for a file; `None` if it has too many blocks.
pub fn block_bytes(size: u64) -> Option<u64> {
    let block = size.div_ceil(BLOCKS_USUAL).next_power_of_two().clamp(BLOCK_MIN, STRIPE_UNIT);
    (size.div_ceil(block) <= BLOCKS_MAX).then_some(block)
}

/// The number of blocks in `size` bytes, for values that a peer has sent. Fails with `Invalid`.
pub fn count(size: u64, block: u64) -> Result<usize> {
    match (BLOCK_MIN..=STRIPE_UNIT).contains(&block) && size.div_ceil(block) <= BLOCKS_MAX {
        true => Ok(size.div_ceil(block) as usize),
        false => Err(FsError::new(Code::Invalid, format!("{size} bytes in blocks of {block}"))),
    }
}

/// Splits the digests of a message. Fails with `Invalid`.
pub fn decode(bytes: &[u8]) -> Result<&[Digest]> {
    match bytes.as_chunks() {
        (digests, []) => Ok(digests),
        _ => Err(FsError::new(Code::Invalid, "a block digest is truncated")),
    }
}

/// The digest of a whole file.
pub fn file_digest(blocks: &[Digest]) -> Digest {
    let mut context = Context::new(&SHA256);
    context.update(blocks.as_flattened());
    finish(context)
}

fn finish(context: Context) -> Digest {
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Computes the digests of consecutive bytes. Whole blocks of a hole are hashed only once.
pub struct Hasher {
    block: u64,
    context: Context,
    /// The bytes in `context`.
    filled: u64,
    zero_block: Option<Digest>,
    digests: Vec<Digest>,
}

impl Hasher {
    /// Starts at a block boundary.
    pub fn new(block: u64) -> Hasher {
        let context = Context::new(&SHA256);
        Hasher { block, context, filled: 0, zero_block: None, digests: Vec::new() }
    }

    /// Bytes until the end of the current block.
    pub fn room(&self) -> u64 {
        self.block - self.filled
    }

    /// The digests of the complete blocks.
    pub fn digests(&self) -> &[Digest] {
        &self.digests
    }

    /// Adds bytes.
    pub fn add(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            let (part, rest) = data.split_at(data.len().min(self.room() as usize));
            self.context.update(part);
            self.filled += part.len() as u64;
            if self.filled == self.block {
                self.end_block();
            }
            data = rest;
        }
    }

    /// Adds zeros.
    pub fn add_zeros(&mut self, mut len: u64) {
        while len > 0 {
            let part = len.min(self.room());
            len -= part;
            if let Some(digest) = self.zero_block.filter(|_| part == self.block) {
                self.digests.push(digest);
                continue;
            }
            for start in (0..part).step_by(ZEROS.len()) {
                self.add(&ZEROS[..(part - start).min(BLOCK_MIN) as usize]);
            }
            if part == self.block {
                self.zero_block = self.digests.last().copied();
            }
        }
    }

    /// Completes a shorter last block, if there is one.
    pub fn end_block(&mut self) {
        if std::mem::take(&mut self.filled) > 0 {
            self.digests.push(finish(std::mem::replace(&mut self.context, Context::new(&SHA256))));
        }
    }

    /// The digests of all blocks.
    pub fn finish(mut self) -> Vec<Digest> {
        self.end_block();
        self.digests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_grow_with_the_file_up_to_a_stripe() {
        let sizes = [0, 20_000_000, 1 << 30, (1 << 30) + 1, 1 << 41, (1 << 41) + 1, u64::MAX];
        let kib = sizes.map(|size| block_bytes(size).map_or(0, |block| block >> 10));
        assert_eq!(kib, [64, 64, 128, 256, 4096, 0, 0]);
        assert!(count(1, 0).is_err() && count(u64::MAX, STRIPE_UNIT).is_err());
    }

    #[test]
    fn digests_do_not_depend_on_pieces_or_holes() {
        let (mut whole, mut parts) = (Hasher::new(2 * BLOCK_MIN), Hasher::new(2 * BLOCK_MIN));
        whole.add(&[&b"a"[..], &vec![0; 700_000], b"bc"].concat());
        parts.add(b"a");
        parts.add_zeros(700_000);
        parts.add(b"b");
        parts.add(b"c");
        let digests = whole.finish();
        assert_eq!((digests.len(), &digests), (6, &parts.finish()));
        let mut known = Hasher::new(BLOCK_MIN);
        known.add(b"abc");
        assert!(dfs_core::hex::encode(&known.finish()[0]).starts_with("ba7816bf8f01cfea"));
    }
}
