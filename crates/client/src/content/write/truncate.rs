//! Truncation and fallocate, which are staged like writes.

use super::Writer;
use crate::cache::WorkingFile;
use crate::content::commit::sqlite_journal;
use crate::content::file::File;
use crate::content::file::handle::{Handle, WritePosition};
use crate::content::lease::LeaseRequest;
use crate::content::lock_holders;
use crate::content::lost_locks::{self, Subject};
use crate::content::remote::system;
use crate::content::space::JOURNAL_ROOM;
use crate::interrupt;
use crate::types::Fallocate;
use dfs_core::access::{Credentials, Privilege};
use dfs_core::attr::{Attr, S_ISGID, S_IXGRP};
use dfs_core::limits::FILE_SIZE_MAX;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1;
use std::sync::Arc;

impl Writer {
    /// Changes the size or holes of a file under its lease. Waits for a running commit, which reads
    /// the file while it uploads. `handle` is `None` for a change by name.
    pub(crate) async fn reshape(
        &self,
        file: &Arc<File>,
        handle: Option<&Handle>,
        lease_request: &LeaseRequest,
        kill_suid: bool,
        change: impl Fn(&WorkingFile) -> Result<()>,
    ) -> Result<()> {
        let subject = [Subject::Inode(file.ino)];
        match handle {
            Some(handle) => lost_locks::admit_write(&self.services, handle).await?,
            None => lost_locks::admit(&self.services, &subject).await?,
        }
        sqlite_journal::before_end(&self.committer, file.ino).await?;
        let mut squeezed = false;
        loop {
            self.services.leases.lease(file, lease_request).await?;
            let changed = {
                let _turn = interrupt::wait(file.commit_queue.lock()).await?;
                let _gate = file.gate.write().await;
                match handle {
                    Some(handle) => {
                        handle.check_write(WritePosition::ANY_OFFSET)?;
                        lock_holders::check_writer(&self.services, handle)?;
                    }
                    None => lost_locks::check(&self.services, &subject)?,
                }
                if !self.begin_change(file, kill_suid) {
                    continue;
                }
                change(&file.view().working)
            };
            match changed {
                // The disk had no room for the journal.
                Err(e) if e.code == Code::NoSpace && !squeezed => {
                    squeezed = true;
                    self.space.force_room(JOURNAL_ROOM).await?;
                }
                changed => return changed,
            }
        }
    }

    /// Changes the size of a file. Through a handle the change is staged like a write; by path it
    /// is committed on return (G1). Returns the server's attributes.
    pub(crate) async fn set_size(
        &self,
        creds: &Credentials,
        ino: Ino,
        fh: Option<u64>,
        size: u64,
    ) -> Result<Attr> {
        if size > FILE_SIZE_MAX {
            return Err(FsError::from(Code::FileTooBig));
        }
        let kill_suid = !creds.may(Privilege::SetId);
        if let Some(fh) = fh {
            let handle = self.services.files.writable_handle(fh)?;
            self.drop_set_gid(ino, || creds.clone()).await?;
            let lease_request = LeaseRequest::for_handle(&handle);
            let change = |working: &WorkingFile| working.truncate(size);
            self.reshape(&handle.file, Some(&handle), &lease_request, kill_suid, change).await?;
            return self.services.client.attr(ino).await;
        }
        // No lease is possible for an inode that is not a known file or cannot be cached.
        let Some(file) = self.services.files.known(ino).ok().flatten() else {
            return self.set_size_remotely(creds, ino, size, kill_suid).await;
        };
        {
            // Blocks local lease requests, whose reply could carry the old content.
            let _turn = interrupt::wait(file.lease_queue.lock()).await?;
            if !has_lease(&file) {
                return self.set_size_remotely(creds, ino, size, kill_suid).await;
            }
        }
        let creds = creds.clone();
        self.drop_set_gid(ino, || creds.clone()).await?;
        let lease_request =
            LeaseRequest { creds, nonblock: false, append: false, opened: false, with_data: false };
        self.reshape(&file, None, &lease_request, kill_suid, |working| working.truncate(size))
            .await?;
        self.committer.commit(&file).await?;
        self.services.client.attr(ino).await
    }

