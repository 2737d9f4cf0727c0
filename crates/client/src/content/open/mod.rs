//! Opening and closing files (PROTOCOL 4.1, 4.3).
//!
//! [`Opener`] counts a file as open before it waits for a lease or a version, so that invalidations
//! in between are followed. A failed or interrupted open undoes the count. An open returns only
//! after the kernel has dropped the pages of older versions. A close or fsync commits the file and
//! reports each failure once per handle.

mod create;
mod hit_rate;
mod inherited;

use super::commit::lacks_room;
use crate::config::{RdwrLease, Reads};
use crate::content::commit::sender::CommitSender;
use crate::content::commit::{CommitPurpose, Committer};
use crate::content::file::File;
use crate::content::file::handle::Handle;
use crate::content::file::view::{View, base_size};
use crate::content::lease::LeaseRequest;
use crate::content::lock_holders;
use crate::content::read::prefetch::Prefetcher;
use crate::content::read::revalidate::Revalidator;
use crate::content::services::Services;
use crate::content::write::Writer;
use crate::handover::{self, HandleEntry};
use crate::interrupt;
use crate::pending::queue::Place;
use crate::pending::queue::fences::current_request;
use crate::types::{OpenFlags, Opened};
use dfs_core::access::{Credentials, Privilege};
use dfs_core::attr::Kind;
use dfs_core::inode_state::Event;
use dfs_core::limits::REPLY_DATA_MAX;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;

component! {
    /// Opens, flushes and releases handles.
    pub(crate) struct Opener {
        services: Arc<Services>,
        sender: Arc<CommitSender>,
        committer: Arc<Committer>,
        revalidator: Arc<Revalidator>,
        prefetcher: Arc<Prefetcher>,
        writer: Arc<Writer>,
    }
}

impl Opener {
    /// Implements [`Content::open`](crate::content::Content::open).
    pub(crate) async fn open(
        &self,
        creds: &Credentials,
        ino: Ino,
        flags: OpenFlags,
    ) -> Result<Opened> {
        if (flags.write || flags.truncate) && self.services.client.config.read_only {
            return Err(FsError::from(Code::ReadOnly));
        }
        let queue = &self.services.client.pending.queue;
        let place = flags.write.then(|| queue.push_waiting_update(creds.uid, Some(ino)));
        let opened = self.open_at(creds, ino, flags, place.as_deref()).await;
        // After `Stale` the kernel would open the file that has taken the name of a refused one.
        opened.map_err(|error| place.and_then(|place| place.check().err()).unwrap_or(error))
    }

    /// Opens a file. A writer has a `place` in the queue.
    async fn open_at(
        &self,
        creds: &Credentials,
        ino: Ino,
        flags: OpenFlags,
        place: Option<&Place>,
    ) -> Result<Opened> {
        self.services.client.session.gate().await?;
        // Otherwise the server would demand read permission.
        let is_permitted = !flags.read || flags.execute;
        let known = self.services.files.known(ino)?;
        let is_known = known.is_some();
        let cached = self.cached_version(ino, known.as_deref(), flags)?;
        let file = match known {
            Some(file) => file,
            None => self.revalidator.current(creds, ino, is_permitted, data_max(flags)).await?,
        };
        let counted = OpenGuard::new(self, &file, flags)?;
        if flags.write {
            self.open_to_write(&file, creds, flags, place).await?;
        } else if flags.truncate {
            // Linux lets a reader truncate that may write (open(2)).
            self.writer.set_size(creds, ino, None, 0).await?;
        }
        if flags.read && is_known {
            if !flags.strict {
                self.prefetcher.before_revalidation(&file).await?;
            }
            self.revalidator.current(creds, ino, is_permitted, data_max(flags)).await?;
        }
        if flags.read && self.services.client.config.rwlock {
            let lease_request = lease_request(creds, flags);
            self.services.leases.read_lease(&file, &lease_request).await?;
        }
        self.count_hit(&file, cached, flags);
        let stays = self.services.client.config.reads == Reads::Snapshot;
        let snapshot = match stays && !flags.write && !flags.strict {
            true => Some(self.revalidator.snapshot(&file).await?),
            false => None,
        };
        interrupt::wait(file.wait_for_invalidations()).await?;
        if flags.read && !flags.strict {
            self.prefetcher.fetch_early(&file);
        }
        if flags.read && !flags.write {
            self.services.passthrough.wait_for_closing_handles(&file).await;
        }
        let flags = if flags.truncate { bypass_page_cache(flags) } else { flags };
        Ok(self.opened(counted, creds, flags, snapshot))
    }

