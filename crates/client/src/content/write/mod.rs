//! Writing an open file: bytes are staged in the working file under the write lease.
//!
//! [`Writer`] frees cache space, acquires the lease, and checks the lease again under the gate. A
//! file is marked as dirty before its bytes change, so the lease is never released over unsaved
//! data. Written stripes are uploaded early, and a later commit publishes them.

mod clone;
mod truncate;

use crate::cache::WorkingFile;
use crate::content::commit::upload::Uploader;
use crate::content::commit::{Committer, sqlite_journal};
use crate::content::file::File;
use crate::content::file::handle::{Handle, WritePosition};
use crate::content::file::merge::WriteBack;
use crate::content::lease::LeaseRequest;
use crate::content::read::Reader;
use crate::content::read::mappings;
use crate::content::read::revalidate::Revalidator;
use crate::content::remote::system;
use crate::content::services::Services;
use crate::content::space::{CacheSpace, JOURNAL_ROOM};
use crate::content::{lock_holders, lost_locks};
use crate::handover::Outcome;
use crate::interrupt;
use crate::pending::queue::Place;
use crate::pending::queue::fences::current_request;
use dfs_core::inode_state::Effect;
use dfs_core::limits::{CHECKSUM_BLOCK, FILE_SIZE_MAX};
use dfs_core::open_mode::OpenKind;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A file with more unsaved bytes than 1/`DIRTY_PART` of the cache is committed in the background.
/// At twice that amount its writers wait for the commit.
const DIRTY_PART: u64 = 4;
/// Minimum size of the parts into which a write is split.
const PART_MIN: usize = CHECKSUM_BLOCK as usize;

/// A write method of the working file.
type Write = fn(&WorkingFile, u64, &[u8]) -> Result<()>;

component! {
    /// Stages writes and size changes.
    pub(crate) struct Writer {
        services: Arc<Services>,
        uploader: Arc<Uploader>,
        committer: Arc<Committer>,
        space: Arc<CacheSpace>,
        revalidator: Arc<Revalidator>,
        reader: Arc<Reader>,
    }
}

impl Writer {
    /// Implements [`Content::write`](crate::content::Content::write).
    pub(crate) async fn write(
        &self,
        fh: u64,
        at: WritePosition,
        data: &[u8],
        kill_suid: bool,
    ) -> Result<usize> {
        let handle = self.services.files.writable_handle(fh)?;
        if data.is_empty() {
            return Ok(0);
        }
        if at == WritePosition::Offset(0) {
            sqlite_journal::before_end(&self.committer, handle.file.ino).await?;
        }
        let written = self.write_parts(&handle, at, data, kill_suid).await?;
        if handle.flags.sync {
            self.sync(&handle).await?;
        }
        Ok(written)
    }

    /// Copies pages that the kernel writes back into the cache. Returns the number of bytes.
    pub(crate) async fn stage_pages(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        kill_suid: bool,
    ) -> Result<usize> {
        let handle = self.services.files.writeback_handle(fh)?;
        let _retention = handle.file.outdated.retain();
        let pages = Range::of_len(off, data.len() as u64);
        let is_timely = mappings::is_timely(&self.services, &handle.file, pages);
        self.write_parts(&handle, WritePosition::Pages { off, is_timely }, data, kill_suid).await
    }

    /// Commits staged pages if the handle is synchronous, or if no flush will follow.
    pub(crate) async fn commit_pages(&self, handle: &Handle) -> Result<()> {
        if handle.flags.sync {
            return interrupt::shield(self.sync(handle)).await;
        }
        if !handle.file.lock().closed {
            return Ok(());
        }
        match self.committer.commit(&handle.file).await {
            // An interrupted commit continues.
            Err(error) if error.code == Code::Interrupted => Ok(()),
            committed => committed,
        }
    }

    async fn sync(&self, handle: &Handle) -> Result<()> {
        let synced = self.committer.sync(&handle.file).await;
        handle.reported();
        synced
    }

