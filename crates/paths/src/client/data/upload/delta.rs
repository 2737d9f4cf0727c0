//! Replaces the blocks of an upload that the server already has with references to them.

use crate::client::Piece;
use crate::client::data::upload_call::Part;
use bytes::Bytes;
use dfs_proto::blocks::{self, Digest, Hasher};

impl Part {
    fn of(piece: Piece) -> Option<Part> {
        match piece {
            Piece::Data(data) => Some(Part::Data(data)),
            Piece::Hole(len) => Some(Part::Hole(len)),
            Piece::End => None,
        }
    }
}

/// Compares a file with the digests of a base, block by block.
pub struct Delta {
    base: Vec<Digest>,
    /// `None` if there is no base, and so nothing to compare.
    hasher: Option<Hasher>,
    /// The pieces of the current block.
    block: Vec<Piece>,
    /// Kept bytes that no part has reported yet.
    kept: u64,
}

impl Delta {
    /// `base` has the digests of blocks of `block_bytes`.
    pub fn new(base: Vec<Digest>, block_bytes: u64) -> Delta {
        let hasher = (!base.is_empty()).then(|| Hasher::new(block_bytes));
        Delta { base, hasher, block: Vec::new(), kept: 0 }
    }

    /// Takes the next piece of the file, and returns the parts that are decided.
    pub fn add(&mut self, mut piece: Piece) -> Vec<Part> {
        let Some(hasher) = &mut self.hasher else { return Vec::from_iter(Part::of(piece)) };
        let mut parts = Vec::new();
        loop {
            let (head, index) =
                (piece.split_to(piece.length().min(hasher.room())), hasher.digests().len());
            head.hash(hasher);
            self.block.push(head);
            if let Some(digest) = hasher.digests().get(index) {
                if self.base.get(index) == Some(digest) {
                    self.kept += self.block.drain(..).map(|piece| piece.length()).sum::<u64>();
                } else {
                    parts.extend(take_kept(&mut self.kept));
                    parts.extend(self.block.drain(..).filter_map(Part::of));
                }
            }
            if piece == Piece::End {
                parts.extend(take_kept(&mut self.kept));
            }
            if piece.length() == 0 {
                return parts;
            }
        }
    }

    /// After the last piece: the digest of the whole file, or nothing without a base.
    pub fn file_digest(self) -> Bytes {
        let digest = self.hasher.map(|hasher| blocks::file_digest(&hasher.finish()).to_vec());
        digest.unwrap_or_default().into()
    }
}

fn take_kept(kept: &mut u64) -> Option<Part> {
    Some(std::mem::take(kept)).filter(|len| *len > 0).map(Part::Keep)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(old: &[u8], new: &[Piece]) -> Vec<Part> {
        let mut hasher = Hasher::new(4);
        hasher.add(old);
        let mut delta = Delta::new(hasher.finish(), 4);
        new.iter().cloned().chain([Piece::End]).flat_map(|piece| delta.add(piece)).collect()
    }

    #[test]
    fn only_changed_blocks_are_sent() {
        let (piece, data) = (
            |text: &'static str| Piece::Data(text.into()),
            |text: &'static str| Part::Data(text.into()),
        );
        let old = b"aaaabbbbcc\0\0dd";
        assert_eq!(
            parts(old, &[piece("aaaabbbbcc"), Piece::Hole(2), piece("dd")]),
            [Part::Keep(14)]
        );
        let changed = parts(old, &[piece("aaaab"), piece("Xbbcc\0\0dd")]);
        assert_eq!(changed, [Part::Keep(4), data("b"), data("Xbb"), Part::Keep(6)]);
        assert_eq!(parts(old, &[piece("aaaabbbbcc\0\0dde")]), [Part::Keep(12), data("dde")]);
        assert_eq!(parts(old, &[piece("aaaa")]), [Part::Keep(4)]);
        assert_eq!(parts(b"", &[piece("aaaaa"), Piece::Hole(9)]), [data("aaaaa"), Part::Hole(9)]);
    }
}