    async fn set_size_remotely(
        &self,
        creds: &Credentials,
        ino: Ino,
        size: u64,
        drop_suid: bool,
    ) -> Result<Attr> {
        let set = v1::SetAttr { size: Some(size), drop_suid, ..Default::default() };
        let request = v1::SetAttrReq { ino: ino.0, set: Some(set), ..Default::default() };
        let guard = lost_locks::guard(&self.services, || vec![Subject::Inode(ino)]).await?;
        let attr = self.services.client.set_attr(creds, request, guard).await?;
        if let Some(file) = self.services.files.find(ino).filter(|file| file.lock().open > 0) {
            // Open handles advance immediately, since the caller may read through them.
            self.revalidator.current(&system(), file.ino, true, 0).await?;
        }
        Ok(attr)
    }

    /// Whether [`drop_set_gid`](Self::drop_set_gid) may have something to do for a handle.
    pub(crate) fn may_drop_set_gid(&self, fh: u64) -> bool {
        let Ok(handle) = self.services.files.handles.get(fh) else { return false };
        let attr = self.services.client.metadata.attr(handle.file.ino);
        attr.is_some_and(|attr| attr.mode & (S_ISGID | S_IXGRP) == S_ISGID)
    }

    /// Clears set-group-ID on a file that is not group-executable if the writer is outside the
    /// group (Linux `setattr_should_drop_sgid`). The commit cannot do so, because it does not carry
    /// the writer's credentials. `creds` is called only if needed.
    pub(crate) async fn drop_set_gid(
        &self,
        ino: Ino,
        creds: impl FnOnce() -> Credentials,
    ) -> Result<()> {
        let Some(attr) = self.services.client.metadata.attr(ino) else { return Ok(()) };
        if attr.mode & (S_ISGID | S_IXGRP) != S_ISGID {
            return Ok(());
        }
        let creds = creds();
        if creds.keeps_set_gid(&attr) {
            return Ok(());
        }
        let set = v1::SetAttr { drop_suid: true, ..Default::default() };
        let request =
            v1::SetAttrReq { ino: ino.0, set: Some(set), opened: true, ..Default::default() };
        self.services.client.set_attr(&creds, request, None).await?;
        self.services.client.kernel.forget_attr_now(ino);
        Ok(())
    }

    /// Implements [`Content::fallocate`](crate::content::Content::fallocate).
    pub(crate) async fn fallocate(
        &self,
        fh: u64,
        off: u64,
        len: u64,
        how: Fallocate,
    ) -> Result<()> {
        let handle = self.services.files.writable_handle(fh)?;
        if len == 0 {
            return Err(FsError::new(Code::Invalid, "cannot allocate a range of length 0"));
        }
        if how.punch_hole && (how.zero_range || !how.keep_size) {
            return Err(FsError::from(Code::NotSupported));
        }
        let range = match off.checked_add(len) {
            Some(end) if end <= FILE_SIZE_MAX => Range::new(off, end),
            _ => return Err(FsError::from(Code::FileTooBig)),
        };
        let zero = how.punch_hole || how.zero_range;
        let size = handle.file.view().working.size();
        if !zero && range.end > size {
            let wanted_bytes = range.end - size.max(range.start);
            let request = v1::StatFsReq { wanted_bytes, ..v1::StatFsReq::default() };
            let room = self.services.client.call(&system(), request).await?.available_bytes;
            if wanted_bytes > room {
                let text = format!("cannot allocate {len} bytes: only {room} are free");
                return Err(FsError::new(Code::NoSpace, text));
            }
        }
        let change = |working: &WorkingFile| match zero {
            true => working.punch(range, how.keep_size),
            false => working.allocate(range, how.keep_size),
        };
        let kill_suid = !handle.creds.may(Privilege::SetId);
        self.drop_set_gid(handle.file.ino, || handle.creds.clone()).await?;
        let lease_request = LeaseRequest::for_handle(&handle);
        self.reshape(&handle.file, Some(&handle), &lease_request, kill_suid, change).await
    }
}

/// Whether the size must be changed locally, because the lease is held or work is unsaved.
fn has_lease(file: &File) -> bool {
    let state = file.lock();
    state.machine.committable().is_some() || state.machine.is_dirty()
}
