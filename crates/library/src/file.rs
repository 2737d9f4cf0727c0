//! An open file.

use crate::client::Client;
use dfs_client::vfs::OpenFlags;
use dfs_core::access;
use dfs_core::attr::{Attr, SetAttr};
use dfs_core::{Ino, Result};
use dfs_proto::convert::need_attr;
use dfs_proto::v1::GetAttrReq;
use std::sync::Arc;

/// Bytes per read or write request.
pub(crate) const PIECE: usize = 1 << 20;
/// Largest append that other threads cannot split. It must fit into the cache.
const APPEND_MAX: usize = 256 << 20;

/// The access mode of an open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reading. All reads return the version that was current when the file was opened.
    Read,
    /// Reading and writing. No other client writes the file until it is closed, and other clients
    /// see the changes only after [`File::sync`] or [`File::close`].
    ReadWrite,
    /// Reading and writing concurrently with other clients. Each call is atomic, whatever its
    /// length, and a write is durable when it returns. [`SharedOptions`](crate::SharedOptions) has
    /// variants.
    Shared,
}

impl Access {
    pub(crate) fn flags(self) -> OpenFlags {
        let (write, strict) = (self != Access::Read, self == Access::Shared);
        OpenFlags { read: true, write, strict, sync: strict, ..OpenFlags::default() }
    }
}

/// An open file. Dropping it saves pending writes, but only [`close`](File::close) reports errors.
pub struct File {
    client: Arc<Client>,
    pub(crate) ino: Ino,
    fh: u64,
    flags: OpenFlags,
}

impl File {
    pub(crate) fn new(client: Arc<Client>, ino: Ino, fh: u64, flags: OpenFlags) -> File {
        File { client, ino, fh, flags }
    }

    /// Whether this process opened the file. In a child created by fork(2), every call fails.
    pub fn is_ours(&self) -> bool {
        self.client.is_ours()
    }

    /// Reads at an offset and returns the number of bytes read, which is less than the buffer
    /// length only at the end of the file.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        if self.flags.strict {
            return self.client.run(self.client.vfs().read_into(self.fh, offset, buffer));
        }
        let mut read = 0;
        while read < buffer.len() {
            let asked = (buffer.len() - read).min(PIECE);
            let vfs = self.client.vfs();
            let bytes = self.client.run(vfs.read(self.fh, offset + read as u64, asked as u32))?;
            buffer[read..read + bytes.len()].copy_from_slice(&bytes);
            read += bytes.len();
            if bytes.len() < asked {
                break;
            }
        }
        Ok(read)
    }

    /// Writes all bytes at an offset, or at the end of a file that was opened for appending. Other
    /// clients see them after [`sync`](File::sync) or [`close`](File::close).
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        let nobody = None::<fn() -> access::Credentials>;
        if self.flags.strict {
            let write = self.client.vfs().write(self.fh, offset, bytes, nobody);
            return self.client.run(write).map(drop);
        }
        let piece_max = if self.flags.append { APPEND_MAX } else { PIECE };
        let mut done = 0;
        while done < bytes.len() {
            let piece = &bytes[done..bytes.len().min(done + piece_max)];
            let offset = offset.saturating_add(done as u64);
            // A full cache causes a short write, and the next one reports the error.
            done += self.client.run(self.client.vfs().write(self.fh, offset, piece, nobody))?;
        }
        Ok(())
    }

    /// The size of the version that this file reads. [`stat`](File::stat) has the newest size.
    pub fn size(&self) -> Result<u64> {
        self.client.run(self.client.vfs().size(self.ino, self.fh))
    }

    /// Truncates the file to `size`, or extends it with zeros.
    pub fn set_len(&self, size: u64) -> Result<()> {
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        let who = self.client.credentials();
        let change = self.client.vfs().setattr(&who, self.ino, Some(self.fh), set);
        self.client.run(async { change.await.map(drop) })
    }

    /// The current attributes of the file.
    pub fn stat(&self) -> Result<Attr> {
        let attr = self.client.vfs().getattr(self.ino, Some(self.fh));
        self.client.run(async { Ok(attr.await?.attr) })
    }

    /// The attributes on the server, with this session's unsaved changes. Unlike
    /// [`stat`](File::stat), it fails if the server is unreachable.
    pub fn stat_uncached(&self) -> Result<Attr> {
        self.client.run(async {
            let client = self.client.vfs().client();
            let request = GetAttrReq { ino: self.ino.0, ..Default::default() };
            let reply = client.call(&self.client.credentials(), request).await?;
            Ok(client.entry(need_attr(reply.attr)?).attr)
        })
    }

    /// Whether the file still has a name, under whichever path.
    pub fn is_linked(&self) -> Result<bool> {
        self.client.run(self.client.vfs().is_linked(&self.client.credentials(), self.ino))
    }

    /// Commits all writes, and returns when the server has them.
    pub fn sync(&self) -> Result<()> {
        if !self.flags.write {
            // It would publish what another `File` of this session is still writing.
            return self.client.run(async { Ok(()) });
        }
        self.client.run(self.client.vfs().fsync(self.fh))
    }

    /// Commits all writes and closes the file.
    pub fn close(self) -> Result<()> {
        self.sync()
    }
}

impl Drop for File {
    fn drop(&mut self) {
        // Unsaved data is committed in the background.
        let _ = self.client.run(async { self.client.vfs().release(self.fh) });
    }
}