    /// Implements [`Content::open_now`](crate::content::Content::open_now).
    pub(crate) fn open_now(
        &self,
        creds: &Credentials,
        ino: Ino,
        flags: OpenFlags,
    ) -> Option<Opened> {
        let reads = flags.read && !flags.write && !flags.truncate;
        let config = &self.services.client.config;
        if !reads || config.rwlock || config.reads == Reads::Snapshot {
            return None;
        }
        self.services.client.session.lease_left()?;
        let attr = self.services.client.metadata.attr(ino)?;
        if attr.kind != Kind::File || self.services.client.metadata.is_appended(ino) {
            return None;
        }
        let file = self.services.files.file(ino, attr.content_ver, attr.size).ok()?;
        if !file.is_current(&attr) || !file.lock().is_quiet() {
            return None;
        }
        let counted = OpenGuard::new(self, &file, flags).ok()?;
        self.count_hit(&file, self.cached_version(ino, Some(&file), flags).ok()?, flags);
        self.prefetcher.fetch_early(&file);
        Some(self.opened(counted, creds, flags, None))
    }

    async fn open_to_write(
        &self,
        file: &Arc<File>,
        creds: &Credentials,
        flags: OpenFlags,
        place: Option<&Place>,
    ) -> Result<()> {
        // Readers elsewhere must not wait for the appends to a locked file.
        let append = flags.append && !file.lock().machine.is_locked();
        let lease_request = LeaseRequest { append, ..lease_request(creds, flags) };
        if !lease_request.append {
            self.services.leases.update_append_flag(file, &lease_request).await?;
        }
        place.map_or(Ok(()), Place::check)?;
        let lazy = flags.read && !flags.truncate && !flags.append;
        let lazy = lazy && self.services.client.config.rdwr_lease == RdwrLease::Try;
        if lazy {
            let attempt = LeaseRequest { nonblock: true, ..lease_request };
            let had = file.lock().machine.committable().is_some();
            return match self.services.leases.lease(file, &attempt).await {
                Ok(()) => {
                    // The handle may never write, so until it does the lease yields to other
                    // writers.
                    if !had {
                        self.services.dispatcher.step(file, Event::Rested);
                    }
                    Ok(())
                }
                Err(e) if e.code == Code::WouldBlock => Ok(()),
                Err(e) => Err(e),
            };
        }
        self.services.dispatcher.step(file, Event::Reused);
        if flags.truncate {
            let kill_suid = !creds.may(Privilege::SetId);
            self.writer.drop_set_gid(file.ino, || creds.clone()).await?;
            return self
                .writer
                .reshape(file, None, &lease_request, kill_suid, |working| working.truncate(0))
                .await;
        }
        self.services.leases.lease(file, &lease_request).await
    }

    fn opened(
        &self,
        counted: OpenGuard<'_>,
        creds: &Credentials,
        flags: OpenFlags,
        snapshot: Option<Arc<View>>,
    ) -> Opened {
        let file = counted.keep();
        if file.lock().machine.committable().is_none() {
            self.services.dispatcher.keep_promise(&file);
        }
        let origin = self.services.client.pending.queue.origin(creds.uid, None);
        let opener = lock_holders::opener(&self.services, file.ino, flags.write || flags.strict);
        let handle = Handle::new(Arc::clone(&file), flags, creds.clone(), origin, opener, snapshot);
        let (fh, handle) = self.services.files.handles.add(handle);
        self.services.client.table().put(handover::Kind::File.of(fh), || HandleEntry {
            snapshot: handle.snapshot.as_ref().map(|view| view.working.version()),
            ..HandleEntry::new(file.ino, creds, flags, current_request())
                .opened_by(opener)
                .opened_at(self.services.client.metadata.last_place(file.ino))
        });
        let working = &file.view().working;
        if flags.read && flags.write && !self.services.page_cache.has_version(&file) {
            // A successor must know which version mapped stores apply to.
            self.services.page_cache.record_version(&file, working.version(), base_size(working));
        }
        self.services.files.register_writer(fh, flags, working.version());
        self.services.files.wakeups.opened.wake();
        self.services.passthrough.decide(fh, &handle)
    }

    /// Implements [`Content::flush`](crate::content::Content::flush).
    pub(crate) async fn flush(&self, fh: u64) -> Result<()> {
        let settled = self.commit_handle(fh, self.committer.close_purpose(fh)).await.map(drop);
        if let Ok(handle) = self.services.files.handles.get(fh) {
            let mut state = handle.file.lock();
            state.mode.closing(fh);
            state.closed |= handle.flags.write;
            if !handle.flags.write && settled.as_ref().is_err_and(lacks_room) {
                return Ok(());
            }
        }
        settled
    }

    /// Implements [`Content::fsync`](crate::content::Content::fsync).
    pub(crate) async fn fsync(&self, fh: u64) -> Result<()> {
        // A commit also flushes all earlier changes.
        if !self.commit_handle(fh, CommitPurpose::Sync).await? {
            self.services.client.flush().await?;
        }
        let ino = self.services.files.handles.get(fh)?.file.ino;
        let newest = self.services.files.handles.newest();
        self.services.client.pending.report(ino, fh, newest)
    }

