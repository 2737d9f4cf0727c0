//! Opening and closing files (PROTOCOL 4.1, 4.3).

use super::Content;
use super::commit::CommitPurpose;
use crate::config::{RdwrLease, Reads};
use crate::content::file::File;
use crate::content::file::handle::Handle;
use crate::content::file::pages::Pages;
use crate::content::file::view::View;
use crate::content::lease::Ask;
use crate::interrupt;
use crate::types::{OpenFlags, Opened};
use dfs_core::access::{Credentials, Privilege};
use dfs_core::attr::{Attr, Kind};
use dfs_core::inode_state::{Effect, Event, Held};
use dfs_core::limits::REPLY_DATA_MAX;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;

impl Content {
    /// Opens a file at its current version; for writing with the lease as the flags ask for it.
    ///
    /// Errors: `ReadOnly`; `IsDirectory`; those of waiting for the lease (`WouldBlock`, `Busy`,
    /// `Interrupted`); `AccessDenied` from the server.
    pub async fn open(&self, who: &Credentials, ino: Ino, flags: OpenFlags) -> Result<Opened> {
        if (flags.write || flags.truncate) && self.client.config.read_only {
            return Err(FsError::from(Code::ReadOnly));
        }
        self.client.session.gate().await?;
        let known = self.known(ino)?;
        let is_known = known.is_some();
        let file = match known {
            Some(file) => file,
            None => self.current(who, ino, false, data_max(flags)).await?,
        };
        let counted = Counted::new(self, &file, flags)?;
        if flags.write {
            self.open_to_write(&file, who, flags).await?;
        } else if flags.truncate {
            // Linux lets a reader truncate that may write (open(2)).
            self.set_size(who, ino, None, 0).await?;
        }
        if flags.read && is_known {
            self.current(who, ino, false, data_max(flags)).await?;
        }
        if flags.read && self.client.config.rwlock {
            let ask = ask(who, flags);
            self.read_lease(&file, &ask).await?;
        }
        let snapshot = self.snapshot(&file, flags).await?;
        interrupt::wait(self.told(&file)).await?;
        if flags.read {
            self.fetch_early(&file);
        }
        if flags.read && !flags.write {
            self.outlast_closing(&file).await;
        }
        if flags.read && flags.write && file.lock().is_passed() {
            // Once a mapping has stored something, older corruption would be mistaken for a store.
            let working = Arc::clone(&file.view().working);
            self.off_thread(move || working.check(Range::ALL)).await?;
            self.refill(&file).await?;
            // The exact changes of a newer version must be distinguishable from mapped stores.
            self.know_extents(&file, &file.view(), Range::ALL).await?;
            // The next daemon needs the checksums too, if this one is killed.
            self.persist().await;
        }
        let flags = if flags.truncate { past_pages(flags) } else { flags };
        Ok(self.opened(counted, who, flags, snapshot))
    }

    /// The non-blocking path of [`open`](Content::open) for reading a small file. On `None` the
    /// caller must use `open`, which reports any error.
    pub fn open_now(&self, who: &Credentials, ino: Ino, flags: OpenFlags) -> Option<Opened> {
        let reads = flags.read && !flags.write && !flags.truncate;
        let config = &self.client.config;
        if !reads || config.rwlock || config.reads == Reads::Snapshot {
            return None;
        }
        self.client.session.lease_left()?;
        let attr = self.client.metadata.attr(ino)?;
        if attr.kind != Kind::File || self.client.metadata.is_appended(ino) {
            return None;
        }
        let file = self.file(ino, attr.content_ver, attr.size).ok()?;
        if !self.is_current(&file, &attr) || !file.lock().is_quiet() {
            return None;
        }
        let counted = Counted::new(self, &file, flags).ok()?;
        self.fetch_early(&file);
        Some(self.opened(counted, who, flags, None))
    }

