//! Reads a local file in pieces, to send it or to compare it with the server's.

use super::piece::Piece;
use crate::local;
use dfs_proto::blocks::{Digest, Hasher};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Bytes read and sent at a time. Small enough that concurrent uploads all make progress on a slow
/// link, because the server aborts an idle upload.
const PIECE: u64 = 64 * 1024;

/// Reads the first `size` bytes of a file. Data that is appended meanwhile is left out.
pub struct Pieces<'a> {
    file: &'a File,
    size: u64,
    offset: u64,
    /// The end of the data that was last located.
    data_end: u64,
}

impl Pieces<'_> {
    /// Starts at the beginning of the file.
    pub fn new(file: &File, size: u64) -> Pieces<'_> {
        Pieces { file, size, offset: 0, data_end: 0 }
    }

    /// The next piece; [`Piece::End`] after the last byte.
    pub fn read(&mut self) -> io::Result<Piece> {
        let Pieces { file, size, offset, .. } = *self;
        if offset == size {
            // The range after the end of a truncated file looks like a hole.
            return if file.metadata()?.len() < size { Err(cut()) } else { Ok(Piece::End) };
        }
        if offset >= self.data_end {
            let (start, end) = local::next_data(file, offset)?.unwrap_or((size, size));
            (self.offset, self.data_end) = (start.min(size), end.min(size));
            if self.offset > offset {
                return Ok(Piece::Hole(self.offset - offset));
            }
        }
        let mut data = vec![0; PIECE.min(self.data_end - offset) as usize];
        file.read_exact_at(&mut data, offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => cut(),
            _ => error,
        })?;
        self.offset += data.len() as u64;
        Ok(Piece::Data(data.into()))
    }
}

fn cut() -> io::Error {
    io::Error::other("it became shorter while it was read")
}

/// The block digests of the first `size` bytes of a local file.
pub fn local_digests(file: &File, size: u64, block: u64) -> io::Result<Vec<Digest>> {
    let (mut pieces, mut hasher) = (Pieces::new(file, size), Hasher::new(block));
    loop {
        match pieces.read()? {
            Piece::End => return Ok(hasher.finish()),
            piece => piece.hash(&mut hasher),
        }
    }
}