    /// Commits for a close or fsync. Returns whether a commit has met the purpose.
    async fn commit_handle(&self, fh: u64, purpose: CommitPurpose) -> Result<bool> {
        let handle = self.services.files.handles.get(fh)?;
        if !handle.flags.write && !handle.file.lock().has_work() {
            return Ok(false);
        }
        // The handle may have other descriptors, for example in a child process, so the guaranteed
        // hold time continues until the kernel releases the handle.
        let committed = match self.committer.commit_for(&handle.file, purpose.clone()).await {
            Err(error) if error.code == Code::Interrupted => return Err(error),
            Err(error) => {
                handle.reported();
                return Err(error);
            }
            Ok(committed) => committed,
        };
        if !committed {
            // An empty new file still needs its create.
            self.committer.send_create_for_close(&handle.file, &purpose).await?;
        }
        handle.check_as(handle.flags)?;
        handle.unreported()?;
        Ok(committed)
    }

    /// Implements [`Content::release`](crate::content::Content::release).
    pub(crate) fn release(&self, fh: u64) -> Result<()> {
        let handle = self.services.files.handles.remove(fh)?;
        self.services.client.table().remove_file(fh);
        let file = Arc::clone(&handle.file);
        if let Some(view) = &handle.snapshot {
            self.revalidator.release_snapshot(&file, view);
        }
        if let Some(base) = handle.base.get().filter(|base| base.taints_pages()) {
            // No pages are accepted until those with its stores are gone.
            let marks = (Arc::clone(base), self.services.page_cache.mark_stale(&file));
            self.services.page_cache.invalidate_marked(&file, Range::ALL, marks);
        }
        let flags = handle.flags;
        drop(handle);
        file.lock().handle_used(fh);
        self.services.passthrough.handle_closed(&file, fh);
        self.uncount(&file, flags);
        if file.lock().closing == 0 {
            self.committer.clean_up_closed(&file);
        }
        Ok(())
    }

    fn uncount(&self, file: &Arc<File>, flags: OpenFlags) {
        let mut state = file.lock();
        // The next writer asks again, because other files may have taken the room by then.
        (state.open, state.bytes_max) = (state.open - 1, state.bytes_max.map(|_| 0));
        state.non_readers -= u32::from(is_non_reader(flags));
        state.appenders -= u32::from(flags.append && flags.write);
        state.read_writers -= u32::from(flags.read && flags.write);
        state.set_pace();
        let last = state.open == 0;
        state.closed &= !last;
        state.has_grown &= !last;
        if last {
            for kind in [handover::Kind::Linkable, handover::Kind::Version] {
                self.services.client.table().remove_later(kind.of(file.ino.0));
            }
        }
        if flags.write {
            self.services.dispatcher.step_locked(file, &mut state, Event::WriterClosed);
        }
        let stops_appending = flags.append && state.appenders == 0 && state.machine.writers() > 0;
        drop(state);
        if stops_appending {
            self.services.leases.clear_append_flag(file);
        }
        if flags.read && self.services.client.config.rwlock {
            self.services.dispatcher.step_reader(file, Event::WriterClosed);
        }
        if last {
            self.services.cache.set_open(file.ino, false);
        }
    }
}

/// A write-only handle that starts from an empty file bypasses the page cache
/// (`docs/internals/design/kernel.md`).
fn bypass_page_cache(flags: OpenFlags) -> OpenFlags {
    OpenFlags { direct: flags.direct || (flags.write && !flags.read), ..flags }
}

/// Whether a handle never sees cached data. One that only appends bypasses the page cache and
/// receives the current version with each lease.
fn is_non_reader(flags: OpenFlags) -> bool {
    flags.strict || flags.append && flags.write && !flags.read
}

fn lease_request(creds: &Credentials, flags: OpenFlags) -> LeaseRequest {
    LeaseRequest {
        creds: creds.clone(),
        nonblock: false,
        append: flags.append,
        opened: false,
        with_data: flags.read && !flags.truncate,
    }
}

fn data_max(flags: OpenFlags) -> u32 {
    if flags.read && !flags.truncate && !flags.strict { REPLY_DATA_MAX } else { 0 }
}

/// Counts a file as open until this guard is dropped or kept.
struct OpenGuard<'a> {
    opener: &'a Opener,
    file: Option<Arc<File>>,
    flags: OpenFlags,
}

impl<'a> OpenGuard<'a> {
    fn new(opener: &'a Opener, file: &Arc<File>, flags: OpenFlags) -> Result<OpenGuard<'a>> {
        if file.lock().open == 0 {
            opener.services.files.reattach(file)?;
        }
        let mut state = file.lock();
        state.open += 1;
        state.non_readers += u32::from(is_non_reader(flags));
        state.appenders += u32::from(flags.append && flags.write);
        state.read_writers += u32::from(flags.read && flags.write);
        state.set_pace();
        if flags.write {
            let until_close = opener.services.client.config.rdwr_lease == RdwrLease::UntilClose;
            state.machine.set_until_close(until_close);
            opener.services.dispatcher.step_locked(file, &mut state, Event::WriterOpened);
        }
        drop(state);
        if flags.read && opener.services.client.config.rwlock {
            opener.services.dispatcher.step_reader(file, Event::WriterOpened);
        }
        Ok(OpenGuard { opener, file: Some(Arc::clone(file)), flags })
    }

    fn keep(mut self) -> Arc<File> {
        self.file.take().expect("it is kept once")
    }
}

impl Drop for OpenGuard<'_> {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.opener.uncount(&file, self.flags);
        }
    }
}
