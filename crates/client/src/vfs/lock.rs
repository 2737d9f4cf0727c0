//! Record locks (fcntl(2), flock(2)) with their cache fences (PROTOCOL 4.6): unsaved bytes are
//! committed before an unlock, and a new holder reads the newest version.
//!
//! SQLite shares its write-ahead log index through a mapping of `NAME-shm`, which is coherent only
//! on one machine. Every user holds a read lock on one byte of it. That lock is shared only within
//! one mount, so programs elsewhere find the database busy instead of losing rows.

use super::unlocks;
use super::{RecordLock, Vfs};
use crate::client::lock_rights::{self, Request};
use crate::content::{lock_holders, lost_locks};
use crate::locks::range_of;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::lock::{Kind, LocalDecision};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use std::io;
use std::path::Path;

/// The byte of `NAME-shm` that is locked by all who map it (`UNIX_SHM_DMS` in SQLite's
/// `os_unix.c`).
const WAL_INDEX_IN_USE: u64 = 128;

impl Vfs {
    /// Whether only programs of this mount may share `lock`. An unknown name is assumed to be a WAL
    /// index, which is too strict for other programs that lock exactly this byte.
    fn is_single_client_lock(&self, ino: Ino, lock: &RecordLock) -> bool {
        let in_use =
            !lock.exclusive && (lock.start, lock.end) == (WAL_INDEX_IN_USE, WAL_INDEX_IN_USE);
        in_use
            && self.client.metadata.last_name(ino).is_none_or(|n| n.as_bytes().ends_with(b"-shm"))
    }

    /// Counts the exclusive locks that detached mounts have recorded in `directory` as lost, and
    /// records this mount's there. `device` is its number, as `major:minor`.
    pub fn inherit_lost_locks(&self, directory: &Path, device: &str) -> io::Result<()> {
        self.client.pending.holders.device.get_or_init(|| device.to_owned());
        self.client.locks.open_record(directory, device, self.client.session.file_system())
    }

    fn record_locks(&self, ino: Ino, owner: u64) {
        self.client.locks.record(ino, owner, lost_locks::place_of(&self.content.services, ino));
        lock_holders::changed(&self.content.services, ino, owner);
    }

    /// Fails with `Io` if locks of this file were lost since `fh` was opened: what they protected
    /// may have changed, so none is taken through it any more.
    pub fn may_lock(&self, fh: u64) -> Result<()> {
        self.content.may_lock(fh)
    }

    /// Records that a lock was granted through `fh`. Under an exclusive one, it can write although
    /// another handle of the file still relies on a lost lock, and the caller is its holder.
    pub fn locked_through(&self, fh: u64, lock: &RecordLock) {
        if lock.exclusive
            && let Ok(handle) = self.content.services.files.handles.get(fh)
        {
            *handle.lock_owner.lock() = Some(lock.owner);
            lock_holders::granted(&self.content.services, &handle, lock);
        }
    }

    /// Another owner's lock that conflicts with `lock`, if any (F_GETLK).
    pub async fn getlk(&self, ino: Ino, lock: &RecordLock) -> Result<Option<RecordLock>> {
        if let Some(held) = lock_rights::test(&self.client, ino, lock) {
            return Ok(held);
        }
        let _running = Request::after_return(&self.client, ino).await?;
        let request = v1::TestLockReq {
            ino: ino.0,
            owner: lock.owner,
            exclusive: lock.exclusive,
            start: lock.start,
            end: last_byte(lock),
            one_client: self.is_single_client_lock(ino, lock),
            kind: convert::lock_kind_to(lock.kind).into(),
            ..Default::default()
        };
        let held = self.client.call(&Credentials::root(), request).await?.held;
        let here = self.client.session.identity().sid;
        Ok(held.map(|held| RecordLock {
            owner: held.owner,
            kind: convert::lock_kind_from(held.kind()),
            // A process ID of another machine means nothing here.
            pid: if held.sid == here { held.pid } else { 0 },
            exclusive: held.exclusive,
            start: held.start,
            end: held.end,
        }))
    }

