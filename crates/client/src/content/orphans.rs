//! Drops files that have no name and no open handle.
//!
//! The file leaves the table and the cache first. Then its lease is released, and the server is
//! notified that it may free the inode.
//!
//! Unsaved bytes are dropped only on evidence that the last name was removed. An inode that the
//! server does not know is not such evidence: its create may have been postponed or refused, or the
//! server may have been restored from a backup.

use crate::content::file::File;
use crate::content::services::Services;
use dfs_core::planted::{Fault, planted};
use dfs_core::{Code, FsError, Ino};
use std::sync::Arc;

/// Drops the local state of unlinked files.
pub(crate) struct OrphanReaper {
    services: Arc<Services>,
}

impl OrphanReaper {
    pub(crate) fn new(services: &Arc<Services>) -> Arc<OrphanReaper> {
        Arc::new(OrphanReaper { services: Arc::clone(services) })
    }

    /// Whether the cache shows that the inode is linked, which is nearly always the case.
    pub(crate) fn has_names(&self, ino: Ino) -> bool {
        !self.services.client.ttl().is_zero() && self.services.client.metadata.has_links(ino)
    }

    async fn is_orphan(&self, file: &File) -> bool {
        match self.services.client.attr(file.ino).await {
            Ok(attr) if attr.nlink == 0 => true,
            Ok(_) => {
                // The removal has failed, or the file was restored from the trash.
                file.lock().unlinked = false;
                false
            }
            Err(error) if is_unknown_inode(&error) => {
                let (unlinked, has_work) = {
                    let state = file.lock();
                    (state.unlinked, state.has_work())
                };
                // Bytes that wait for the recovery area are recorded only in the working file.
                let is_saved = !has_work && file.view().working.unsaved().is_none();
                unlinked || is_saved || planted(Fault::RefusedFileDropped)
            }
            Err(_) => false,
        }
    }

    /// Drops a file that is unlinked and not open. Returns whether it did.
    pub(crate) async fn drop_if_orphan(&self, file: &Arc<File>) -> bool {
        let is_open = || file.lock().open > 0;
        if is_open() || !self.is_orphan(file).await || is_open() {
            return false;
        }
        self.drop_orphans(std::slice::from_ref(file)).await;
        true
    }

    /// Drops files whose last name was removed. Open or unsaved ones are dropped at their close or
    /// commit. A file that turns out to be linked is fetched again.
    pub(crate) async fn drop_unlinked(&self, removed: Vec<Ino>) {
        let mut unused = Vec::new();
        for ino in removed {
            match self.services.files.find(ino) {
                Some(file) => {
                    let in_use = {
                        let state = file.lock();
                        state.open > 0 || state.has_work()
                    };
                    if !in_use {
                        unused.push(file);
                    }
                }
                None => {
                    self.services.files.forget_pages(ino);
                    // A hold outlasts the file's entry in the table.
                    self.services.client.open_dirs.release_unless_open(ino);
                    if self.services.client.is_open(ino) {
                        self.services.client.open_hold(ino); // It was opened in between.
                    }
                    if let Err(error) = self.services.cache.remove(ino) {
                        tracing::debug!(%ino, %error, "a removed file stays in the cache");
                    }
                }
            }
        }
        self.drop_orphans(&unused).await;
    }

    /// Drops inodes that can no longer be opened, including their unsaved bytes.
    async fn drop_orphans(&self, files: &[Arc<File>]) {
        let mut leases = Vec::new();
        for file in files {
            let held = file.lock().machine.committable();
            self.services.files.remove(file.ino);
            if let Err(error) = self.services.cache.remove(file.ino) {
                tracing::warn!(path = self.services.client.metadata.named(file.ino), %error, "cannot remove a deleted file from the cache");
            }
            leases.extend(held.map(|held| (file.ino, held)));
        }
        for batch in leases.chunks(self.services.remote.releases_per_call()) {
            self.services.remote.release_leases(batch).await;
        }
        files.iter().for_each(|file| self.services.client.orphan_done(file.ino));
    }
}

/// Whether the server does not have the inode, or no longer lets this client access it.
pub(crate) fn is_unknown_inode(error: &FsError) -> bool {
    matches!(error.code, Code::NotFound | Code::Stale)
}
