//! Writes under tokens: committed before they return, or buffered and flushed later.

use super::acquire::{Access, Permit};
use super::file::{TokenFile, Unsaved};
use super::read::CACHED_MAX;
use super::refused::is_refusal;
use super::{Tokens, repeatable};
use crate::content::file::merge::WriteBack;
use crate::content::task::joined;
use crate::interrupt;
use crate::pending::queue::Guard;
use crate::pending::queue::fences::within_request;
use bytes::Bytes;
use dfs_core::access::Credentials;
use dfs_core::grant::Mode;
use dfs_core::limits::{COMMIT_EVERY, FILE_SIZE_MAX, WRITE_BACK_MAX, WRITE_BACK_TOTAL_MAX};
use dfs_core::loss::Reason;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result, token};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

/// Attempts at a write whose tokens keep being revoked.
const ATTEMPTS: u32 = 8;

/// One write.
#[derive(Clone, Copy)]
pub(crate) struct Write<'a> {
    pub(crate) creds: &'a Credentials,
    /// The offset; `None` appends.
    pub(crate) at: Option<u64>,
    /// Not empty.
    pub(crate) data: &'a [u8],
    /// The data is mapped pages that the kernel writes back.
    pub(crate) is_mapped: bool,
    /// Their stores precede every change of another client that they lack.
    pub(crate) is_timely: bool,
    /// It may stay in memory until the next flush.
    pub(crate) may_buffer: bool,
    /// Unless it is buffered, it is durable when it returns.
    pub(crate) durable: bool,
    /// It must not begin past the end of the file.
    pub(crate) no_holes: bool,
    /// Fails if the handle can no longer write, which may be known only after a wait.
    pub(crate) guard: &'a Guard,
}

impl Tokens {
    /// Writes atomically. Returns false if `no_holes` has prevented it.
    ///
    /// Errors: those of [`permit`](Tokens::permit); `NoSpace`; `FileTooBig`.
    pub(crate) async fn write(
        self: &Arc<Self>,
        file: &Arc<TokenFile>,
        write: Write<'_>,
    ) -> Result<bool> {
        let Write { creds, at, data, .. } = write;
        let len = data.len() as u64;
        let range = at.map_or(Ok(token::APPEND), |at| within_limit(at, len))?;
        let buffers = write.may_buffer && len <= WRITE_BACK_MAX / 2;
        let mut attempts = 0;
        loop {
            let permit = self.permit(Access { file, creds, mode: Mode::Write, range }).await?;
            write.guard.check()?;
            let range = within_limit(at.unwrap_or(permit.size), len)?;
            if write.no_holes && range.start > permit.size {
                return Ok(false);
            }
            if self.must_flush_first(file, write, buffers) {
                drop(permit);
                self.flush(file).await?;
            } else if buffers {
                if self.buffer(file, &permit, write, range) {
                    return Ok(true);
                }
            } else {
                let written = match write.is_mapped {
                    true => Box::pin(self.write_stores(file, permit, write, range)).await,
                    false => Box::pin(self.write_through(file, permit, write, range)).await,
                };
                match written {
                    Err(error) if error.code == Code::Fenced && attempts < ATTEMPTS => {
                        attempts += 1
                    }
                    done => return done.map(|()| true),
                }
            }
        }
    }

    fn must_flush_first(&self, file: &TokenFile, write: Write<'_>, buffers: bool) -> bool {
        let (state, len) = (file.state(), write.data.len() as u64);
        state.unsaved.as_ref().is_some_and(|unsaved| {
            !buffers
                || unsaved.writer != *write.creds
                || state.cache.dirty().memory() + len > WRITE_BACK_MAX
                || self.usage.dirty() + len > WRITE_BACK_TOTAL_MAX
        })
    }

    /// Keeps a write in memory. Returns false if the permit has become void.
    fn buffer(
        self: &Arc<Self>,
        file: &Arc<TokenFile>,
        permit: &Permit,
        write: Write<'_>,
        range: Range,
    ) -> bool {
        let written_at = self.client.session.server_time();
        let mut state = file.state();
        if state.generation != permit.generation {
            return false;
        }
        state.cache.write(range.start, write.data);
        state.cache.touch(range);
        let since = state.used_at;
        let unsaved = state.unsaved.get_or_insert_with(|| {
            let (writer, (failure, copy, is_copied, is_rejected)) =
                (write.creds.clone(), Default::default());
            Unsaved { writer, since, written_at, failure, copy, is_copied, is_rejected }
        });
        (unsaved.written_at, unsaved.is_copied) = (written_at, false);
        if !std::mem::replace(&mut state.has_timer, true) {
            dfs_threads::spawn_on(
                &self.client.runtime,
                Arc::clone(self).flush_periodically(Arc::clone(file)),
            );
        }
        true
    }

