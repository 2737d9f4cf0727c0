//! Cache coherence for record locks and attribute changes: unsaved bytes are committed before a
//! lock is released, and a new lock holder reads the newest version (PROTOCOL 4.6).

use super::Content;
use crate::content::commit::sqlite_journal;
use crate::content::file::handle::WritePosition;
use crate::content::file::pages::Pages;
use crate::content::file::{File, State};
use crate::content::remote::system;
use crate::interrupt;
use dfs_core::attr::{Attr, SetAttr};
use dfs_core::inode_state::Event;
use dfs_core::range::Range;
use dfs_core::{Code, Ino, Result};

impl Content {
    /// Commits unsaved work before a record lock is released, or before an attribute change that is
    /// not staged for the next commit.
    pub(crate) async fn save(&self, ino: Ino) -> Result<()> {
        match self.services.files.find(ino) {
            Some(file) => self.committer.commit(&file).await,
            None => Ok(()),
        }
    }

    /// Commits the work that must reach the server before a write in strict mode.
    pub(crate) async fn save_before_strict(&self, file: &File, at: WritePosition) -> Result<()> {
        if at == WritePosition::Offset(0) {
            self.save_dependents(file.ino).await?;
        }
        sqlite_journal::before_strict_write(&self.committer, file).await
    }

    /// Commits the work that depends on a file, before its content or one of its names is removed.
    pub(crate) async fn save_dependents(&self, ino: Ino) -> Result<()> {
        sqlite_journal::before_end(&self.committer, ino).await
    }

    /// Commits a file that is about to replace another or to get its first name, so that no client
    /// sees it without its data. Fails if refused data is in the recovery area, and the file was not
    /// rewritten here since.
    pub(crate) async fn save_replacement(&self, ino: Ino) -> Result<()> {
        self.tokens.save_complete(ino).await?;
        self.collect_mapped_pages(ino).await?;
        // A close has sent the data of a new file, and the rename follows that request.
        let is_sent = self.services.client.pending.creates.has(ino) || self.is_close_in_flight(ino);
        let is_sent = is_sent && !self.has_writers(ino);
        let file = self.services.files.find(ino);
        let is_due = |state: &State| state.may_lack_space() || !is_sent;
        if file.is_some_and(|file| is_due(&file.lock())) {
            self.save(ino).await?;
        }
        self.rescuer.check_not_refused(ino)
    }

    /// Whether a close has sent all writes to a file, and the reply is outstanding.
    pub(crate) fn is_close_in_flight(&self, ino: Ino) -> bool {
        let is_latest = |state: &State| {
            state.closing > 0 && state.sent_write.is_some() && state.sent_write == state.written_at
        };
        self.services.files.find(ino).is_some_and(|file| is_latest(&file.lock()))
            && self.services.client.pending.queue.is_unanswered(ino)
    }

    /// Whether [`save_replacement`](Self::save_replacement) has anything to do for any file.
    pub(crate) fn has_unsaved_data(&self) -> bool {
        let may_be_dirty = |state: &State| state.has_work() || state.read_writers > 0;
        self.rescuer.has_conflicts()
            || self.tokens.has_files()
            || self.services.files.all().iter().any(|file| may_be_dirty(&file.lock()))
    }

    /// Commits all unsaved work. Tries every file, and returns the first error.
    pub(crate) async fn save_all(&self) -> Result<()> {
        let mut saved = Ok(());
        for file in self.services.files.all() {
            saved = saved.and(self.committer.commit(&file).await);
        }
        saved
    }

    /// Makes everything that was stored through mappings so far unsaved work. Found later, it would
    /// count as a later write and move the modification time.
    ///
    /// The caller must not be serving a truncation, during which the kernel writes no page back.
    pub(crate) async fn collect_mapped_pages(&self, ino: Ino) -> Result<()> {
        let Some(file) = self.services.files.find(ino) else { return Ok(()) };
        if file.lock().read_writers > 0 {
            // The kernel writes dirty pages back before it drops them.
            self.services.page_cache.invalidate(&file, 0);
            interrupt::wait(file.wait_for_invalidations()).await?;
        }
        Ok(())
    }

    /// Makes the kernel write back the stores through mappings in `range`, before its lock is
    /// released. That needs the pages to be dropped, so the rest of the file is left alone.
    pub(crate) async fn write_back_pages(&self, ino: Ino, range: Range) {
        self.tokens.write_back_pages(ino, range).await;
        let Some(file) = self.services.files.find(ino) else { return };
        let range = range.intersect(Range::new(0, file.view().working.size()));
        if !range.is_empty() && file.lock().read_writers > 0 {
            self.services.page_cache.invalidate_range(&file, range);
            file.wait_for_invalidations().await;
        }
    }

    /// Signals that a record lock was released, so the writes under it are finished.
    pub(crate) fn end_locked_writes(&self, ino: Ino) {
        if let Some(file) = self.services.files.find(ino) {
            self.services.dispatcher.step(&file, Event::Rested);
        }
    }

    /// After a record lock is granted, moves clean handles to this version. On return the kernel
    /// has no older pages.
    pub(crate) async fn advance(&self, attr: &Attr) {
        let Some(file) = self.services.files.find(attr.ino) else { return };
        {
            let mut state = file.lock();
            if state.view.working.version() < attr.content_ver {
                state.must_reach = attr.content_ver;
                // No other client can commit under our lease, so the reply to our own commit is
                // due.
                if state.machine.writable().is_none() {
                    self.services.dispatcher.announce(&file, &mut state);
                }
            } else if state.invalidations == 0
                && (state.pages.show(attr.content_ver) || state.shows(attr.content_ver))
            {
                return;
            }
            if state.open == 0 {
                return;
            }
            // The kernel may have pages of an older version, or of several: a program that got the
            // lock must not read them.
            state.pages = Pages::Mixed;
        }
        // A reader retries and gets the error itself.
        if let Err(error) = self.revalidator.catch_up(&file).await {
            tracing::debug!(ino = %file.ino, %error, "cannot catch up with a record lock");
        }
        self.services.page_cache.invalidate(&file, 0);
        file.wait_for_invalidations().await;
    }

    /// Like [`advance`](Self::advance) for every open file, because a lock may stand for any of
    /// them. Only files without a promise cost a request.
    pub(crate) async fn advance_all(&self) {
        for file in self.services.files.all() {
            if !file.lock().has_readers() {
                continue;
            }
            match self.revalidator.current(&system(), file.ino, true, 0).await {
                // A deleted file gets no new versions.
                Err(error) if !matches!(error.code, Code::NotFound | Code::Stale) => {
                    // It may be unrelated to the lock. A reader retries and gets the error itself.
                    tracing::debug!(ino = %file.ino, %error, "cannot catch up with a record lock");
                    let mut state = file.lock();
                    state.must_reach = state.must_reach.max(state.view.working.version() + 1);
                    drop(state);
                    self.services.page_cache.invalidate_unchanged(&file, Range::ALL);
                }
                _ => {}
            }
            file.wait_for_unblocked_invalidations().await;
        }
    }

    /// Stages an attribute change for the next commit, if the inode is open for writing under a
    /// grant. Returns whether it did. `size` is never passed.
    pub(crate) fn stage_attrs(&self, ino: Ino, set: &SetAttr) -> bool {
        let Some(file) = self.services.files.find(ino) else { return false };
        let mut state = file.lock();
        if state.machine.writable().is_none() || state.machine.writers() == 0 {
            return false;
        }
        state.stage(set, self.services.client.session.server_time());
        self.services.dispatcher.step_locked(&file, &mut state, Event::Wrote);
        true
    }
}
