//! Commits the stores into files that are mapped in passthrough mode
//! (`docs/internals/design/kernel.md`).

use super::Committer;
use crate::content::file::File;
use crate::content::lease::LeaseRequest;
use crate::content::task::off_thread;
use crate::interrupt;
use dfs_core::Result;
use dfs_core::inode_state::Effect;
use dfs_core::range::Range;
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

    /// Turns the stores into a mapped file into unsaved work, under the lease like a write.
    ///
    /// Errors: those of waiting for the lease, of fetching, and of the cache's file system.
    pub(crate) async fn collect_stores(&self, file: &Arc<File>) -> Result<()> {
        let Some(creds) = file.lock().mapped_by.clone() else { return Ok(()) };
        let found = self.find_stores(file).await?;
        let lease_request =
            LeaseRequest { creds, nonblock: false, append: false, opened: true, with_data: false };
        while !self.take_stores(file, &found).await? {
            self.leases.lease(file, &lease_request).await?;
            for range in &found {
                interrupt::wait(self.versions.merge_outdated(file, *range)).await??;
            }
        }
        Ok(())
    }

    /// Like [`collect_stores`](Self::collect_stores) while the lease is being released. A merge can
    /// wait for that release, so stores in outdated pieces are left to the next commit.
    pub(super) async fn collect_stores_for_release(&self, file: &Arc<File>) -> Result<()> {
        if file.lock().mapped_by.is_none() {
            return Ok(());
        }
        let found = self.find_stores(file).await?;
        let outdated = file.view().working.outdated(Range::ALL);
        let current: Vec<Range> = found.iter().flat_map(|range| outdated.gaps(*range)).collect();
        self.take_stores(file, &current).await.map(drop)
    }

    async fn find_stores(&self, file: &Arc<File>) -> Result<Vec<Range>> {
        let view = file.view();
        let found = off_thread(&self.client, move || view.working.find_stores()).await?;
        if file.lock().lags() {
            // Corrupt bytes were dropped, and passthrough readers see them until they are replaced.
            self.dispatcher.dispatch(file, Effect::Advance);
        }
        Ok(found)
    }

    /// Journals the stores in `found`. Returns false if that first needs the lease or a merge.
    async fn take_stores(&self, file: &Arc<File>, found: &[Range]) -> Result<bool> {
        let Some(first) = found.first() else { return Ok(true) };
        {
            let _gate = file.gate.write().await;
            let working = &file.view().working;
            let is_current = found.iter().all(|range| working.outdated(*range).is_empty());
            if !is_current || !self.begin_mapped_change(file) {
                return Ok(false);
            }
            working.take_stores(found)?;
        }
        // The page cache does not have these stores.
        self.page_cache.invalidate(file, first.start);
        Ok(true)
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
