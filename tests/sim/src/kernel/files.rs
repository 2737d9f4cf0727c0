//! Open files, with their locks and mappings.

use super::cache::{ANYHOW, PAGE, dentry};
use super::calls::{Outcome, code, now, serve, who};
use super::{Kernel, Locks};
use dfs_client::vfs::{OpenFlags, Opened, RecordLock};
use dfs_core::access::Credentials;
use dfs_core::lock::Kind;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Code, Ino, Result};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Permission bits of every new file.
pub const MODE: u32 = 0o644;

/// A file that a program has open.
pub struct Open {
    /// The inode.
    pub ino: Ino,
    pub(super) opened: Opened,
    /// The descriptor is closed, and only a mapping remains.
    pub closed: bool,
    in_use: Locks,
    /// The failed write-backs of the inode before the open.
    earlier_failures: u64,
    /// The lock that was taken through this file.
    pub(super) lock: Option<RecordLock>,
}

/// System calls on open files, and the FUSE requests that they cause.
impl Kernel {
    /// open(2) with O_CREAT.
    pub async fn create(&self, dir: Ino, name: &Name, flags: OpenFlags) -> Outcome<Open> {
        code(self.try_create(dir, name, flags).await)
    }

    async fn try_create(&self, dir: Ino, name: &Name, flags: OpenFlags) -> Result<Open> {
        loop {
            if let Some(ino) = self.walk(dir, name).await? {
                if flags.exclusive {
                    return Err(Code::Exists.into());
                }
                return self.try_open(ino, flags).await;
            }
            let locks = self.locks(dir);
            let _names = locks.inode.write().await;
            // Another program may have created it since.
            let known = self.cache().name(dir, name, now());
            if known.is_some_and(|ino| ino.is_some()) {
                continue;
            }
            let epoch = self.cache().epoch;
            let (vfs, mode) = (&self.vfs, MODE.into());
            let (entry, opened) = match vfs.create_now(&who(), dir, name.as_bytes(), mode, flags) {
                Some(made) => made?,
                None => vfs.create(&who(), dir, name.as_bytes(), mode, flags).await?,
            };
            self.record_entry(&entry).await;
            let ino = entry.attr.ino;
            {
                let mut cache = self.cache();
                cache.set_attr(&entry, ANYHOW, now());
                cache.set_name(dir, name, dentry(Some(ino), now(), entry.ttl, epoch));
                cache.dir_changed(dir);
            }
            return Ok(self.opened(ino, opened, flags).await);
        }
    }

    /// open(2) of an existing file.
    pub async fn open(&self, dir: Ino, name: &Name, flags: OpenFlags) -> Outcome<Open> {
        let ino = code(self.walk(dir, name).await)?.ok_or(Code::NotFound)?;
        code(self.try_open(ino, flags).await)
    }

    async fn try_open(&self, ino: Ino, flags: OpenFlags) -> Result<Open> {
        let _in_use = self.locks(ino);
        let opened = match self.vfs.open_now(&who(), ino, flags) {
            Some(opened) => opened,
            None => serve(self.vfs.open(&who(), ino, flags)).await?,
        };
        Ok(self.opened(ino, opened, flags).await)
    }

    async fn opened(&self, ino: Ino, opened: Opened, flags: OpenFlags) -> Open {
        if !flags.truncate && !opened.keep_cache {
            // The pages are dropped, so write back the dirty ones first.
            let _ = self.write_back(ino).await;
        }
        let mut cache = self.cache();
        if flags.truncate {
            cache.written(ino, 0, true);
        }
        if flags.truncate || !opened.keep_cache {
            cache.forget_pages(ino, Range::ALL);
        }
        let in_use = self.locks(ino);
        let earlier_failures = in_use.failures.load(Relaxed);
        Open { ino, opened, closed: false, in_use, earlier_failures, lock: None }
    }

    /// Reads a file from its beginning to its end.
    pub async fn read(&self, open: &Open) -> Outcome<Vec<u8>> {
        code(self.try_read(open).await)
    }

    async fn try_read(&self, open: &Open) -> Result<Vec<u8>> {
        let (ino, fh) = (open.ino, open.opened.fh);
        let mut all = Vec::new();
        if open.opened.direct_io {
            loop {
                let more = self.vfs.read(fh, all.len() as u64, PAGE as u32).await?;
                if more.is_empty() {
                    return Ok(all);
                }
                all.extend(more);
            }
        }
        self.attr(ino).await?;
        loop {
            let at = all.len() as u64;
            if at >= self.cache().last_size(ino) {
                return Ok(all);
            }
            let mut page = self.page(ino, fh, at / PAGE).await?;
            let size = self.cache().last_size(ino);
            // Data past the end of the file reads as zeros.
            page.resize(PAGE as usize, 0);
            page.truncate(((at / PAGE + 1) * PAGE).min(size).saturating_sub(at) as usize);
            all.extend(page);
        }
    }

    pub(super) async fn page(&self, ino: Ino, fh: u64, number: u64) -> Result<Vec<u8>> {
        let known = self.cache().page(ino, number);
        if let Some(page) = known {
            return Ok(page);
        }
        let locks = self.locks(ino);
        let _pages = locks.pages.read().await;
        let asked = self.cache().changes;
        let page = self.vfs.read_pages(fh, number * PAGE, PAGE as u32).await?;
        self.cache().set_page(ino, number, page.clone(), asked);
        Ok(page)
    }

