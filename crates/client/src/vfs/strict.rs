//! Strict mode: every read and write is ordered with those of other clients (PROTOCOL 4.4).
//!
//! The content layer's tokens execute them. For a server that grants none, see `compat.rs`.

use super::{OpenFlags, Opened, Seek, StrictOptions, Vfs};
use crate::content::lost_locks::{self, Subject};
use crate::content::tokens::{self, TokenFile, Write};
use crate::content::{Handle as Anchor, WritePosition, lock_holders, must_split};
use crate::metadata::Xattrs;
use crate::pending::queue::Guard;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, S_ISGID, S_ISUID, SetAttr};
use dfs_core::history::view::is_old;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// If this attribute is `strict`, the file is opened in strict mode on every mount.
const MODE: &[u8] = b"user.dfs.mode";

/// The handles in strict mode.
#[derive(Default)]
pub(super) struct Handles {
    open: RwLock<HashMap<u64, Arc<Handle>>>,
    /// The default of [`StrictOptions::write_back`].
    write_back: AtomicBool,
}

struct Handle {
    ino: Ino,
    creds: Credentials,
    flags: OpenFlags,
    options: StrictOptions,
    file: Arc<TokenFile>,
    /// The losses of the file that predate this handle or that it has reported.
    reported: AtomicU64,
    /// Those that predate it or that its `fsync` has reported.
    synced: AtomicU64,
}

impl Handles {
    fn get(&self, fh: u64) -> Option<Arc<Handle>> {
        self.open.read().get(&fh).cloned()
    }

    pub(super) fn flags(&self, fh: u64) -> Option<OpenFlags> {
        self.get(fh).map(|handle| handle.flags)
    }

    /// Whether a handle is in strict mode.
    pub fn has(&self, fh: u64) -> bool {
        self.open.read().contains_key(&fh)
    }
}

impl Handle {
    fn new(
        ino: Ino,
        creds: Credentials,
        flags: OpenFlags,
        options: StrictOptions,
        file: Arc<TokenFile>,
        vfs: &Vfs,
    ) -> Handle {
        if flags.read && flags.write {
            file.expect_stores(vfs.client.table(), &vfs.content.services.cache);
        }
        let [reported, synced] = [file.losses(); 2].map(AtomicU64::new);
        Handle { ino, creds, flags, options, file, reported, synced }
    }

    /// Fails once for each loss of buffered writes, if this handle can write.
    fn check_losses(&self) -> Result<()> {
        self.report_losses(&self.reported)
    }

    /// As [`check_losses`](Handle::check_losses), even if a read or write has reported the loss.
    fn check_losses_at_sync(&self) -> Result<()> {
        self.check_losses().and(self.report_losses(&self.synced))
    }

    fn report_losses(&self, seen: &AtomicU64) -> Result<()> {
        let losses = self.file.losses();
        match seen.fetch_max(losses, Ordering::Relaxed) < losses && self.flags.write {
            true => Err(tokens::lost(self.ino)),
            false => Ok(()),
        }
    }

    /// Fails until `fsync` has reported the loss, because a child process closes its copy of the
    /// descriptor and ignores the result.
    fn check_losses_at_close(&self) -> Result<()> {
        match self.synced.load(Ordering::Relaxed) < self.file.losses() {
            true => Err(tokens::lost(self.ino)),
            false => Ok(()),
        }
    }

    fn past_the_end(&self, off: u64) -> FsError {
        FsError::new(Code::Invalid, format!("offset {off} is past the end of inode {}", self.ino))
    }
}

fn has_strict_attribute(all: &Xattrs) -> bool {
    all.iter().any(|(name, value)| name == MODE && value == b"strict")
}

impl Vfs {
    /// Sets [`StrictOptions::write_back`] for the files that [`open`](Vfs::open) and
    /// [`create`](Vfs::create) open in strict mode from now on.
    pub fn set_write_back(&self, write_back: bool) {
        self.strict.write_back.store(write_back, Ordering::Relaxed);
    }

