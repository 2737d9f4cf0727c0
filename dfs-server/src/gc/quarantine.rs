//! Restores and expires the quarantined replicas of one store.

use super::Storage;
use crate::nameserver::NameServer;
use crate::nameserver::data::references::COUNTS_MAX;
use crate::storage::objects::Totals;
use dfs_core::Result;
use dfs_core::collect::{Quarantined, Release, release};
use std::sync::Arc;
use std::time::Duration;

/// The result of a [`review`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Outcome {
    /// Replicas that stay in quarantine.
    pub kept: Totals,
    /// Replicas that were deleted.
    pub purged: Totals,
}

/// Restores the replicas that files need, and deletes unreferenced ones that are older than
/// `retention`. Nothing is deleted if `retention` is `None`.
pub async fn review(
    server: &Arc<NameServer>,
    storage: &dyn Storage,
    store: &str,
    retention: Option<Duration>,
    dry_run: bool,
) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    for page in storage.quarantined(store).await?.chunks(COUNTS_MAX) {
        let names: Vec<_> = page.iter().map(|(entry, _)| entry.name).collect();
        let lacking = storage.lack_replicas(names.clone()).await?;
        let holds = server.references.holds(names).await?;
        // A store that registers can reveal a rollback at any time.
        let retention = retention.filter(|_| !server.history.is_deletion_suspended());
        let (mut restore, mut purge) = (Vec::new(), Vec::new());
        for ((&(entry, age), holds), lacks_replicas) in page.iter().zip(holds).zip(lacking) {
            let replica = Quarantined { is_referenced: holds.is_referenced(), lacks_replicas, age };
            match release(replica, retention) {
                Release::Keep => outcome.kept.add(entry.bytes),
                Release::Restore => restore.push(entry),
                Release::Purge => {
                    outcome.purged.add(entry.bytes);
                    purge.push(entry);
                }
            }
        }
        if !dry_run && !restore.is_empty() {
            tracing::info!(store, objects = restore.len(), "restoring objects from quarantine");
            storage.restore(store, restore).await?;
        }
        if !dry_run && !purge.is_empty() {
            // Fails if another leader has taken over.
            server.history.checkpoint().await.map(drop).or_else(|error| match error.code {
                dfs_core::Code::NoSpace => Ok(()),
                _ => Err(error),
            })?;
            tracing::info!(store, objects = purge.len(), "deleting objects from quarantine");
            storage.purge(store, purge).await?;
        }
    }
    Ok(outcome)
}