    /// write(2) at the beginning, or at the end of a handle that appends.
    pub async fn write(&self, open: &Open, bytes: &[u8]) -> Outcome<()> {
        let (ino, fh) = (open.ino, open.opened.fh);
        let locks = self.locks(ino);
        let _inode = locks.inode.write().await;
        // A direct write bypasses the page cache.
        let _pages = match open.opened.direct_io {
            true => None,
            false => Some(locks.pages.read().await),
        };
        let written = match self.vfs.write_now(fh, 0, bytes, false) {
            Some(written) => {
                self.vfs.wrote(fh);
                written
            }
            None => serve(self.vfs.write(fh, 0, bytes, None::<fn() -> Credentials>)).await,
        };
        let written = code(written)? as u64;
        assert_eq!(written, bytes.len() as u64, "the file system writes all or nothing");
        let mut cache = self.cache();
        cache.forget_pages(ino, Range::ALL);
        cache.written(ino, written, false);
        Ok(())
    }

    /// fsync(2).
    pub async fn fsync(&self, open: &Open) -> Outcome<()> {
        let locks = self.locks(open.ino);
        let _inode = locks.inode.write().await;
        code(self.write_back(open.ino).await)?;
        code(serve(self.vfs.fsync(open.opened.fh)).await)
    }

    /// close(2) of one of several descriptors of a file without locks or mappings.
    pub async fn close_duplicate(&self, open: &Open) -> Outcome<()> {
        code(serve(self.vfs.flush(open.opened.fh)).await)
    }

    /// close(2) of the only descriptor, and munmap(2) of what is mapped.
    pub async fn close(self: &Arc<Self>, mut open: Open) -> Outcome<()> {
        let closed = match open.closed {
            true => self.unmap(&open).await,
            false => self.close_mapped(&mut open).await,
        };
        let Open { ino, opened, in_use, lock, .. } = open;
        if let Some(lock) = lock.filter(|_| closed.is_err()) {
            // Without a FLUSH, the driver does this when the kernel releases the file.
            let _ = self.vfs.release_locks(ino, lock.owner).await;
        }
        // RELEASE is asynchronous.
        let kernel = self.clone();
        dfs_threads::spawn(async move {
            let _ = kernel.vfs.release(opened.fh);
            if lock.is_some() {
                let _ = kernel.vfs.release_locks(ino, opened.fh).await;
            }
            drop(in_use);
        });
        closed
    }

    /// close(2) of the only descriptor of a file that stays mapped. This releases the locks of the
    /// process; those of the open file last as long as the mapping.
    pub async fn close_mapped(&self, open: &mut Open) -> Outcome<()> {
        open.closed = true;
        if !open.opened.flush && open.lock.is_none() {
            return Ok(());
        }
        code(self.write_back(open.ino).await)?;
        let flush = async {
            let flushed = self.vfs.flush(open.opened.fh).await;
            let Some(lock) = open.lock.filter(|lock| lock.kind == Kind::Process) else {
                return flushed;
            };
            flushed.and(self.vfs.release_locks(open.ino, lock.owner).await)
        };
        code(serve(flush).await)
    }
}

/// Locks of programs: flock(2) and fcntl(2), as `dfs-fuse/src/driver/locks.rs` passes them on.
impl Kernel {
    /// Takes an exclusive lock on the whole file, waiting if necessary. `process` is the owner of
    /// an fcntl(2) lock.
    pub async fn lock(&self, open: &mut Open, kind: Kind, process: u64) -> Outcome<()> {
        let fh = open.opened.fh;
        let owner = if kind == Kind::Process { process } else { fh };
        let lock = RecordLock { owner, kind, pid: 1, exclusive: true, start: 0, end: u64::MAX };
        open.lock = Some(lock);
        let vfs = &self.vfs;
        let work = async {
            vfs.may_lock(fh)?;
            vfs.setlk(&who(), open.ino, &lock, false, true).await
        };
        code(serve(work).await)
    }

    /// The lock requests that the mount has sent to the server.
    pub fn lock_requests(&self) -> u64 {
        self.vfs.client().metrics.rpcs().get("lock").copied().unwrap_or(0)
    }

    /// Makes the current call's program the holder of the granted lock.
    pub fn record_holder(&self, open: &Open) {
        self.vfs.locked_through(open.opened.fh, &open.lock.expect("it was locked"));
    }

    /// Releases the lock.
    pub async fn unlock(&self, open: &Open) -> Outcome<()> {
        let lock = open.lock.expect("it was locked");
        let lock = RecordLock { exclusive: false, ..lock };
        code(serve(self.vfs.setlk(&who(), open.ino, &lock, true, false)).await)
    }
}

/// Shared mappings, whose dirty pages the kernel writes back later.
impl Kernel {
    /// Writes to the start of a mapping of the file, which must be at least as long as `bytes`.
    pub async fn store(&self, open: &Open, bytes: &[u8]) -> Outcome<()> {
        let (ino, fh) = (open.ino, open.opened.fh);
        loop {
            code(self.page(ino, fh, 0).await)?;
            if self.cache().store(ino, fh, bytes) {
                return Ok(());
            }
        }
    }

    /// msync(2) and munmap(2) of a mapping.
    pub async fn unmap(&self, open: &Open) -> Outcome<()> {
        code(self.write_back(open.ino).await)?;
        let is_saved = open.in_use.failures.load(Relaxed) == open.earlier_failures;
        if is_saved { Ok(()) } else { Err(Code::Io) }
    }

    /// Writes the dirty page back to the file system.
    pub(super) async fn write_back(&self, ino: Ino) -> Result<()> {
        let locks = self.locks(ino);
        let _under_way = locks.written.lock().await;
        let dirty = self.cache().take_dirty(ino);
        let Some((fh, bytes)) = dirty else { return Ok(()) };
        let written = self.vfs.write_pages(fh, 0, &bytes, None::<fn() -> Credentials>);
        let written = serve(written).await;
        self.cache().forget_attr(ino);
        locks.failures.fetch_add(written.is_err().into(), Relaxed);
        written.map(drop)
    }
}