    /// Whether a file is opened in strict mode; `None` if that needs a request.
    pub(super) fn is_strict_now(&self, ino: Ino) -> Option<bool> {
        let metadata = &self.client.metadata;
        match self.client.config.strict {
            true => Some(true),
            false if !metadata.attr(ino)?.has_xattrs => Some(false),
            false => metadata.xattrs(ino).map(|all| has_strict_attribute(&all)),
        }
    }

    /// Whether a file is opened in strict mode, asking the server if necessary.
    pub(super) async fn is_strict(&self, ino: Ino) -> Result<bool> {
        match self.is_strict_now(ino) {
            Some(known) => Ok(known),
            None => Ok(has_strict_attribute(&*self.client.xattrs(ino).await?)),
        }
    }

    /// Opens a file in strict mode, with the options of the mount.
    pub(super) async fn open_strict(
        &self,
        creds: &Credentials,
        ino: Ino,
        flags: OpenFlags,
    ) -> Result<Opened> {
        let write_back = self.strict.write_back.load(Ordering::Relaxed) && !flags.sync;
        let options = StrictOptions { write_back, ..StrictOptions::default() };
        self.open_strict_with(creds, ino, flags, options).await
    }

    /// Opens a file in strict mode. The caller has checked the permissions. Errors: those of
    /// [`open`](Vfs::open).
    pub async fn open_strict_with(
        &self,
        creds: &Credentials,
        ino: Ino,
        flags: OpenFlags,
        mut options: StrictOptions,
    ) -> Result<Opened> {
        if flags.write || flags.truncate {
            self.writable()?;
            if is_old(ino) {
                // The server would refuse only the first write.
                return Err(FsError::new(Code::ReadOnly, "snapshots are read-only"));
            }
        }
        if options.write_back && flags.write {
            // Only a commit clears these bits, and they must not apply to the new bytes.
            options.write_back = self.client.attr(ino).await?.mode & (S_ISUID | S_ISGID) == 0;
        }
        if flags.truncate {
            Box::pin(self.content.tokens.prepare_rewrite(ino)).await?;
        }
        // Keeps the inode alive while it is open; nothing is read through this handle.
        let OpenFlags { read, execute, .. } = flags;
        let anchor =
            OpenFlags { read, execute, direct: true, strict: true, ..OpenFlags::default() };
        let opened = self.content.open(creds, ino, anchor).await?;
        let version = self.client.metadata.attr(ino).map_or(0, |attr| attr.content_ver);
        self.content.services.files.register_writer(opened.fh, flags, version);
        // A SQLite journal must reach the server before the pages that it can roll back.
        options.write_back &= self.content.services.files.journal(ino).is_none();
        let file = self.content.tokens.open(ino, options.write_back && flags.write);
        let handle = Handle::new(ino, creds.clone(), flags, options, file, self);
        self.add_strict(opened.fh, handle);
        self.client.table().set_strict(opened.fh, flags);
        let truncate = async || {
            // The handle notices only the locks that are lost from now on.
            lost_locks::admit(&self.content.services, &[Subject::Inode(ino)]).await?;
            self.truncate_strict(creds, ino, opened.fh, 0).await
        };
        if flags.truncate
            && let Err(error) = truncate().await
        {
            self.release(opened.fh)?;
            return Err(error);
        }
        if flags.truncate {
            self.content.rescuer.supersede(ino);
        }
        // Only with a flush does `close` write mapped pages back and report their errors.
        let may_be_dirty = flags.write && (options.write_back || flags.read);
        Ok(Opened { flush: opened.flush || may_be_dirty, ..opened })
    }

    /// Restores a handle that an earlier daemon has opened in strict mode.
    pub(super) fn restore_strict(&self, fh: u64, ino: Ino, creds: Credentials, flags: OpenFlags) {
        let (file, options) = (self.content.tokens.open(ino, false), StrictOptions::default());
        file.record_pages();
        self.content.services.files.register_writer(fh, flags, 0);
        let handle = Handle::new(ino, creds, flags, options, file, self);
        self.add_strict(fh, handle);
    }

