//! Invalidates the kernel's cache after a version change, and waits for that to complete.
//!
//! The kernel ignores the size in a reply that races with an invalidation of the same inode, so the
//! program would read up to the old end, or zeros (`fuse_change_attributes`, `fuse_short_read` in
//! Linux). Operations that must see the newest data (open(2), record locks; PROTOCOL 4.3 and 4.6)
//! therefore wait until no invalidation is in flight.
//!
//! The last page of a file is padded with zeros, which the kernel would expose once it learns that
//! the file has grown. The old size is therefore reported until such pages are dropped.

use crate::content::Content;
use crate::content::file::{File, State};
use crate::content::remote::system;
use crate::interrupt;
use dfs_core::Result;
use dfs_core::attr::Attr;
use dfs_core::range::Range;
use std::sync::Arc;

impl Content {
    /// Invalidates the kernel's attributes and its pages from `off` on, in the background.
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

    /// Whether `attr` cannot be shown yet to programs that have the file open.
    pub(crate) fn is_behind(&self, attr: &Attr) -> bool {
        self.find(attr.ino).is_some_and(|file| file.lock().is_behind(attr))
    }

    /// Returns when `attr` can be shown. Errors: those of fetching the data; `Interrupted`.
    pub(crate) async fn follow_up(&self, attr: &Attr) -> Result<()> {
        let file = self.current(&system(), attr.ino, true, 0).await?;
        interrupt::wait(self.told(&file)).await
    }

    /// Returns when all invalidations so far are complete. May wait for reads of this file.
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

    /// The file size that matches the kernel's pages.
    pub(crate) fn size_of_pages(&self) -> u64 {
        let moves = self.telling > 0 || self.lags();
        if moves { self.shown_size } else { self.view.working.size() }
    }
}