    /// Implements [`Content::write_now`](crate::content::Content::write_now).
    pub(crate) fn write_now(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        kill_suid: bool,
    ) -> Option<Result<usize>> {
        let handle = self.services.files.writable_handle(fh).ok()?;
        let (file, flags) = (&handle.file, handle.flags);
        let may_end_journal = off == 0 && self.services.files.journal(file.ino).is_some();
        if data.is_empty() || flags.sync || flags.append || may_end_journal {
            return None;
        }
        self.services.client.session.lease_left()?;
        lost_locks::check_write(&self.services, &handle).ok()?;
        let len = data.len() as u64;
        let may_lack_space = !file.lock().may_grow_to(off.saturating_add(len));
        let is_throttled = file.view().working.dirty_bytes() > self.dirty_bound();
        if may_lack_space || is_throttled || !self.services.cache.has_room(len) {
            return None;
        }
        let (_shared, _alone);
        if flags.direct {
            // Excludes readers, so that the kernel gets no pages to invalidate.
            _alone = file.gate.try_write().ok()?;
            if file.kernel_has_pages.load(Ordering::SeqCst) {
                return None;
            }
        } else {
            _shared = file.gate.try_read().ok()?;
        }
        match self.stage(file, off, data, WorkingFile::write_buffered, kill_suid) {
            Ok(Some(_)) => Some(Ok(data.len())),
            Ok(None) => None,
            Err(e) if e.code == Code::NoSpace => None,
            Err(e) => Some(Err(e)),
        }
    }

    /// Implements [`Content::wrote`](crate::content::Content::wrote).
    pub(crate) fn wrote(self: &Arc<Self>, fh: u64) {
        let Ok(handle) = self.services.files.handles.get(fh) else { return };
        let working = Arc::clone(&handle.file.view().working);
        let Err(error) = working.apply_buffered() else { return };
        // The next access retries; reads and commits report the error.
        tracing::warn!(path = self.services.client.metadata.named(handle.file.ino), %error, "cannot apply a buffered write yet");
        if error.code == Code::NoSpace {
            let writer = self.services.dispatcher.retain(self);
            dfs_threads::spawn_on(&self.services.client.runtime, async move {
                let room = writer.space.force_room(JOURNAL_ROOM).await;
                if let Err(error) = room.and_then(|()| working.apply_buffered()) {
                    tracing::warn!(path = writer.services.client.metadata.named(working.ino()), %error, "cannot apply a buffered write");
                }
            });
        }
    }

    /// Writes `data`, split into parts if the cache is too full, so that commits in between free
    /// space. Appends are never split (P18). Returns the bytes written, which is short if space
    /// runs out.
    async fn write_parts(
        &self,
        handle: &Handle,
        at: WritePosition,
        data: &[u8],
        kill_suid: bool,
    ) -> Result<usize> {
        lost_locks::admit_at(&self.services, handle, at).await?;
        let (mut done, mut part) = (0, data.len());
        while done < data.len() {
            let next = &data[done..data.len().min(done + part)];
            match self.write_part(handle, at.behind(done as u64), next, kill_suid).await {
                Ok(()) => done += next.len(),
                Err(e)
                    if e.code == Code::NoSpace && at != WritePosition::End && part > PART_MIN =>
                {
                    part = (part / 2).max(PART_MIN);
                }
                Err(e) if e.code == Code::NoSpace && done > 0 => break,
                Err(e) => return Err(e),
            }
        }
        Ok(done)
    }

