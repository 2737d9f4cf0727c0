//! The unit in which file data is streamed.

use crate::client::connection::next_reply;
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use dfs_proto::blocks::Hasher;
use dfs_proto::call::Reply;
use tonic::Streaming;

/// One piece of a file. Pieces are sent in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// The next bytes.
    Data(Bytes),
    /// A hole of this many bytes.
    Hole(u64),
    /// The end of the file. A stream without it is incomplete.
    End,
}

impl Piece {
    /// The number of file bytes that it covers.
    pub fn length(&self) -> u64 {
        match self {
            Piece::Data(data) => data.len() as u64,
            Piece::Hole(len) => *len,
            Piece::End => 0,
        }
    }

    /// Removes and returns its first `len` bytes.
    pub(crate) fn split_to(&mut self, len: u64) -> Piece {
        match self {
            Piece::Data(data) => Piece::Data(data.split_to(len as usize)),
            Piece::Hole(rest) => {
                *rest -= len;
                Piece::Hole(len)
            }
            Piece::End => Piece::End,
        }
    }

    /// Adds it to the block digests of its file.
    pub(crate) fn hash(&self, hasher: &mut Hasher) {
        match self {
            Piece::Data(data) => hasher.add(data),
            Piece::Hole(len) => hasher.add_zeros(*len),
            Piece::End => hasher.end_block(),
        }
    }
}

/// Verifies received bytes against their CRC-32C.
pub fn check(data: &[u8], crc: u32) -> Result<()> {
    match crc32c::crc32c(data) == crc {
        true => Ok(()),
        false => Err(FsError::new(Code::BadChecksum, "data was corrupted in transit")),
    }
}

/// The next reply of a transfer, or its error.
pub async fn reply<R: Reply>(replies: &mut Streaming<R>) -> Result<R> {
    next_reply(replies, "the transfer ended prematurely").await
}