    /// Opens a file that the server just created for us, with its lease if it gave one.
    pub(crate) async fn open_created(
        &self,
        who: &Credentials,
        attr: &Attr,
        grant: Option<Held>,
        flags: OpenFlags,
    ) -> Result<Opened> {
        if let Some(held) = grant {
            let opened = self.open_new(who, attr, held, flags);
            // The lease was recalled before the reply to the create arrived.
            let is_gone = self.files().disowned.contains(&held.fence);
            if let Some(file) = self.find(attr.ino).filter(|_| is_gone) {
                self.step(&file, Event::Revoked(held.fence));
            }
            return opened;
        }
        let (file, counted) = self.count_new(attr, flags)?;
        if flags.write {
            self.open_to_write(&file, who, OpenFlags { truncate: false, ..flags }).await?;
        }
        Ok(self.opened_new(counted, who, flags))
    }

    /// Opens a new file that no other client can have opened yet, with its lease.
    pub(super) fn open_new(
        &self,
        who: &Credentials,
        attr: &Attr,
        held: Held,
        flags: OpenFlags,
    ) -> Result<Opened> {
        let (file, counted) = self.count_new(attr, flags)?;
        self.own(&file, who, held)?;
        // No other client can have requested the lease of a file that did not exist.
        file.lock().machine.step(self.now(), Event::Wanted);
        self.step(&file, Event::Granted(held));
        Ok(self.opened_new(counted, who, flags))
    }

    fn count_new(&self, attr: &Attr, flags: OpenFlags) -> Result<(Arc<File>, Counted<'_>)> {
        let file = self.file(attr.ino, attr.content_ver, attr.size)?;
        file.lock().pages = Pages::Of(attr.content_ver);
        let counted = Counted::new(self, &file, flags)?;
        Ok((file, counted))
    }

    /// The file, if it or its attributes are cached, so that no request must precede the lease.
    pub(super) fn known(&self, ino: Ino) -> Result<Option<Arc<File>>> {
        if let Some(attr) = self.client.metadata.attr(ino) {
            if attr.kind != Kind::File {
                let code =
                    if attr.kind == Kind::Directory { Code::IsDirectory } else { Code::NoDevice };
                return Err(FsError::new(code, format!("inode {ino} is not a file")));
            }
            return self.file(ino, attr.content_ver, attr.size).map(Some);
        }
        Ok(self.find(ino))
    }

    async fn open_to_write(
        &self,
        file: &Arc<File>,
        who: &Credentials,
        flags: OpenFlags,
    ) -> Result<()> {
        // Readers elsewhere must not wait for the appends to a locked file.
        let append = flags.append && !file.lock().machine.is_locked();
        let ask = Ask { append, ..ask(who, flags) };
        if !ask.append {
            self.update_append_flag(file, &ask).await?;
        }
        let lazy = flags.read && !flags.truncate && !flags.append;
        let lazy = lazy && self.client.config.rdwr_lease == RdwrLease::Try;
        if lazy {
            let attempt = Ask { nonblock: true, ..ask };
            let had = file.lock().machine.committable().is_some();
            return match self.lease(file, &attempt).await {
                Ok(()) => {
                    // The handle may never write, so until it does the lease yields to other
                    // writers.
                    if !had {
                        self.step(file, Event::Rested);
                    }
                    Ok(())
                }
                Err(e) if e.code == Code::WouldBlock => Ok(()),
                Err(e) => Err(e),
            };
        }
        self.step(file, Event::Reused);
        if flags.truncate {
            let kill_suid = !who.may(Privilege::SetId);
            self.leave_group(file.ino, || who.clone()).await?;
            return self.reshape(file, &ask, kill_suid, |working| working.truncate(0)).await;
        }
        self.lease(file, &ask).await
    }

    /// The version that a reader stays on under `reads=snapshot`. All extents are fetched now,
    /// because the server lists only those of the current version.
    async fn snapshot(&self, file: &Arc<File>, flags: OpenFlags) -> Result<Option<Arc<View>>> {
        if self.client.config.reads != Reads::Snapshot || flags.write {
            return Ok(None);
        }
        loop {
            let view = file.view();
            self.know_extents(file, &view, Range::ALL).await?;
            let _gate = file.gate.read().await;
            let mut state = file.lock();
            let whole = view.manifest().unknown(Range::ALL).is_none();
            if whole && Arc::ptr_eq(&view, &state.view) {
                state.snapshots += 1;
                if let Some(handles) = state.pins.get_mut(&view.working.version()) {
                    *handles += 1;
                }
                return Ok(Some(view));
            }
        }
    }