    async fn write_part(
        &self,
        handle: &Handle,
        at: WritePosition,
        data: &[u8],
        kill_suid: bool,
    ) -> Result<()> {
        let (file, queue) = (&handle.file, &self.services.client.pending.queue);
        // The stores in a page have already succeeded, so they are kept even if they are fenced.
        let is_page = matches!(at, WritePosition::Pages { .. });
        let place = (!is_page).then(|| queue.push_waiting_update(handle.creds.uid, Some(file.ino)));
        self.throttle(file).await?;
        self.space.make_room(data.len() as u64).await?;
        let lease_request = LeaseRequest::for_handle(handle);
        let mut squeezed = false;
        loop {
            match self.services.leases.acquire(file, &lease_request).await {
                // The kernel would drop the page. In the cache, it outlasts a revoked login.
                Err(e) if is_page && e.code == Code::NotPermitted && has_write_lease(file) => {}
                acquired => acquired?,
            }
            if lease_request.append {
                self.services.leases.update_append_flag(file, &lease_request).await?;
            }
            self.check_quota(file, at, data.len() as u64).await?;
            handle.check_write(at).and(place.as_deref().map_or(Ok(()), Place::check))?;
            lock_holders::check_writer(&self.services, handle)?;
            let staged = match at {
                WritePosition::End => {
                    let _gate = file.gate.write().await;
                    let end = file.view().working.size();
                    let (table, request) = (&queue.table, current_request());
                    table.begin_append(request, file.ino, end.saturating_add(data.len() as u64));
                    let staged = self.stage(file, end, data, WorkingFile::write, kill_suid);
                    let is_done = matches!(staged, Ok(Some(_)));
                    table.set_outcome(request, is_done.then_some(Outcome::Done(file.ino)));
                    staged
                }
                WritePosition::Offset(off) => {
                    let _gate = file.gate.read().await;
                    self.stage(file, off, data, WorkingFile::write, kill_suid)
                }
                WritePosition::Pages { off, is_timely } => {
                    let pages = WriteBack { off, pages: data, is_timely };
                    Box::pin(self.stage_stores(handle, pages, kill_suid)).await
                }
            };
            match staged {
                Ok(Some(start)) => {
                    if !is_page {
                        self.forget_wrong_pages(handle, start).await;
                    }
                    return Ok(());
                }
                Ok(None) => {}
                Err(e) if e.code == Code::NoSpace && !squeezed => {
                    squeezed = true;
                    self.space.force_room(data.len() as u64 + JOURNAL_ROOM).await?;
                }
                Err(e) => return Err(e),
            }
        }
    }

    /// Like [`stage`](Self::stage), for mapped pages that may predate another client's commit.
    async fn stage_stores(
        &self,
        handle: &Handle,
        write_back @ WriteBack { off, pages, is_timely }: WriteBack<'_>,
        kill_suid: bool,
    ) -> Result<Option<u64>> {
        let (file, client) = (&handle.file, &self.services.client);
        let fence = || file.lock().machine.writable().map(|held| held.fence);
        let (merged_under, mut merged) = (fence(), None);
        if let Some(originals) = file.outdated.originals(Range::of_len(off, pages.len() as u64)) {
            let current = self.reader.read_for(handle, off, pages.len() as u32, false).await?;
            let locked = client.locks.exclusive_ranges(file.ino);
            merged = Some(write_back.merge(&originals, &current, &locked)?);
            handle.check_write(WritePosition::Pages { off, is_timely })?;
        }
        let (bytes, _gate) = (merged.as_deref().unwrap_or(pages), file.gate.read().await);
        if merged_under.is_none() || fence() != merged_under {
            return Ok(None);
        }
        if bytes.is_empty() {
            return Ok(Some(off));
        }
        let staged = self.stage_bytes(file, off, bytes, WorkingFile::write, kill_suid);
        // The stores may have been made at any time since the open.
        handle.opener.into_iter().for_each(|stamp| file.lock().authors.add(stamp));
        if let Some(fenced) = client.pending.queue.fenced_since(handle.origin) {
            file.lock().origin = fenced;
        }
        if let (Ok(Some(_)), Some(merged)) = (&staged, merged) {
            write_back.equal_to(&merged).into_iter().for_each(|it| file.outdated.refresh(it));
        }
        staged
    }