    /// Takes or releases a lock. `wait`: block until it is free. Errors: `WouldBlock`, `Deadlock`,
    /// `Interrupted`, `NoLocks`; `Io` if the data that the lock protected could not be committed.
    pub async fn setlk(
        &self,
        creds: &Credentials,
        ino: Ino,
        lock: &RecordLock,
        unlock: bool,
        wait: bool,
    ) -> Result<()> {
        let ends_exclusive = (unlock || !lock.exclusive) && self.client.locks.exclusive(ino, lock);
        let stored = if ends_exclusive { self.save_stores(ino, lock).await } else { Ok(()) };
        if unlock {
            return self.unlock(creds, ino, lock).await.and(stored);
        }
        lost_locks::refuse_stores(&self.content.services, ino, lock).await;
        if ends_exclusive {
            self.release_fence(ino).await.and(stored)?;
        }
        let losses = || self.content.services.files.lock_losses(ino);
        let before = losses();
        let attr = match self.lock_under_right(ino, lock, ends_exclusive, wait).await? {
            Some(attr) => Some(attr),
            None => {
                let running = Request::after_return(&self.client, ino).await?;
                unlocks::catch_up(&self.client, ino).await?;
                self.lock_at_server(creds, ino, lock, wait, running).await?
            }
        };
        if let Some(attr) = attr {
            self.content.advance(&attr).await;
        }
        self.content.advance_all().await;
        // The reply, and fetching the newest version, can take longer than the session lease.
        match losses() == before {
            true => Ok(()),
            false => Err(locks_lost(ino)),
        }
    }

    /// Takes a lock without a request, and returns the file's current attributes. Returns `None` if
    /// the server must decide.
    async fn lock_under_right(
        &self,
        ino: Ino,
        lock: &RecordLock,
        ends_exclusive: bool,
        wait: bool,
    ) -> Result<Option<Attr>> {
        if !lock_rights::is_usable(&self.client, ino) {
            return Ok(None);
        }
        if ends_exclusive {
            self.complete_pending_changes().await?;
        }
        let attr = self.client.attr(ino).await?;
        let one_client = self.is_single_client_lock(ino, lock);
        match lock_rights::lock(&self.client, ino, (lock, one_client), wait) {
            LocalDecision::Granted => self.record_locks(ino, lock.owner),
            LocalDecision::WouldBlock => return Err(Code::WouldBlock.into()),
            LocalDecision::AskServer => return Ok(None),
        }
        Ok(Some(attr))
    }

    /// The changes under a lock reach the server before it ends, with or without a right.
    async fn complete_pending_changes(&self) -> Result<()> {
        self.client.wait_for_save(Box::pin(self.client.send_pending_changes())).await
    }

    /// Takes a lock at the server, and returns the file's current attributes.
    async fn lock_at_server(
        &self,
        creds: &Credentials,
        ino: Ino,
        lock: &RecordLock,
        wait: bool,
        running: Request<'_>,
    ) -> Result<Option<Attr>> {
        if lock.kind == Kind::Flock && self.client.locks.changes(ino, lock) {
            // The old lock is lost unless the new one is granted immediately (flock(2)).
            self.client.locks.remove(ino, lock);
            self.record_locks(ino, lock.owner);
            self.client.locks.doubt(ino, lock);
        }
        let one_client = self.is_single_client_lock(ino, lock);
        let request = v1::LockReq {
            ino: ino.0,
            owner: lock.owner,
            pid: lock.pid,
            exclusive: lock.exclusive,
            start: lock.start,
            end: last_byte(lock),
            wait,
            one_client,
            wants_right: running.wants_right(),
            kind: convert::lock_kind_to(lock.kind).into(),
            ..Default::default()
        };
        let stamp = self.client.metadata.stamp();
        let reply = match self.client.call(creds, request).await {
            Ok(reply) => reply,
            Err(e) => {
                if matches!(e.code, Code::Interrupted | Code::Io) {
                    self.client.locks.doubt(ino, lock);
                }
                return Err(e);
            }
        };
        self.client.locks.add(ino, lock, one_client);
        self.record_locks(ino, lock.owner);
        running.finish(reply.right);
        let (attr, mark) = (reply.attr.map(convert::attr_from), reply.mark.unwrap_or_default());
        Ok(attr.transpose()?.map(|attr| self.client.metadata.store_attr(stamp, &mark, attr)))
    }

    /// Has the kernel write back the mapped stores under an exclusive lock that ends.
    async fn save_stores(&self, ino: Ino, lock: &RecordLock) -> Result<()> {
        // No other mount reads a WAL index while it is in use here.
        if self.client.locks.has_one_client_lock(ino, lock.owner) {
            return Ok(());
        }
        self.content.write_back_pages(ino, range_of(lock)).await;
        match self.client.locks.take_refusal(ino, lock) {
            true => Err(refused_stores()),
            false => Ok(()),
        }
    }