    fn opened(
        &self,
        counted: Counted<'_>,
        who: &Credentials,
        flags: OpenFlags,
        snapshot: Option<Arc<View>>,
    ) -> Opened {
        let file = counted.keep();
        if file.lock().machine.committable().is_none() {
            self.keep_promise(&file);
        }
        let handle = Handle::new(Arc::clone(&file), flags, who.clone(), snapshot);
        let added = self.handles.add(handle);
        self.wakes.opened.end();
        self.decide(added)
    }

    /// Like [`opened`](Content::opened), for the handle of a new file. Its close may have to send
    /// the deferred create, whatever the access mode.
    fn opened_new(&self, counted: Counted<'_>, who: &Credentials, flags: OpenFlags) -> Opened {
        Opened { flush: true, ..self.opened(counted, who, past_pages(flags), None) }
    }

    /// An open handle needs a callback promise or a hold (PROTOCOL 3.6), so both are requested if
    /// there is no promise. A file that its lease kept on an old version advances now.
    pub(crate) fn keep_promise(&self, file: &Arc<File>) {
        match self.client.metadata.attr(file.ino) {
            Some(attr) if self.is_current(file, &attr) => {}
            Some(_) => self.carry_out(file, Effect::Advance),
            None => {
                self.client.open_hold(file.ino);
                self.carry_out(file, Effect::Advance);
            }
        }
    }

    /// close(2): commits and reports the outcome of all writes.
    ///
    /// Errors: the cause of a failed commit; `Io` if the data went to the recovery area; an
    /// unreported background failure.
    pub async fn flush(&self, fh: u64) -> Result<()> {
        let settled = self.settle(fh, self.aim_of_close(fh)).await.map(drop);
        if let Ok(handle) = self.handles.get(fh) {
            let mut state = handle.file.lock();
            state.mode.closing(fh);
            state.closed |= handle.flags.write;
        }
        settled
    }

    /// fsync(2): returns when all writes survive a power loss of the servers. Errors as for
    /// [`flush`](Content::flush), and `Io` if the servers cannot confirm it.
    pub async fn fsync(&self, fh: u64) -> Result<()> {
        // A commit also flushes all earlier changes.
        if !self.settle(fh, CommitPurpose::Sync).await? {
            self.client.flush().await?;
        }
        let ino = self.handles.get(fh)?.file.ino;
        self.client.pending.refusals.report(ino, fh, self.handles.newest())
    }

    /// The size of the version that a handle reads. Errors: `BadHandle`.
    pub fn size(&self, fh: u64) -> Result<u64> {
        Ok(self.handles.get(fh)?.view().working.size())
    }

    /// Fails with `Io` if record locks of the file were lost since it was opened.
    pub fn may_lock(&self, fh: u64) -> Result<()> {
        self.handles.get(fh)?.usable(false)
    }

    /// Commits for a close or fsync. Returns whether a commit was needed.
    async fn settle(&self, fh: u64, aim: CommitPurpose) -> Result<bool> {
        let handle = self.handles.get(fh)?;
        if !handle.flags.write && !handle.file.lock().has_work() {
            return Ok(false);
        }
        // The handle may have other descriptors, for example in a child process, so the guaranteed
        // hold time continues until the kernel releases the handle.
        let sent = aim.sent();
        let committed = match self.commit_for(&handle.file, aim).await {
            Err(error) if error.code == Code::Interrupted => return Err(error),
            Err(error) => {
                handle.reported();
                return Err(error);
            }
            Ok(committed) => committed,
        };
        if !committed {
            // An empty new file still needs its create.
            self.tell_to_close(&handle.file, sent).await?;
        }
        handle.usable(handle.flags.write)?;
        handle.unreported()?;
        Ok(committed)
    }

