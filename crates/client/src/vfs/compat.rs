//! Compatibility: strict mode with a server of release 6834e99, which grants no tokens and executes
//! each read and write itself.

use super::Vfs;
use crate::client::{Client, change};
use crate::content::tokens::Write;
use crate::metadata::Key;
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1;

/// The most that such a server reads or writes atomically, in bytes.
const PIECE: usize = 4 << 20;

impl Vfs {
    /// Returns the number of bytes read, which is short only at the end of the file.
    pub(super) async fn read_at_server(
        &self,
        creds: &Credentials,
        ino: Ino,
        off: u64,
        buffer: &mut [u8],
    ) -> Result<usize> {
        let mut read = 0;
        for piece in buffer.chunks_mut(PIECE) {
            let (off, len) = (off.saturating_add(read as u64), piece.len() as u32);
            let request = v1::ReadRangeReq { caller: None, ino: ino.0, off, len };
            let v1::ReadRangeRep { data, crc, .. } = self.client.call(creds, request).await?;
            if crc32c::crc32c(&data) != crc || data.len() > piece.len() {
                return Err(FsError::new(Code::BadChecksum, "data was corrupted in transit"));
            }
            piece[..data.len()].copy_from_slice(&data);
            read += data.len();
            if data.len() < piece.len() {
                break;
            }
        }
        Ok(read)
    }

    /// Returns false if `no_holes` has prevented the write.
    pub(super) async fn write_at_server(&self, ino: Ino, write: Write<'_>) -> Result<bool> {
        if write.no_holes && write.at > Some(self.client.attr(ino).await?.size) {
            return Ok(false);
        }
        for (done, piece) in (0..).step_by(PIECE).zip(write.data.chunks(PIECE)) {
            let request = v1::WriteRangeReq {
                caller: None,
                ino: ino.0,
                off: write.at.map(|at| at.saturating_add(done)),
                crc: crc32c::crc32c(piece),
                data: piece.to_vec().into(),
                tell: self.content.services.files.is_read_here(ino),
            };
            let apply = move |client: &Client, _: &v1::CommitRep| {
                client.wrote_in_strict_mode(ino, false);
                Ok(())
            };
            let place = self.client.pending.queue.push_waiting_update(write.creds.uid, Some(ino));
            let (touched, place) = (vec![Key::Attr(ino)], place.guarded(Some(write.guard.clone())));
            change::run(&self.client, write.creds, touched, request, place, apply).await?;
        }
        if write.durable {
            self.client.flush().await?;
        }
        Ok(true)
    }
}