    fn add_strict(&self, fh: u64, handle: Handle) {
        if handle.flags.write {
            self.client.session.outbox.writers.open(handle.ino);
        }
        self.strict.open.write().insert(fh, Arc::new(handle));
    }

    /// Removes a closed handle, if it is in strict mode.
    pub(super) fn release_strict(&self, fh: u64) {
        let handle = self.strict.open.write().remove(&fh);
        if let Some(handle) = handle {
            self.content.tokens.close(&handle.file);
            if handle.flags.write {
                self.client.session.outbox.writers.close(handle.ino);
            }
        }
    }

    /// Reads atomically through a handle in strict mode, however long `buffer` is. Returns the
    /// number of bytes. Errors: those of [`read`](Vfs::read); `BadHandle` for other handles.
    pub async fn read_into(&self, fh: u64, off: u64, buffer: &mut [u8]) -> Result<usize> {
        let handle = self.strict.get(fh).ok_or(Code::BadHandle)?;
        let Handle { ino, creds, file, options, .. } = &*handle;
        let read = match self.content.tokens.read(file, creds, off, buffer).await {
            Err(error) if error.code == Code::NotSupported => {
                let len = Box::pin(self.read_at_server(creds, *ino, off, buffer)).await?;
                let may_be_past = len == 0 && options.no_holes;
                (!may_be_past || off <= self.client.attr(*ino).await?.size).then_some(len)
            }
            read => read?,
        };
        handle.check_losses().and(self.may_lock(fh))?;
        read.or((!options.no_holes).then_some(0)).ok_or_else(|| handle.past_the_end(off))
    }

    /// Reads, if the handle is in strict mode.
    pub(super) async fn read_strict(&self, fh: u64, off: u64, len: u32) -> Option<Result<Vec<u8>>> {
        let mut buffer = self.strict.has(fh).then(|| vec![0; len as usize])?;
        let read = Box::pin(self.read_into(fh, off, &mut buffer)).await;
        Some(read.map(|len| {
            buffer.truncate(len);
            buffer
        }))
    }

    /// The handle of the content layer, which knows about lost locks and rollbacks.
    fn anchor(&self, fh: u64) -> Result<Arc<Anchor>> {
        self.content.services.files.handles.get(fh)
    }

    /// Like [`write_strict`](Self::write_strict), for mapped pages.
    pub(super) async fn write_pages_strict(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
    ) -> Option<Result<usize>> {
        let is_timely = !self.strict.get(fh)?.file.may_have_outdated_pages()
            && self.client.session.lease_left().is_some();
        self.write_strict(fh, WritePosition::Pages { off, is_timely }, data).await
    }

    /// Writes, if the handle is in strict mode. Pages are not buffered, since no flush may follow.
    pub(super) async fn write_strict(
        &self,
        fh: u64,
        at: WritePosition,
        data: &[u8],
    ) -> Option<Result<usize>> {
        let handle = self.strict.get(fh)?;
        let Handle { creds, flags, options, .. } = &*handle;
        let (off, mapped) = (at.offset().unwrap_or(0), matches!(at, WritePosition::Pages { .. }));
        let (own, anchor) = (Arc::clone(&handle), self.anchor(fh).ok()?);
        let services = Arc::clone(&self.content.services);
        let write = Write {
            creds,
            at: at.offset(),
            data,
            is_mapped: mapped,
            is_timely: matches!(at, WritePosition::Pages { is_timely: true, .. }),
            may_buffer: options.write_back && !mapped,
            durable: flags.sync,
            no_holes: options.no_holes,
            guard: &Guard::new(move || {
                own.check_losses().and(anchor.check_write(at)).and(anchor.check_as(own.flags))?;
                lock_holders::check_writer(&services, &anchor)
            }),
        };
        let written = async {
            if !flags.write && !mapped {
                return Err(FsError::new(Code::BadHandle, "the file is not open for writing"));
            }
            if data.is_empty() {
                return self.read_into(fh, off, &mut []).await;
            }
            handle.check_losses()?;
            let anchor = self.anchor(fh)?;
            lost_locks::admit_at(&self.content.services, &anchor, at).await?;
            self.content.save_before_strict(&anchor.file, at).await?;
            let is_written = match self.content.tokens.write(&handle.file, write).await {
                Err(error) if error.code == Code::NotSupported => {
                    self.write_at_server(handle.ino, write).await?
                }
                written => written?,
            };
            is_written.then_some(data.len()).ok_or_else(|| handle.past_the_end(off))
        };
        let (written, refused) = (Box::pin(written).await, &self.content.tokens.refused);
        match &written {
            Ok(len) if write.at.is_some() => {
                refused.replaced(handle.ino, Range::of_len(off, *len as u64))
            }
            // The kernel does not repeat the write, and after a close it cannot report the failure.
            Err(error) if mapped && !must_split(error, data) => {
                Box::pin(refused.add(handle.ino, creds.uid, &[(off, data)], error)).await
            }
            _ => {}
        }
        Some(written)
    }