    /// Commits mapped pages, merged with what other clients have written to them.
    async fn write_stores(
        self: &Arc<Self>,
        file: &Arc<TokenFile>,
        permit: Permit,
        write: Write<'_>,
        range: Range,
    ) -> Result<()> {
        let access = Access { file, creds: write.creds, mode: Mode::Write, range };
        let (epoch, merged) = (file.epoch(), self.merge(access, permit.size, write).await?);
        let data = merged.as_deref().unwrap_or(write.data);
        if !data.is_empty() {
            file.state().mapped.iter().for_each(|it| it.begin_commit(range.start, write.data));
            let range = Range::of_len(range.start, data.len() as u64);
            self.write_through(file, permit, Write { data, ..write }, range).await?;
        }
        file.record_mapped(range.start, write.data, (data == write.data).then_some(epoch));
        Ok(())
    }

    /// `None` if the tokens have covered the pages since the kernel got them.
    async fn merge(
        &self,
        access: Access<'_>,
        size: u64,
        write: Write<'_>,
    ) -> Result<Option<Vec<u8>>> {
        let (Access { file, range, .. }, epoch) = (access, access.file.epoch());
        if !file.state().mapped.iter().any(|it| it.may_be_outdated(range.start, range.len(), epoch))
        {
            return Ok(None);
        }
        let mut current = vec![0; size.saturating_sub(range.start).min(range.len()) as usize];
        let missing = file.state().cache.read(range.start, &mut current);
        if !missing.is_empty() {
            let fetched =
                repeatable(&self.client, self.fetch(access, &missing, None, &mut current));
            match fetched.await {
                // Compaction has replaced an object, so the write starts again.
                Err(e) if e.code == Code::NotFound => Err(FsError::new(Code::Fenced, e.message)),
                fetched => fetched,
            }?;
        }
        let originals = file.state().mapped.as_mut().map(|it| it.originals(range.start, &current));
        let pages = WriteBack { off: range.start, pages: write.data, is_timely: write.is_timely };
        let locked = self.client.locks.exclusive_ranges(file.ino);
        originals.map(|originals| pages.merge(&originals, &current, &locked)).transpose()
    }

    /// Commits a write. Its task keeps the permit even if the caller is interrupted.
    async fn write_through(
        self: &Arc<Self>,
        file: &Arc<TokenFile>,
        permit: Permit,
        write: Write<'_>,
        range: Range,
    ) -> Result<()> {
        let (tokens, file, creds) = (Arc::clone(self), Arc::clone(file), write.creds.clone());
        let (data, durable) = (Bytes::copy_from_slice(write.data), write.durable);
        let task = dfs_threads::spawn_on(
            &self.client.runtime,
            within_request(async move {
                let required = token::required(Mode::Write, range, permit.size);
                let under = {
                    let state = file.state();
                    let is_valid = state.generation == permit.generation;
                    if is_valid { state.cache.write_tokens(required) } else { Vec::new() }
                };
                let runs = vec![(range.start, data.clone())];
                let committed = tokens.committer.commit(&file, &creds, under, runs, durable).await;
                let mut state = file.state();
                let is_valid = state.generation == permit.generation;
                if is_valid && committed.is_ok() {
                    state.cache.committed(range);
                    state.cache.touch(range);
                    if range.len() <= CACHED_MAX {
                        state.cache.fill(range.start, &data);
                    }
                }
                drop(state);
                if is_valid && committed.is_err() {
                    tokens.doubt(&file);
                }
                drop(permit);
                tokens.retire_and_evict(&file);
                committed
            }),
        );
        joined(self.client.wait_for_save(task).await?)
    }

