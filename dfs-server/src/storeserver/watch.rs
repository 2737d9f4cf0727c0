//! Follows `/leader` and `/minver` in ZooKeeper (PROTOCOL 6.8).
//!
//! A change of either causes a heartbeat. Without authentication the store also applies `/minver`
//! itself, if the ZooKeeper path belongs to its file system. With authentication ZooKeeper is not
//! trusted, and only the leader's reply counts.

use super::binding::Binding;
use super::local::LocalReplicas;
use super::names::VERSION_MAX;
use crate::storage::identity;
use dfs_core::Result;
use dfs_oracle::Published;
use std::sync::Arc;
use std::time::Duration;

/// The delay between attempts to reach ZooKeeper.
const PAUSE: Duration = Duration::from_secs(1);
/// The minimum interval between reads, which bounds the load that a flapping node causes.
const READ_INTERVAL: Duration = Duration::from_millis(50);

/// Watches until the process ends. Returns immediately for a store without ZooKeeper.
pub(super) async fn keep_watching(local: &Arc<LocalReplicas>, binding: &Binding) {
    let Some(lookup) = local.reporter.lookup() else { return };
    let mut last = Published::default();
    loop {
        let (published, watch) = match Box::pin(lookup.watch()).await {
            Ok(watched) => watched,
            Err(error) => {
                tracing::debug!(%error, "cannot watch ZooKeeper");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        if let Err(error) = apply_published(local, binding, &published).await {
            tracing::error!(%error, "cannot apply /minver");
        }
        if (&published.leader, published.minver) != (&last.leader, last.minver) {
            local.reporter.note_zookeeper_change(published.leader.clone());
        }
        last = published;
        watch.changed().await;
        tokio::time::sleep(READ_INTERVAL).await;
    }
}

async fn apply_published(
    local: &Arc<LocalReplicas>,
    binding: &Binding,
    published: &Published,
) -> Result<()> {
    let Some(minver) = published.minver.filter(|minver| (1..=VERSION_MAX).contains(minver)) else {
        return Ok(());
    };
    let owner = published.identity.as_deref();
    let owner = owner.and_then(|text| identity::decode(text, "ZooKeeper"));
    let is_own = owner.zip(binding.identity()).is_some_and(|(owner, own)| owner.id == own.id);
    if !is_own || local.reporter.peers().is_encrypted() {
        return Ok(());
    }
    local.spawn_blocking(move |local| local.raise(minver)).await.map(drop)
}
