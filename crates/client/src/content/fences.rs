//! What record locks and changes of attributes need of the content of a file: unsaved bytes are committed
//! before a lock is given back, and who is given one reads the newest version (PROTOCOL 4.6).

use super::Content;
use super::file::pages::Pages;
use super::remote::system;
use crate::interrupt;
use dfs_core::attr::{Attr, SetAttr};
use dfs_core::inode_state::Event;
use dfs_core::{Code, Ino, Result};

impl Content {
    /// Commits what is unsaved before a record lock is given back, and before a change of attributes that is
    /// not left to the next commit.
    pub(crate) async fn save(&self, ino: Ino) -> Result<()> {
        match self.find(ino) {
            Some(file) => self.commit(&file).await,
            None => Ok(()),
        }
    }

    /// How often the record locks of an open file were lost.
    pub(crate) fn lock_losses(&self, ino: Ino) -> u64 {
        self.find(ino).map_or(0, |file| file.lock().lock_losses)
    }

    /// Commits all unsaved work. Tries every file, and returns the first error.
    pub(crate) async fn save_all(&self) -> Result<()> {
        let mut saved = Ok(());
        for file in self.all() {
            saved = saved.and(self.commit(&file).await);
        }
        saved
    }

    /// Makes everything that was stored through mappings so far unsaved work. Found later, it would
    /// count as a later write and move the modification time.
    ///
    /// The caller must not be serving a truncation, during which the kernel writes no page back.
    pub(crate) async fn collect_mapped_pages(&self, ino: Ino) -> Result<()> {
        let Some(file) = self.find(ino) else { return Ok(()) };
        if file.lock().read_writers > 0 {
            // The kernel writes dirty pages back before it drops them.
            self.tell_kernel(&file, 0);
            interrupt::wait(self.told(&file)).await?;
        }
        self.collect_stores(&file).await
    }

    /// A record lock was given back: whoever wrote under it has finished.
    pub(crate) fn rest(&self, ino: Ino) {
        if let Some(file) = self.find(ino) {
            self.step(&file, Event::Rested);
        }
    }

    /// A record lock was given: clean handles move to this version, and the kernel has no older pages when
    /// this returns.
    pub(crate) async fn advance(&self, attr: &Attr) {
        let Some(file) = self.find(attr.ino) else { return };
        {
            let mut state = file.lock();
            if state.view.working.version() < attr.content_ver {
                state.must_reach = attr.content_ver;
                // Nobody else can commit under our lease: the answer to a commit of ours is on its way.
                if state.machine.writable().is_none() {
                    self.announce(&file, &mut state);
                }
            } else if state.telling == 0
                && (state.pages.show(attr.content_ver) || state.shows(attr.content_ver))
            {
                return;
            }
            if state.open == 0 {
                return;
            }
            // The kernel may have pages of an older version, or of several: a program that got the lock
            // must not read them.
            state.pages = Pages::Mixed;
        }
        // Whoever reads tries again, and hears of a failure.
        if let Err(error) = self.catch_up(&file).await {
            tracing::debug!(ino = %file.ino, %error, "cannot catch up with a record lock");
        }
        self.tell_kernel(&file, 0);
        self.told(&file).await;
    }

    /// As [`advance`](Self::advance), every open file to the newest version: of a lock that stands for other
    /// files too. Fails if one cannot.
    pub(crate) async fn advance_all(&self) -> Result<()> {
        for file in self.all() {
            if file.lock().open == 0 {
                continue;
            }
            match self.current(&system(), file.ino, true, 0).await {
                // Nobody commits to what is gone.
                Err(error) if !matches!(error.code, Code::NotFound | Code::Stale) => {
                    return Err(error);
                }
                _ => self.told(&file).await,
            }
        }
        Ok(())
    }

    /// Keeps an attribute change for the next commit. True: kept, because the inode is open for writing under
    /// a grant here. `size` is never passed.
    pub(crate) fn stage_attrs(&self, ino: Ino, set: &SetAttr) -> bool {
        let Some(file) = self.find(ino) else { return false };
        let mut state = file.lock();
        if state.machine.writable().is_none() || state.machine.writers() == 0 {
            return false;
        }
        state.stage(set, self.server_time());
        self.step_locked(&file, &mut state, Event::Wrote);
        true
    }
}