    /// Commits the unsaved data of a file durably. A loss is counted instead of returned. After an
    /// error the data stays in memory, and after a refusal the recovery area has a copy.
    pub(crate) async fn flush(self: &Arc<Self>, file: &Arc<TokenFile>) -> Result<()> {
        if !file.state().is_dirty() {
            return Ok(());
        }
        let (tokens, file) = (Arc::clone(self), Arc::clone(file));
        let task = dfs_threads::spawn_on(&self.client.runtime, async move {
            let _lock = file.ranges.lock_all().await;
            tokens.flush_locked(&file).await
        });
        joined(self.client.wait_for_save(task).await?)
    }

    /// As [`flush`](Tokens::flush), if the inode is open in strict mode.
    pub(crate) async fn flush_inode(self: &Arc<Self>, ino: Ino) -> Result<()> {
        match self.find(ino) {
            Some(file) => self.flush(&file).await,
            None => Ok(()),
        }
    }

    /// As [`flush_inode`](Tokens::flush_inode), but also fails if buffered writes were lost while
    /// the file was open.
    pub(crate) async fn flush_complete(self: &Arc<Self>, ino: Ino) -> Result<()> {
        let Some(file) = self.find(ino) else { return Ok(()) };
        self.flush(&file).await?;
        if file.losses() > 0 { Err(lost(ino)) } else { Ok(()) }
    }

    /// Stops the running commits of a file, and moves its buffered writes to the recovery area.
    pub(crate) fn reject(self: &Arc<Self>, ino: Ino) {
        let Some(file) = self.find(ino) else { return };
        file.state().unsaved.iter_mut().for_each(|unsaved| unsaved.is_rejected = true);
        file.rejections.fetch_add(1, Ordering::SeqCst);
        let tokens = Arc::clone(self);
        dfs_threads::spawn_on(&self.client.runtime, async move { tokens.flush(&file).await });
    }

    /// Whether the inode is in use in strict mode, and one of its handles has had write-back.
    pub(crate) fn has_buffered(&self, ino: Ino) -> bool {
        self.find(ino).is_some_and(|file| file.state().buffers)
    }

    /// Whether any file is open in strict mode, or has buffered or refused writes.
    pub(crate) fn has_files(&self) -> bool {
        !self.refused.is_empty() || !self.files.lock().is_empty()
    }

    /// Whether the inode is open in strict mode, and the kernel may have pages of it.
    pub(crate) fn has_pages(&self, ino: Ino) -> bool {
        self.find(ino).is_some_and(|file| file.state().has_pages)
    }

    /// Commits the mapped stores in a range, if the inode is open in strict mode.
    pub(crate) async fn write_back_pages(&self, ino: Ino, range: Range) {
        if self.has_pages(ino) {
            // The kernel writes dirty pages back before it drops them.
            let (done, dropped) = oneshot::channel();
            self.client.kernel.forget_pages(ino, range, Box::new(|| _ = done.send(())));
            let _ = dropped.await;
        }
    }

    /// Commits mapped pages and buffered writes. Also fails if any were refused earlier, or lost
    /// while the file was open.
    pub(crate) async fn save_complete(self: &Arc<Self>, ino: Ino) -> Result<()> {
        let Some(file) = self.find(ino) else { return self.refused.check(ino) };
        interrupt::wait(self.write_back_pages(ino, Range::ALL)).await?;
        self.flush(&file).await?;
        self.refused.check(ino)?;
        if file.losses() > 0 { Err(lost(ino)) } else { Ok(()) }
    }

    /// Flushes all files, and returns the first error. A loss is an error here.
    pub(crate) async fn flush_all(self: &Arc<Self>) -> Result<()> {
        let mut result = Ok(());
        for file in self.all() {
            let losses = file.losses();
            result = result.and(self.flush(&file).await);
            if file.losses() != losses {
                result = result.and(Err(lost(file.ino)));
            }
        }
        result
    }

