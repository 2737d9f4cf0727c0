//! Cleanup of files that are no longer open.

use crate::content::Content;
use crate::content::file::File;
use dfs_core::planted::{Fault, planted};
use dfs_core::{Code, Ino};
use std::sync::Arc;

impl Content {
    /// Starts the background cleanup of a closed file.
    pub(crate) fn clean_up_closed(&self, file: &Arc<File>) {
        let (idle, unsaved) = {
            let state = file.lock();
            (state.open == 0, state.has_work())
        };
        if unsaved || idle && !self.has_names(file.ino) {
            let (content, file) = (self.arc(), Arc::clone(file));
            self.client.runtime.spawn(async move { content.closed(&file, unsaved).await });
        }
    }

    /// After a close: commits the remaining work, or drops an unlinked inode.
    async fn closed(&self, file: &Arc<File>, unsaved: bool) {
        if self.buried(file).await {
            return;
        }
        // A writer that opened the file since may be halfway through; its data must not be
        // published.
        if unsaved && file.lock().machine.writers() == 0 {
            self.commit_in_background(file).await;
        }
    }

    /// Whether an open file without a name may get one.
    pub(crate) fn is_linkable(&self, ino: Ino) -> bool {
        self.find(ino).is_some_and(|file| file.lock().linkable)
    }

    /// Sets what [`is_linkable`](Content::is_linkable) returns.
    pub(crate) fn set_linkable(&self, ino: Ino, linkable: bool) {
        if let Some(file) = self.find(ino) {
            file.lock().linkable = linkable;
        }
    }

    /// Whether the cache shows that the inode is linked, which is nearly always the case.
    fn has_names(&self, ino: Ino) -> bool {
        let attr = self.client.metadata.attr(ino);
        !self.client.ttl().is_zero() && attr.is_some_and(|attr| attr.nlink > 0)
    }

    async fn is_orphan(&self, ino: Ino) -> bool {
        match self.client.attr(ino).await {
            Ok(attr) => attr.nlink == 0,
            Err(error) => matches!(error.code, Code::NotFound | Code::Stale),
        }
    }

    /// Drops a file that is unlinked and not open. Returns whether it did.
    pub(crate) async fn buried(&self, file: &Arc<File>) -> bool {
        let is_open = || file.lock().open > 0;
        if is_open() || !self.is_orphan(file.ino).await || is_open() {
            return false;
        }
        self.bury(file).await;
        true
    }

    /// Drops files whose last name was removed. Open or unsaved ones are dropped at their close or
    /// commit. A file that turns out to be linked is fetched again.
    pub(crate) async fn let_go(&self, removed: Vec<Ino>) {
        for ino in removed {
            match self.find(ino) {
                Some(file) => {
                    let in_use = {
                        let state = file.lock();
                        state.open > 0 || state.has_work() || state.mapped_by.is_some()
                    };
                    if !in_use {
                        self.bury(&file).await;
                    }
                }
                None => {
                    if let Err(error) = self.cache.remove(ino) {
                        tracing::debug!(%ino, %error, "a removed file stays in the cache");
                    }
                }
            }
        }
    }

    /// Drops an inode that can no longer be opened, including its unsaved bytes.
    async fn bury(&self, file: &Arc<File>) {
        let (held, pages) = {
            let state = file.lock();
            (state.machine.committable(), state.pages)
        };
        {
            let mut files = self.files();
            files.known.remove(&file.ino);
            // A server that crashes between the invalidation and the removal still has the file.
            if !planted(Fault::PagesOfRemovedKept) {
                files.pages.put(file.ino, pages);
            }
        }
        if let Err(error) = self.cache.remove(file.ino) {
            tracing::warn!(path = self.client.metadata.named(file.ino), %error, "cannot remove a deleted file from the cache");
        }
        if let Some(held) = held {
            self.disown(file.ino, held.grant, held.fence).await;
        }
        self.client.orphan_done(file.ino);
    }
}
