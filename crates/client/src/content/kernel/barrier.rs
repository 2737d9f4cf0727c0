//! Telling the kernel that a file moved, and waiting until it has heard.
//!
//! A reply with attributes or bytes that meets a notification about the same inode counts as overtaken:
//! the kernel keeps the size it had, and the program that asked reads up to an old end, or zeros up to
//! it (`fuse_change_attributes`, `fuse_short_read` in Linux). So whoever is owed the newest content
//! (open(2), a record lock, PROTOCOL 4.3 and 4.6) goes on only when nothing is under way.
//!
//! A page that was read at the end of a file has zeros behind it. The kernel would show them as soon as it
//! hears that the file has grown: it hears of a new size only when such pages are gone, and until then
//! that the file is as it was.

use crate::content::Content;
use crate::content::file::{File, State};
use crate::content::remote::system;
use crate::interrupt;
use dfs_core::Result;
use dfs_core::attr::Attr;
use dfs_core::range::Range;
use std::sync::Arc;

impl Content {
    /// Makes the kernel forget attributes, and pages from `off` on, in the background.
    pub(crate) fn tell_kernel(&self, file: &Arc<File>, off: u64) {
        file.lock().telling += 2;
        let done = || {
            let file = Arc::clone(file);
            Box::new(move || {
                file.lock().telling -= 1;
                file.changed.notify_waiters();
            })
        };
        self.client.kernel.forget_pages(file.ino, Range::new(off, u64::MAX), done());
        self.client.kernel.forget_attr(file.ino);
        self.client.kernel.forget_entries(Vec::new(), Vec::new(), done());
    }

    /// Whether programs that have the file open cannot be shown yet what `attr` says of it.
    pub(crate) fn is_behind(&self, attr: &Attr) -> bool {
        self.find(attr.ino).is_some_and(|file| file.lock().is_behind(attr))
    }

    /// Returns when they can. Errors: those of asking for the content; `Interrupted`.
    pub(crate) async fn follow_up(&self, attr: &Attr) -> Result<()> {
        let file = self.current(&system(), attr.ino, true, 0).await?;
        interrupt::wait(self.told(&file)).await
    }

    /// Returns when the kernel has heard of every move so far. May wait for reads of this file.
    pub(crate) async fn told(&self, file: &File) {
        file.wait_until(|state| state.telling == 0).await;
    }
}

impl State {
    /// See [`Content::is_behind`].
    pub(crate) fn is_behind(&self, attr: &Attr) -> bool {
        let ours = self.machine.committable().is_some() || self.machine.is_dirty();
        let moves = self.telling > 0 || self.view.working.version() != attr.content_ver;
        self.open > self.strict && !ours && (moves || self.lags())
    }

    /// How large the file is as far as the kernel has its pages.
    pub(crate) fn size_of_pages(&self) -> u64 {
        let moves = self.telling > 0 || self.lags();
        if moves { self.shown_size } else { self.view.working.size() }
    }
}
