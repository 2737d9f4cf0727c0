//! Maintains history: takes snapshots, thins points, expires the trash and prunes past rows
//! (`docs/internals/design/history.md`). The committer records history, and `views` reads it.

mod displacement;
mod holdings;
mod prune;
mod reclaimable;
mod retained;
mod retention;
mod snapshots;
#[doc(hidden)]
pub mod trash;
mod trash_index;

#[doc(hidden)]
pub use prune::each_past_stripe;
pub use prune::{Keep, each_stripe_of_snapshots};
#[doc(hidden)]
pub use retained::RetainedUsage;
pub use snapshots::SnapshotKind;

use super::coherence::Coherence;
use super::committer::Edit;
use super::state::{Claimant, Expendable, Shortage, State};
use crate::storage::metadata::Batch;
use crate::storage::metadata::records::{Queue, Settings, Stored, Table, Totals};
use dfs_core::{BootTime, Code, Ino, Result};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The least time between two rounds of maintenance.
const PAUSE: Duration = Duration::from_secs(3);
/// The most time between them.
const IDLE: Duration = Duration::from_secs(60);
/// The settings of a new file system.
const DEFAULTS: Settings = Settings {
    automatic: true,
    browsable: true,
    budget: 0,
    trash_days: 7,
    limits_snapshots: false,
};

/// The keeper of history.
pub struct Timeline {
    state: Arc<State>,
    coherence: Arc<Coherence>,
    started: BootTime,
    /// When points were last read.
    used: Mutex<BTreeMap<u64, BootTime>>,
    /// The largest capacity since the start. File stores that are down do not lower the budget.
    capacity: AtomicU64,
    /// What snapshots retained at the last count.
    count: Mutex<retained::Count>,
    queues: Arc<Queues>,
    /// The budget is not enforced again before this time.
    next_survey: Mutex<BootTime>,
}

/// The records that maintenance deletes in order.
#[derive(Default)]
struct Queues {
    trash: Queue,
    released: Queue,
    /// The index of the past rows of a dropped point.
    dropped: Queue,
}

impl Timeline {
    pub(super) fn start(state: &Arc<State>, coherence: &Arc<Coherence>) -> Arc<Timeline> {
        let timeline = Arc::new(Timeline {
            state: state.clone(),
            coherence: coherence.clone(),
            started: state.clock.now(),
            used: Mutex::default(),
            capacity: AtomicU64::new(0),
            count: Mutex::default(),
            queues: Arc::default(),
            next_survey: Mutex::default(),
        });
        state.expendable.get_or_init(|| Arc::downgrade(&timeline) as Weak<dyn Expendable>);
        timeline
    }

    /// Enables history and quotas if the tree has never been changed.
    pub async fn enable_if_new(&self) -> Result<()> {
        let root = self.state.store.inode(Ino::ROOT)?;
        let is_new =
            root.is_some_and(|root| root.attr.size == 0 && root.attr.ctime == root.attr.btime);
        if is_new && self.state.store.inodes()? == 1 { self.enable().await } else { Ok(()) }
    }

    /// Enables history and quotas, unless they are. Changes wait while the tree is counted.
    pub async fn enable(&self) -> Result<()> {
        let _editing = self.state.catalog.editing.lock().await;
        if self.state.catalog.tables().settings.is_none() {
            self.state.edit(Edit::Recount(Some(DEFAULTS))).await?;
            tracing::info!("history and quotas are enabled");
        }
        Ok(())
    }

    /// Counts all usage again, and returns the number of corrections.
    pub async fn recount(&self) -> Result<u64> {
        if self.state.catalog.tables().settings.is_none() {
            return Ok(0);
        }
        self.state.edit(Edit::Recount(None)).await
    }

    /// Changes the settings. Fails with `NotSupported` until history is enabled.
    pub async fn configure(&self, change: impl FnOnce(&mut Settings)) -> Result<()> {
        let editing = self.state.catalog.editing.lock().await;
        let mut settings = self.state.catalog.settings()?;
        change(&mut settings);
        let mut batch = Batch::default();
        batch.records.insert(Table::Settings.key(&[]), Some(settings.to_bytes()));
        if !settings.automatic {
            // In the same commit, as these points are wrong once changes are no longer saved.
            let tables = self.state.catalog.tables();
            retention::drop_points(&tables, tables.automatic().map(|(id, _)| id), &mut batch);
        }
        self.write(batch, Totals::default()).await?;
        drop(editing);
        // The next start learns from the latest point since when the tree has been unchanged.
        self.seal().await
    }

    async fn write(&self, batch: Batch, totals: Totals) -> Result<()> {
        if !batch.is_empty() {
            self.state.edit(Edit::Records(batch.into(), totals)).await?;
        }
        Ok(())
    }

    /// One round of maintenance.
    pub async fn maintain(&self) -> Result<()> {
        self.state.store.check_available()?;
        self.state.catalog.settings()?;
        self.save_progress().await?;
        self.thin().await?;
        self.expire().await?;
        self.prune().await?;
        self.keep_budget().await?;
        self.state.free_postponed();
        self.follow_schedules().await
    }

    /// Maintains history until the server is dropped.
    pub async fn run(self: Arc<Self>) {
        let mut counting = JoinSet::new();
        loop {
            let changed = self.state.catalog.changed.notified();
            let has_timers = {
                let tables = self.state.catalog.tables();
                !tables.points.is_empty()
                    || !tables.schedules.is_empty()
                    || tables.totals.trash != 0
            };
            if has_timers {
                drop(timeout(IDLE, changed).await)
            } else {
                changed.await
            }
            sleep(PAUSE).await;
            counting.try_join_next();
            if counting.is_empty() && !self.state.catalog.tables().quotas.is_empty() {
                counting.spawn(dfs_threads::boxed(self.clone().count_and_pause()));
            }
            if let Err(error) = Box::pin(self.maintain()).await
                && !matches!(error.code, Code::Grace(_) | Code::Retry(_) | Code::NotSupported)
            {
                tracing::warn!(%error, "cannot maintain history");
            }
        }
    }
}

impl Expendable for Timeline {
    fn free_space(
        &self,
        bytes: u64,
        shortage: Shortage,
        claimant: Claimant,
    ) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let freed = self.free(bytes, shortage, claimant).await;
            freed.inspect_err(|error| tracing::warn!(%error, "cannot free history"))
        })
    }

    fn drop_undo_snapshot(&self, bytes: u64, claimant: Claimant) -> BoxFuture<'_, Result<bool>> {
        let tables = self.state.catalog.tables();
        let mut own = tables.snapshots().filter(|(.., it)| claimant == Claimant::User(it.creator));
        let oldest = own.find(|(_, point, _)| !point.is_named()).map(|(id, ..)| id);
        Box::pin(async move {
            if oldest.is_none()
                || !self.state.history_covers(Shortage::Data, claimant, bytes).await?
            {
                return Ok(false);
            }
            tracing::warn!(bytes, "the snapshot before a restore gives way to a write");
            self.drop_where(|_| Vec::from_iter(oldest)).await
        })
    }

    fn release_unused(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            if self.state.catalog.settings().is_ok() {
                self.prune().await?;
            }
            Ok(())
        })
    }

    fn measure(&self, shortage: Shortage, claimant: Claimant, enough: u64) -> Result<u64> {
        let protected = self.protected_bytes(shortage, claimant)?;
        reclaimable::measure(&self.state, shortage, (claimant, protected), enough)
    }
}
