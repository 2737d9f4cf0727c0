//! The unit in which file data is streamed.

use bytes::Bytes;
use dfs_core::{Code, FsError, Result};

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
}

/// Verifies received bytes against their CRC-32C.
pub fn check(data: &[u8], crc: u32) -> Result<()> {
    match crc32c::crc32c(data) == crc {
        true => Ok(()),
        false => Err(FsError::new(Code::BadChecksum, "data was corrupted in transit")),
    }
}
