//! Strict mode: files that are not cached. Every read and write is executed on the server, in order
//! with those of other clients (PROTOCOL 4.4).

use super::{OpenFlags, Opened, Seek, Vfs};
use crate::client::Client;
use crate::metadata::{Key, Xattrs};
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, SetAttr};
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1;
use std::collections::HashMap;
use std::sync::{PoisonError, RwLock};

/// If this attribute is `strict`, the file is opened in strict mode on every mount.
const MODE: &[u8] = b"user.dfs.mode";

/// The handles in strict mode.
#[derive(Default)]
pub(super) struct Handles(RwLock<HashMap<u64, Handle>>);

#[derive(Clone)]
struct Handle {
    ino: Ino,
    creds: Credentials,
    flags: OpenFlags,
}

impl Handles {
    fn get(&self, fh: u64) -> Option<Handle> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&fh).cloned()
    }

    /// Whether a handle is in strict mode.
    pub fn has(&self, fh: u64) -> bool {
        self.0.read().unwrap_or_else(PoisonError::into_inner).contains_key(&fh)
    }

    /// Removes a closed handle.
    pub fn remove(&self, fh: u64) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).remove(&fh);
    }

    fn add(&self, fh: u64, handle: Handle) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(fh, handle);
    }
}

fn says_strict(all: &Xattrs) -> bool {
    all.iter().any(|(name, value)| name == MODE && value == b"strict")
}

impl Vfs {
    /// Whether a file is opened in strict mode; `None` if that needs a request.
    pub(super) fn is_strict_now(&self, ino: Ino) -> Option<bool> {
        let metadata = &self.client.metadata;
        match self.client.config.strict {
            true => Some(true),
            false if !metadata.attr(ino)?.has_xattrs => Some(false),
            false => metadata.xattrs(ino).map(|all| says_strict(&all)),
        }
    }

    /// Whether a file is opened in strict mode, asking the server if necessary.
    pub(super) async fn is_strict(&self, ino: Ino) -> Result<bool> {
        match self.is_strict_now(ino) {
            Some(known) => Ok(known),
            None => Ok(says_strict(&*self.xattrs(ino).await?)),
        }
    }

    /// Opens a file in strict mode.
    pub(super) async fn open_strict(
        &self,
        creds: &Credentials,
        ino: Ino,
        flags: OpenFlags,
    ) -> Result<Opened> {
        if flags.write || flags.truncate {
            self.writable()?;
        }
        // Keeps the inode alive while it is open; nothing is read through this handle.
        let anchor = OpenFlags { read: true, direct: true, strict: true, ..OpenFlags::default() };
        let opened = self.content.open(creds, ino, anchor).await?;
        self.strict.add(opened.fh, Handle { ino, creds: creds.clone(), flags });
        if flags.truncate
            && let Err(error) = self.cut_strict(creds, ino, opened.fh, 0).await
        {
            self.release(opened.fh)?;
            return Err(error);
        }
        Ok(opened)
    }

    /// Reads, if the handle is in strict mode.
    pub(super) async fn read_strict(&self, fh: u64, off: u64, len: u32) -> Option<Result<Vec<u8>>> {
        let handle = self.strict.get(fh)?;
        let request = v1::ReadRangeReq { caller: None, ino: handle.ino.0, off, len };
        let read = async {
            let v1::ReadRangeRep { data, crc, .. } =
                self.client.call(&handle.creds, request).await?;
            match crc32c::crc32c(&data) == crc {
                true => Ok(data.to_vec()),
                false => Err(FsError::new(Code::BadChecksum, "data was corrupted in transit")),
            }
        };
        Some(read.await)
    }

    /// Writes, if the handle is in strict mode. `mapped` data goes to `off` even with O_APPEND.
    pub(super) async fn write_strict(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        mapped: bool,
    ) -> Option<Result<usize>> {
        let Handle { ino, creds, flags } = self.strict.get(fh)?;
        let request = v1::WriteRangeReq {
            caller: None,
            ino: ino.0,
            off: (mapped || !flags.append).then_some(off),
            crc: crc32c::crc32c(data),
            data: data.to_vec().into(),
            tell: self.content.files.is_read_here(ino),
        };
        let write = async {
            let apply = move |client: &Client, _: &v1::CommitRep| {
                // Every later writer would have to invalidate all clients that cache the
                // attributes.
                client.metadata.forget(&[Key::Attr(ino)]);
                client.open_hold(ino);
                Ok(())
            };
            self.client.change(&creds, vec![Key::Attr(ino)], request, apply).await?;
            if flags.sync {
                self.client.flush().await?;
            }
            Ok(data.len())
        };
        Some(write.await)
    }

    /// Atomically sets the size of a handle's file.
    pub(super) async fn cut_strict(
        &self,
        creds: &Credentials,
        ino: Ino,
        fh: u64,
        size: u64,
    ) -> Result<Attr> {
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        self.set_at_server(creds, ino, Some(fh), &set).await
    }

    /// Everything below the end is data.
    pub(super) async fn seek_strict(&self, fh: u64, off: u64, seek: Seek) -> Option<Result<u64>> {
        let ino = self.strict.get(fh)?.ino;
        let found = async {
            let size = self.client.attr(ino).await?.size;
            match seek {
                _ if off >= size => Err(FsError::from(Code::NoDevice)),
                Seek::Data => Ok(off),
                Seek::Hole => Ok(size),
            }
        };
        Some(found.await)
    }
}
