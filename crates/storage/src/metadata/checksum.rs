//! The checksum of a metadata row, independent of the database that stores it.
//!
//! It is the CRC-32C of the table name and of every column in order, the key included, so a row
//! that is found under another key or in another table fails too. An integer is the byte 1 and 8
//! bytes, little-endian. A string or byte string is the byte 2, its length as 8 bytes, and its
//! bytes.

use dfs_core::{Code, FsError};

/// A checksum over the columns that were added so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct RowChecksum(u32);

impl RowChecksum {
    /// Starts the checksum of a row of this table.
    pub fn new(table: &str) -> RowChecksum {
        RowChecksum(0).bytes(table.as_bytes())
    }

    /// Adds an integer or boolean column.
    pub fn int(self, value: i64) -> RowChecksum {
        self.tagged(1, value.to_le_bytes())
    }

    /// Adds a text or binary column.
    pub fn bytes(self, value: &[u8]) -> RowChecksum {
        let head = self.tagged(2, (value.len() as u64).to_le_bytes());
        RowChecksum(crc32c::crc32c_append(head.0, value))
    }

    /// The value to store with the row. It fits a signed 32-bit column.
    pub fn finish(self) -> i32 {
        self.0.cast_signed()
    }

    fn tagged(self, tag: u8, number: [u8; 8]) -> RowChecksum {
        let mut bytes = [tag; 9];
        bytes[1..].copy_from_slice(&number);
        RowChecksum(crc32c::crc32c_append(self.0, &bytes))
    }
}

/// The error for a row that fails its checksum. `row` names it, such as "stripe 0 of inode 5".
///
/// The code is `Io`: clients take `BadChecksum` for a transfer error or one bad replica, and retry.
pub fn mismatch(row: impl std::fmt::Display) -> FsError {
    FsError::new(Code::Io, format!("metadata store: {row} is corrupt: checksum mismatch"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_covers_the_documented_bytes() {
        let bytes = b"\x02\x01\0\0\0\0\0\0\0t\x01\x05\0\0\0\0\0\0\0\x02\x02\0\0\0\0\0\0\0ab";
        let checksum = RowChecksum::new("t").int(5).bytes(b"ab").finish();
        assert_eq!(checksum.cast_unsigned(), crc32c::crc32c(bytes));
    }
}