    /// As [`flush`](Tokens::flush), by the holder of the lock on the whole file.
    pub(super) async fn flush_locked(self: &Arc<Self>, file: &Arc<TokenFile>) -> Result<()> {
        let is_rejected = || file.state().unsaved.as_ref().is_some_and(|it| it.is_rejected);
        loop {
            if is_rejected() {
                self.preserve(file, &FsError::new(Code::Io, Reason::LockLost.to_string())).await;
            }
            let (generation, writer, under, runs) = {
                let state = file.state();
                let Some(unsaved) = &state.unsaved else { return Ok(()) };
                let under = state.cache.write_tokens(Range::ALL);
                (state.generation, unsaved.writer.clone(), under, state.cache.dirty().runs())
            };
            let Err(error) = self.committer.commit(file, &writer, under, runs, true).await else {
                break;
            };
            let has_restarted = file.state().generation != generation;
            match error.code {
                _ if is_rejected() => {}
                // The tokens may have been reclaimed, but not the upload.
                Code::Fenced | Code::Invalid if has_restarted => {}
                Code::Fenced | Code::Stale => {
                    let text = format!("the write token was lost: {error}");
                    self.preserve(file, &FsError::new(Code::Io, text)).await
                }
                _ => {
                    file.state().unsaved.iter_mut().for_each(|it| it.failure = Some(error.clone()));
                    if !is_refusal(&error) {
                        // The commit may still be executed, so it must end before new tokens begin.
                        self.doubt(file);
                    } else if let Err(error) = self.refused.copy(file, &error).await {
                        tracing::warn!(ino = %file.ino, %error, "refused writes are only in memory");
                    }
                    return Err(error);
                }
            }
        }
        let mut state = file.state();
        state.cache.flushed();
        let copy = state.unsaved.take().and_then(|unsaved| unsaved.copy);
        if state.is_doubtful {
            self.abandon(file, &mut state);
        }
        drop(state);
        copy.inspect(|name| self.refused.remove_copy(name));
        self.retire_and_evict(file);
        Ok(())
    }

    /// Moves unsaved data that cannot be committed to the recovery area. The handles report that on
    /// their next call. The caller has the lock on the whole file.
    pub(super) async fn preserve(self: &Arc<Self>, file: &Arc<TokenFile>, error: &FsError) {
        if file.state().is_dirty() {
            Box::pin(self.refused.add_buffered(file, error)).await;
            self.drop_unsaved(file);
        }
    }

    /// Flushes a file that is about to be emptied. Refused data would block that, so it moves to
    /// the recovery area.
    pub(crate) async fn prepare_rewrite(self: &Arc<Self>, ino: Ino) -> Result<()> {
        let Some(file) = self.find(ino) else { return Ok(()) };
        match self.flush(&file).await {
            Err(error) if is_refusal(&error) => {
                let _lock = file.ranges.lock_all().await;
                self.preserve(&file, &error).await;
                Ok(())
            }
            flushed => flushed,
        }
    }

    /// Flushes all files for the last time. What the server refuses moves to the recovery area.
    pub(crate) async fn stop(self: &Arc<Self>) {
        for file in self.all() {
            let Err(error) = self.flush(&file).await else { continue };
            let _lock = file.ranges.lock_all().await;
            self.preserve(&file, &error).await;
        }
    }

    fn drop_unsaved(self: &Arc<Self>, file: &Arc<TokenFile>) {
        let mut state = file.state();
        state.losses += 1;
        self.abandon(file, &mut state);
        drop(state);
        self.retire_and_evict(file);
    }

    fn retire_and_evict(self: &Arc<Self>, file: &Arc<TokenFile>) {
        self.retire_if_unused(file);
        self.evict();
    }

    async fn flush_periodically(self: Arc<Self>, file: Arc<TokenFile>) {
        loop {
            tokio::time::sleep(COMMIT_EVERY).await;
            let flushed = self.flush(&file).await;
            if let Err(error) = &flushed {
                let path = self.client.metadata.named(file.ino);
                tracing::warn!(path, %error, "cannot commit buffered writes; will retry");
            }
            let is_stopping = flushed.is_err_and(|error| error.code == Code::NotConnected);
            let mut state = file.state();
            state.has_timer = state.is_dirty() && !is_stopping;
            if !state.has_timer {
                return;
            }
        }
    }
}

/// The error for buffered writes that were lost.
pub(crate) fn lost(ino: Ino) -> FsError {
    FsError::new(Code::Io, format!("buffered writes of inode {ino} were lost with their token"))
}

fn within_limit(at: u64, len: u64) -> Result<Range> {
    match at.checked_add(len).filter(|end| *end <= FILE_SIZE_MAX) {
        Some(end) => Ok(Range::new(at, end)),
        None => Err(FsError::new(Code::FileTooBig, "the file would be too large")),
    }
}
