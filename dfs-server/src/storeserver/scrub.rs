//! Background scrubbing: finds corrupt replicas before a reader does and repairs them from intact
//! ones.

use super::fetch::Fetcher;
use super::gossip::ClusterView;
use super::local::LocalReplicas;
use super::names::Name;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The period in which every replica is read once.
const ROUND: Duration = Duration::from_secs(14 * 24 * 3600);
/// The read rate in bytes per second; raised if a round would otherwise take too long.
const RATE: u64 = 8 << 20;
/// A smaller replica counts as this many bytes, because opening it costs as much.
const REPLICA_COST_MIN: u64 = 64 << 10;
/// The retry delay for a replica that could not be repaired.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The number of such replicas that are tracked.
const CORRUPT_MAX: usize = 10_000;
/// The key under which the scrub position is persisted.
const POSITION_KEY: &str = "scrubbed";

/// Reads all replicas at a limited rate.
pub(super) struct Scrubber<'a> {
    pub(super) local: &'a Arc<LocalReplicas>,
    pub(super) view: &'a ClusterView,
    pub(super) fetcher: &'a Fetcher,
}

impl Scrubber<'_> {
    /// Scrubs all replicas repeatedly until the process ends.
    pub(super) async fn run(&self) {
        let mut corrupt = Vec::new();
        // A store that never had peers removes objects differently and has no source for repairs.
        while self.view.alive().is_empty() {
            sleep(RETRY_DELAY).await;
        }
        loop {
            let next = Instant::now() + ROUND;
            if let Err(error) = self.scrub(&mut corrupt).await {
                tracing::error!(%error, "cannot scrub the replicas");
            }
            while !corrupt.is_empty() && Instant::now() < next {
                sleep(RETRY_DELAY).await;
                for name in std::mem::take(&mut corrupt) {
                    self.check(name, &mut corrupt).await;
                }
            }
            sleep_until(next).await;
        }
    }

    /// Scrubs from the persisted position to the end.
    async fn scrub(&self, corrupt: &mut Vec<ObjectName>) -> Result<()> {
        let (count, bytes) = self.local.spawn_blocking(|local| local.copies.totals()).await?;
        let rate = RATE.max((bytes + count * REPLICA_COST_MIN) / ROUND.as_secs());
        loop {
            let page = self.local.spawn_blocking(|local| {
                let after =
                    String::from_utf8(local.copies.noted(POSITION_KEY)?).unwrap_or_default();
                local.copies.page(&after)
            });
            let page = page.await?;
            let last = page.last().map(|copy| copy.name.clone()).unwrap_or_default();
            for copy in page.iter().filter(|copy| !copy.tombstone) {
                let Ok(Name::Object(name)) = Name::parse(&copy.name) else { continue };
                self.check(name, corrupt).await;
                sleep(Duration::from_secs_f64(copy.len.max(REPLICA_COST_MIN) as f64 / rate as f64))
                    .await;
            }
            let is_over = self.local.spawn_blocking(move |local| {
                // A restart that resumed behind the last replica would skip a whole round.
                let is_over = last.is_empty() || local.copies.page(&last)?.is_empty();
                local.copies.note(POSITION_KEY, if is_over { &[] } else { last.as_bytes() })?;
                Ok(is_over)
            });
            if is_over.await? {
                return Ok(());
            }
        }
    }

    async fn check(&self, name: ObjectName, corrupt: &mut Vec<ObjectName>) {
        let verified = self.local.spawn_blocking(move |local| {
            if local.holds(name)? { local.objects.verify(name) } else { Ok(()) }
        });
        match verified.await {
            Err(FsError { code: Code::BadChecksum | Code::NotFound, .. }) => {}
            Err(error) => return tracing::error!(%error, "cannot read a replica"),
            Ok(()) => return,
        }
        if let Err(error) = self.fetcher.repair_object(name).await {
            tracing::error!(%error, "cannot repair a corrupt replica: no intact replica is available");
            if corrupt.len() < CORRUPT_MAX {
                corrupt.push(name);
            }
        }
    }
}
