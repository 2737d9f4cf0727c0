//! Making what was written durable.

use super::Vfs;
use crate::client::lock_holders;
use crate::pending::creates::PendingCreate;
use dfs_core::{Ino, Result};
use std::sync::Arc;

impl Vfs {
    /// Makes every change of a directory wait until it is durable, as the mount option `dirsync`
    /// does.
    pub fn set_dirsync(&self) {
        self.client.pending.set_synchronous();
    }

    /// close(2): commits the unsaved work and reports the outcome.
    ///
    /// Errors: `NoSpace`, `QuotaExceeded`: the bytes stay cached and are retried; `Io`: they are in
    /// the recovery area; `Interrupted`: the commit continues.
    pub async fn flush(&self, fh: u64) -> Result<()> {
        self.flush_strict(fh).await?;
        self.content.flush(fh).await?;
        // The handle is the owner of its open file's locks, which end too late for a report.
        let handle = self.content.services.files.handles.get(fh);
        handle.map_or(Ok(()), |handle| self.check_stores(handle.file.ino, fh))
    }

    /// fsync(2) and fdatasync(2): returns when the servers hold everything. Errors as
    /// [`flush`](Vfs::flush); each failure in the background is reported once per handle.
    pub async fn fsync(&self, fh: u64) -> Result<()> {
        match self.fsync_strict(fh).await {
            Some(synced) => synced?,
            None => self.content.fsync(fh).await?,
        }
        // A shell ignores the error of a close, so a former holder learns of the loss here.
        let handle = self.content.services.files.handles.get(fh);
        handle.map_or(Ok(()), |handle| lock_holders::check(&self.client, &[handle.file.ino]))
    }

    /// fsync(2) of the directory `dir` through the handle `fh`: returns when every acknowledged
    /// namespace change is durable.
    ///
    /// Errors: `Io`, `NoSpace` or `QuotaExceeded` if the server refused such a change of `dir`.
    pub async fn fsync_directory(&self, dir: Ino, fh: u64) -> Result<()> {
        self.flush_names(self.client.pending.creates.within(dir)).await?;
        let newest = self.dirs.newest();
        self.client.pending.report(dir, fh, newest)
    }

    /// As [`fsync_directory`](Vfs::fsync_directory), for all directories.
    pub async fn fsyncdir(&self) -> Result<()> {
        self.flush_names(self.client.pending.creates.all()).await?;
        self.client.pending.report_all()
    }

    /// syncfs(2): returns when all files and names are durable. Errors as [`fsync`](Vfs::fsync) and
    /// [`fsyncdir`](Vfs::fsyncdir).
    pub async fn syncfs(&self) -> Result<()> {
        let saved = self.content.save_all().await;
        let saved = saved.and(self.content.tokens.flush_all().await);
        saved.and(self.fsyncdir().await)
    }

    /// Makes all changes of names durable. Fails if one of these new files cannot be created yet.
    async fn flush_names(&self, created: Vec<Arc<PendingCreate>>) -> Result<()> {
        self.client.flush().await?;
        // The flush has tried each of them, and ignores those that the server postponed.
        for ino in created.iter().map(|file| file.reserved.ino) {
            if self.client.pending.creates.has(ino) {
                self.content.sender.send_create(ino).await?;
                self.client.flush().await?;
            }
        }
        Ok(())
    }
}