    /// The last reference to a handle is gone. Mapped pages written after the last close are
    /// committed in the background.
    pub fn release(&self, fh: u64) -> Result<()> {
        let handle = self.handles.remove(fh)?;
        let file = Arc::clone(&handle.file);
        if let Some(view) = &handle.snapshot {
            self.unpin(&file, view);
        }
        let flags = handle.flags;
        drop(handle);
        self.closed_one(&file, fh);
        self.uncount(&file, flags);
        if !file.lock().closing {
            self.clean_up_closed(&file);
        }
        Ok(())
    }

    fn unpin(&self, file: &File, view: &Arc<View>) {
        let ver = view.working.version();
        let mut state = file.lock();
        if Arc::ptr_eq(view, &state.view) {
            state.snapshots = state.snapshots.saturating_sub(1);
        }
        if let Some(handles) = state.pins.get_mut(&ver) {
            *handles -= 1;
            if *handles == 0 {
                state.pins.remove(&ver);
                self.client.unpin(file.ino, ver);
            }
        }
    }

    fn uncount(&self, file: &Arc<File>, flags: OpenFlags) {
        let mut state = file.lock();
        state.open -= 1;
        state.strict -= u32::from(flags.strict);
        state.appenders -= u32::from(flags.append && flags.write);
        state.read_writers -= u32::from(flags.read && flags.write);
        state.set_pace();
        let last = state.open == 0;
        state.closed &= !last;
        if flags.write {
            self.step_locked(file, &mut state, Event::WriterClosed);
        }
        let stops_appending = flags.append && state.appenders == 0 && state.machine.writers() > 0;
        drop(state);
        if stops_appending {
            self.clear_append_flag(file);
        }
        if flags.read && self.client.config.rwlock {
            self.step_reader(file, Event::WriterClosed);
        }
        if last {
            self.cache.set_open(file.ino, false);
        }
    }
}

/// A write-only handle that starts from an empty file bypasses the page cache
/// (`docs/internals/design/kernel.md`).
fn past_pages(flags: OpenFlags) -> OpenFlags {
    OpenFlags { direct: flags.direct || (flags.write && !flags.read), ..flags }
}

fn ask(who: &Credentials, flags: OpenFlags) -> Ask {
    Ask {
        who: who.clone(),
        nonblock: false,
        append: flags.append,
        opened: false,
        with_data: flags.read && !flags.truncate,
    }
}

fn data_max(flags: OpenFlags) -> u32 {
    if flags.read && !flags.truncate { REPLY_DATA_MAX } else { 0 }
}

/// Counts a file as open until this guard is dropped or kept.
struct Counted<'a> {
    content: &'a Content,
    file: Option<Arc<File>>,
    flags: OpenFlags,
}

impl<'a> Counted<'a> {
    fn new(content: &'a Content, file: &Arc<File>, flags: OpenFlags) -> Result<Counted<'a>> {
        if file.lock().open == 0 {
            content.reattach(file)?;
        }
        let mut state = file.lock();
        state.open += 1;
        state.strict += u32::from(flags.strict);
        state.appenders += u32::from(flags.append && flags.write);
        state.read_writers += u32::from(flags.read && flags.write);
        state.set_pace();
        if flags.write {
            let until_close = content.client.config.rdwr_lease == RdwrLease::UntilClose;
            state.machine.set_until_close(until_close);
            content.step_locked(file, &mut state, Event::WriterOpened);
        }
        drop(state);
        if flags.read && content.client.config.rwlock {
            content.step_reader(file, Event::WriterOpened);
        }
        Ok(Counted { content, file: Some(Arc::clone(file)), flags })
    }

    fn keep(mut self) -> Arc<File> {
        self.file.take().expect("it is kept once")
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.content.uncount(&file, self.flags);
        }
    }
}

impl Content {
    /// The cache may have evicted a closed file; in that case continues with an empty one.
    fn reattach(&self, file: &Arc<File>) -> Result<()> {
        let view = file.view();
        let (ver, size) = (view.working.version(), view.working.size());
        let working = self.cache.open_file(file.ino, ver, size)?;
        self.cache.set_open(file.ino, true);
        let mut state = file.lock();
        if Arc::ptr_eq(&state.view, &view) && !Arc::ptr_eq(&view.working, &working) {
            let manifest = view.manifest().clone();
            state.view = View::new(working, manifest);
        }
        Ok(())
    }
}