    /// Whether the file is open in a way that allows a writable mapping.
    pub fn may_have_stores(&self, ino: Ino) -> bool {
        let file = self.content.services.files.find(ino);
        file.is_some_and(|file| file.lock().read_writers > 0) || self.content.tokens.has_pages(ino)
    }

    /// Has the kernel write mapped stores back if `owner` has an exclusive lock. This must precede
    /// [`release_locks`](Self::release_locks) for a close without a flush.
    pub async fn write_back_locked(&self, ino: Ino, owner: u64) {
        if self.client.locks.exclusive(ino, &all_locks(owner)) {
            self.content.write_back_pages(ino, Range::ALL).await;
        }
    }

    /// Releases all locks of `owner` on the inode, because its process closed the file.
    pub async fn release_locks(&self, ino: Ino, owner: u64) -> Result<()> {
        // A write that waits for this release has locked a page that the release must drop.
        self.client.locks.begin_close(ino, owner);
        lock_holders::changed(&self.content.services, ino, owner);
        let stored = self.check_stores(ino, owner);
        self.unlock(&Credentials::root(), ino, &all_locks(owner)).await.and(stored)
    }

    /// Fails if mapped stores under an owner's locks were refused. The kernel reports that only to
    /// the first program that closes the file, which may be the former holder of a lost lock.
    pub(super) fn check_stores(&self, ino: Ino, owner: u64) -> Result<()> {
        if self.client.locks.has_refusal(ino, owner) { Err(refused_stores()) } else { Ok(()) }
    }

    /// Unlocks even if the commit fails, since a lock that cannot be released would block everyone.
    async fn unlock(&self, creds: &Credentials, ino: Ino, lock: &RecordLock) -> Result<()> {
        // The server may have kept a lock that was reported as lost.
        if !self.client.locks.any(ino, lock) && !self.client.locks.has_lost(ino, lock) {
            return Ok(());
        }
        lost_locks::refuse_stores(&self.content.services, ino, lock).await;
        let (pending, losses) =
            (&self.client.pending, || self.content.services.files.lock_losses(ino));
        let has_work = !pending.creates.is_empty() || !pending.queue.holding(|_| true).is_passed();
        let before = (has_work && self.client.locks.exclusive(ino, lock)).then(losses);
        let saved = self.release_fence(ino).await;
        let released = self.end_lock(creds, ino, lock).await.and(saved);
        // A loss during the wait has cancelled the changes that had returned early.
        match before.is_some_and(|before| before != losses()) {
            true => Err(locks_lost(ino)),
            false => released,
        }
    }

    /// Ends a lock after the pending changes, under a right or at the server.
    async fn end_lock(&self, creds: &Credentials, ino: Ino, lock: &RecordLock) -> Result<()> {
        if lock_rights::is_usable(&self.client, ino)
            && self.complete_pending_changes().await.is_ok()
            && lock_rights::unlock(&self.client, ino, lock)
        {
            self.record_locks(ino, lock.owner);
            return Ok(());
        }
        let running = Request::begin(&self.client, ino);
        self.client.locks.remove(ino, lock);
        self.record_locks(ino, lock.owner);
        let request = v1::UnlockReq {
            ino: ino.0,
            owner: lock.owner,
            start: lock.start,
            end: last_byte(lock),
            kind: convert::lock_kind_to(lock.kind).into(),
            ..Default::default()
        };
        unlocks::send(&self.client, creds, &running, request).await
    }

    async fn release_fence(&self, ino: Ino) -> Result<()> {
        let saved = self.content.save(ino).await.and(self.content.tokens.flush_inode(ino).await);
        self.content.end_locked_writes(ino);
        saved
    }
}

fn locks_lost(ino: Ino) -> FsError {
    FsError::new(Code::Io, format!("record locks of inode {ino} were lost"))
}

fn refused_stores() -> FsError {
    FsError::new(Code::Io, "mapped stores are in the recovery area")
}

fn all_locks(owner: u64) -> RecordLock {
    RecordLock { owner, kind: Kind::Any, pid: 0, exclusive: false, start: 0, end: u64::MAX }
}

/// Infinity on the wire is `u64::MAX`; the kernel may say `i64::MAX`.
fn last_byte(lock: &RecordLock) -> u64 {
    if lock.end >= i64::MAX as u64 { u64::MAX } else { lock.end }
}