    /// Fails with `QuotaExceeded` if a write would extend the file beyond its quotas. Most programs
    /// ignore the error of `close`.
    async fn check_quota(&self, file: &File, at: WritePosition, len: u64) -> Result<()> {
        let working = Arc::clone(&file.view().working);
        let end = at.offset().unwrap_or(working.size()).saturating_add(len);
        let fits = end <= working.size() || file.lock().may_grow_to(end);
        if fits || self.services.client.pending.creates.has(file.ino) {
            return Ok(());
        }
        let request = v1::StatFsReq { ino: file.ino.0, ..v1::StatFsReq::default() };
        let bytes_max =
            Box::pin(self.services.client.call(&system(), request)).await?.file_bytes_max;
        file.lock().set_bytes_max(bytes_max);
        let stored =
            Box::pin(self.services.client.attr(file.ino)).await?.blocks.saturating_mul(512);
        match bytes_max.is_some_and(|max| end.min(stored + working.dirty_bytes() + len) > max) {
            true => Err(FsError::new(Code::QuotaExceeded, "the write would exceed a quota")),
            false => Ok(()),
        }
    }

    /// Stages bytes under the gate and returns their offset; `None` if the lease was lost.
    fn stage(
        &self,
        file: &Arc<File>,
        at: u64,
        data: &[u8],
        write: Write,
        kill_suid: bool,
    ) -> Result<Option<u64>> {
        let staged = self.stage_bytes(file, at, data, write, kill_suid)?;
        Ok(staged.inspect(|_| file.outdated.refresh(Range::of_len(at, data.len() as u64))))
    }

    /// Like [`stage`](Self::stage), for bytes that the kernel's pages may lack.
    fn stage_bytes(
        &self,
        file: &Arc<File>,
        at: u64,
        data: &[u8],
        write: Write,
        kill_suid: bool,
    ) -> Result<Option<u64>> {
        if at.checked_add(data.len() as u64).is_none_or(|end| end > FILE_SIZE_MAX) {
            return Err(FsError::from(Code::FileTooBig));
        }
        if !self.begin_change(file, kill_suid) {
            return Ok(None);
        }
        write(&file.view().working, at, data)?;
        self.uploader.upload_ahead(file, Range::of_len(at, data.len() as u64));
        Ok(Some(at))
    }

    /// Marks the file as dirty before its data changes. Returns false if the lease was lost.
    fn begin_change(&self, file: &Arc<File>, kill_suid: bool) -> bool {
        let mut state = file.lock();
        if state.machine.writable().is_none() {
            return false;
        }
        let is_first = kill_suid && !state.staged.drop_suid;
        state.staged.drop_suid |= kill_suid;
        self.services.dispatcher.mark_written(file, &mut state);
        drop(state);
        if is_first {
            // The kernel leaves clearing the bits to us, but uses its cached mode at exec.
            self.services.client.kernel.forget_attr_now(file.ino);
        }
        true
    }

    /// The kernel drops the affected pages before a direct write, but a reader may refill them
    /// before the write is applied. No page is locked during such a write, so it is safe to wait
    /// for another invalidation.
    async fn forget_wrong_pages(&self, handle: &Handle, at: u64) {
        let direct = handle.kind() == OpenKind::Direct;
        if direct && handle.file.kernel_has_pages.swap(false, Ordering::SeqCst) {
            self.services.page_cache.invalidate(&handle.file, at);
            handle.file.wait_for_invalidations().await;
        }
    }

    /// The unsaved bytes per file at which a commit starts.
    fn dirty_bound(&self) -> u64 {
        self.services.client.config.cache_bytes / DIRTY_PART
    }

    /// Commits as we go, so that files larger than the cache can be written.
    async fn throttle(&self, file: &Arc<File>) -> Result<()> {
        if file.lock().machine.is_locked() {
            // Only a full cache publishes a part of a locked file.
            return Ok(());
        }
        let dirty = file.view().working.dirty_bytes();
        let bound = self.dirty_bound();
        if dirty > 2 * bound {
            return self.committer.commit(file).await;
        }
        if dirty > bound && file.commit_queue.try_lock().is_ok() {
            self.services.dispatcher.dispatch(file, Effect::Commit);
        }
        Ok(())
    }
}

fn has_write_lease(file: &File) -> bool {
    file.lock().machine.writable().is_some()
}
