//! Commits the stores into files that are mapped in passthrough mode
//! (`docs/internals/design/kernel.md`).

use super::Committer;
use crate::content::file::File;
use crate::content::lease::LeaseRequest;
use crate::content::task::off_thread;
use dfs_core::Result;
use dfs_core::inode_state::Effect;
use std::sync::Arc;

impl Committer {
    /// Commits what was stored into mapped files, in the background.
    pub(crate) fn commit_mapped(self: &Arc<Self>) {
        for ino in self.passthrough.mapped_files() {
            let Some(file) = self.files.find(ino) else {
                self.passthrough.forget_mapped(ino);
                continue;
            };
            if self.passthrough.try_end_stores(&file) {
                self.clean_up_closed(&file);
            } else if file.commit_queue.try_lock().is_ok() {
                // Otherwise the previous commit is still running.
                self.dispatcher.dispatch(&file, Effect::Commit);
            }
        }
    }

    /// Turns the stores into a mapped file into unsaved work, under the lease like a write. Also
    /// works while the lease is being released.
    ///
    /// Errors: those of waiting for the lease, and of the cache's file system.
    pub(crate) async fn collect_stores(&self, file: &Arc<File>) -> Result<()> {
        let Some(creds) = file.lock().mapped_by.clone() else { return Ok(()) };
        let view = file.view();
        let found = off_thread(&self.client, move || view.working.find_stores()).await?;
        if file.lock().lags() {
            // Corrupt bytes were dropped, and passthrough readers see them until they are replaced.
            self.dispatcher.dispatch(file, Effect::Advance);
        }
        let Some(first) = found.first() else { return Ok(()) };
        let lease_request =
            LeaseRequest { creds, nonblock: false, append: false, opened: true, with_data: false };
        loop {
            {
                let _gate = file.gate.write().await;
                if self.begin_mapped_change(file) {
                    file.view().working.take_stores(&found)?;
                    break;
                }
            }
            self.leases.lease(file, &lease_request).await?;
        }
        // The page cache does not have these stores.
        self.page_cache.invalidate(file, first.start);
        Ok(())
    }

    /// Marks the file as dirty for stores through a mapping, even while the lease is being
    /// released. Returns false if there is no lease.
    fn begin_mapped_change(&self, file: &Arc<File>) -> bool {
        let mut state = file.lock();
        if state.machine.committable().is_none() {
            return false;
        }
        self.dispatcher.mark_written(file, &mut state);
        true
    }
}
