//! Deletes the earlier bases and their logs. A failed deletion is repeated without a new base,
//! which a bucket that refuses deletions would keep too.

use super::Mirror;
use super::base::is_complete;
use dfs_bucket::{Catalog, Generation};
use dfs_core::Result;

/// The name of the task among the failures.
pub(super) const PRUNING: &str = "pruning";

impl Mirror {
    /// Fails only if the bucket is not known to have the new base. The caller has locked `bases`.
    pub(super) async fn prune_after_base(&self, kept: &Generation) -> Result<()> {
        let catalog = self.list_with(kept).await?;
        let pruned = self.prune(&catalog, kept).await;
        let failures = &mut self.progress.lock().failures;
        match pruned {
            Ok(()) => drop(failures.remove(PRUNING)),
            Err(error) => {
                failures.insert(PRUNING, error);
                self.pruning_wanted.notify_one();
            }
        }
        Ok(())
    }

    /// Repeats the deletion after the last base, unless a later base will do it.
    pub(super) async fn prune_again(&self) -> Result<()> {
        let begun = self.bases.lock().await;
        let last = self.last_base.lock().clone();
        let Some(kept) = last.filter(|it| it.id().number == *begun) else { return Ok(()) };
        if self.require_base().is_err() {
            return Ok(());
        }
        self.prune(&self.list_with(&kept).await?, &kept).await
    }

    /// Lists the metadata, and confirms that it has `kept` and that this server still owns it.
    async fn list_with(&self, kept: &Generation) -> Result<Catalog> {
        let catalog = Catalog::read(&self.volume).await?;
        let owner = self.confirm_owner().await?;
        if !is_complete(&catalog, kept) {
            self.lose_base();
            fail!(Io, "the bucket does not list the metadata that was just written to it");
        }
        self.check_earlier_owners(&catalog, owner).await.map(|()| catalog)
    }

    /// After a rollback, the earlier generations may hold the newer metadata, and stay.
    async fn prune(&self, catalog: &Catalog, kept: &Generation) -> Result<()> {
        if self.server.history.is_deletion_suspended() {
            return Ok(());
        }
        catalog.prune(&self.volume, kept.id().owner, std::slice::from_ref(kept)).await
    }
}