    /// Commits the buffered writes of a file whose descriptor is closed, if it can write.
    pub(super) async fn flush_strict(&self, fh: u64) -> Result<()> {
        let Some(handle) = self.strict.get(fh).filter(|it| it.flags.write) else { return Ok(()) };
        self.content.tokens.flush(&handle.file).await?;
        handle.check_losses_at_close().and(self.anchor(fh)?.check_as(handle.flags))
    }

    /// fsync(2), if the handle is in strict mode.
    pub(super) async fn fsync_strict(&self, fh: u64) -> Option<Result<()>> {
        let handle = self.strict.get(fh)?;
        let synced = async {
            self.content.tokens.flush(&handle.file).await?;
            handle.check_losses_at_sync()?;
            self.client.flush().await?;
            self.anchor(fh)?.check_as(handle.flags)
        };
        Some(synced.await)
    }

    /// Reads for the kernel's page cache, if the handle is in strict mode. The kernel uses that for
    /// mappings and sendfile(2) even with direct I/O.
    pub(super) async fn read_pages_strict(
        &self,
        fh: u64,
        off: u64,
        len: u32,
    ) -> Option<Result<Vec<u8>>> {
        let file = &self.strict.get(fh)?.file;
        file.record_pages();
        let (epoch, read) = (file.epoch(), self.read_strict(fh, off, len).await?);
        Some(read.inspect(|pages| file.record_mapped(off, pages, Some(epoch))))
    }

    /// Atomically sets the size of a handle's file.
    pub(super) async fn truncate_strict(
        &self,
        creds: &Credentials,
        ino: Ino,
        fh: u64,
        size: u64,
    ) -> Result<Attr> {
        let anchor = self.anchor(fh)?;
        lost_locks::admit_write(&self.content.services, &anchor).await?;
        self.content.save_dependents(ino).await?;
        let guard = Guard::new(move || anchor.check_write(WritePosition::Offset(size)));
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        let attr = self.set_at_server(creds, ino, Some(fh), &set, Some(guard)).await?;
        self.client.session.rollbacks.saw(ino, attr.content_ver);
        self.content.tokens.refused.replaced(ino, Range::new(size, u64::MAX));
        Ok(attr)
    }

    /// The size of a file in strict mode, including this client's buffered writes.
    pub(super) async fn size_strict(&self, ino: Ino) -> Result<u64> {
        let mut attr = self.client.attr(ino).await?;
        self.content.tokens.overlay(&mut attr);
        Ok(attr.size)
    }

    /// Everything below the end is data.
    pub(super) async fn seek_strict(&self, fh: u64, off: u64, seek: Seek) -> Option<Result<u64>> {
        let ino = self.strict.get(fh)?.ino;
        let found = async {
            let size = self.size_strict(ino).await?;
            match seek {
                _ if off >= size => Err(FsError::from(Code::NoDevice)),
                Seek::Data => Ok(off),
                Seek::Hole => Ok(size),
            }
        };
        Some(found.await)
    }
}
