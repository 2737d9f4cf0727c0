//! Garbage collection: the only code of a name server that deletes the last replica of an object
//! (`docs/admin/safety.md`).
//!
//! `garbage` deletes the objects of the garbage queue, at a cost that follows the rate of change.
//! `audit` is the slow pass over everything: it recounts references, and quarantines objects that
//! no record explains. `quarantine` restores and expires those. `dfs_core::collect` decides, and a
//! [`Storage`] acts.
//!
//! Nothing is deleted before the first recount agrees with the stored counts, during the grace
//! period, or while deletion is suspended. One pass runs at a time, under the lock of `state`.

mod audit;
mod bucket;
mod garbage;
pub mod quarantine;
mod schedule;
mod storage;
#[cfg(test)]
mod tests;

pub use bucket::BucketStorage;
pub(crate) use storage::collect;
pub use storage::{LocalStorage, Storage, is_short};

use crate::bucket::Mirror;
use crate::identity::IdentityRecords;
use crate::nameserver::NameServer;
use crate::storage::objects::Totals;
use dfs_core::collect::Suspects;
use dfs_core::{FsError, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// How long objects stay in quarantine by default.
pub const QUARANTINE_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// The garbage collector of a name server.
pub struct Collector {
    server: Arc<NameServer>,
    storage: Arc<dyn Storage>,
    records: Option<IdentityRecords>,
    retention: Duration,
    state: tokio::sync::Mutex<Suspects>,
    counts: Mutex<Counts>,
}

/// The result of the last recount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Counts {
    /// There has been none yet.
    Pending,
    /// It agreed with the stored counts.
    Verified,
    /// This many stored counts are wrong.
    Wrong(usize),
    /// The metadata could not be read.
    Failed(FsError),
}

/// An administrator's request to collect now.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request {
    /// Change nothing, only count.
    pub dry_run: bool,
    /// Expire the whole quarantine.
    pub purge_quarantine: bool,
}

/// The result of a [`Request`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Garbage that was deleted.
    pub removed: Totals,
    /// Objects without references that are still in service.
    pub waiting: Totals,
    /// All objects that are still in service.
    pub kept: u64,
    /// Quarantined replicas that were deleted.
    pub purged: Totals,
    /// Replicas that are in quarantine afterwards.
    pub quarantined: Totals,
}

impl Collector {
    /// The collector of a single server without witnesses.
    pub fn local(server: Arc<NameServer>) -> Arc<Collector> {
        let storage = Arc::new(LocalStorage::new(server.clone()));
        Collector::new(server, storage, None, QUARANTINE_RETENTION)
    }

    /// A collector for the objects in `storage`, which publishes checkpoints to `records` and
    /// keeps quarantined objects for `retention`.
    pub fn new(
        server: Arc<NameServer>,
        storage: Arc<dyn Storage>,
        records: Option<IdentityRecords>,
        retention: Duration,
    ) -> Arc<Collector> {
        let (state, counts) = (Default::default(), Mutex::new(Counts::Pending));
        Arc::new(Collector { server, storage, records, retention, state, counts })
    }

    /// Must complete before clients are served: publishes this start, and on a single server
    /// restores quarantined objects that the metadata refers to.
    pub async fn prepare(&self) -> Result<()> {
        self.publish().await;
        if self.server.objects.is_shared() {
            // A cluster does the rest for each store when it registers.
            return Ok(());
        }
        let is_suspended = self.server.history.is_deletion_suspended();
        if is_suspended {
            let stored = self.storage.inventory().await?.into_iter().map(|(name, _)| name);
            let quarantined = self.storage.quarantined("").await?.into_iter().map(|e| e.0.name);
            let highest = stored.chain(quarantined).map(|name| name.born).max();
            self.server.uploads.skip_versions(highest.unwrap_or(0)).await?;
        }
        if self.quarantine_totals()?.objects > 0 {
            // A failed recount is reported by `dfs health`; the existing counts still help.
            let _ = self.recount(false).await;
            quarantine::review(&self.server, &*self.storage, "", None, false).await?;
        }
        Ok(())
    }

    /// Collects garbage and audits all objects now. Fails with `Grace` while clients or file
    /// stores have yet to report after a restart.
    pub async fn collect_now(&self, request: Request) -> Result<Report> {
        let mut suspects = self.state.lock().await;
        self.is_ready()?;
        if !request.dry_run {
            self.server.uploads.interrupted.clear();
        }
        let mut report = self.audit(&mut suspects, request).await?;
        let pass = self.collect_garbage(self.storage.is_space_short(), request.dry_run).await?;
        report.removed = pass.removed;
        report.waiting.objects += pass.waiting.objects;
        report.waiting.bytes += pass.waiting.bytes;
        report.kept = report.kept.saturating_sub(pass.removed.objects);
        Ok(report)
    }

    /// The result of the last recount.
    pub fn counts(&self) -> Counts {
        self.counts.lock().clone()
    }

    /// Why nothing may be deleted until an administrator acts, with the remedy.
    pub fn obstacle(&self) -> Option<(String, &'static str)> {
        if self.server.history.may_change().is_err() {
            return Some(("this server does not own its bucket".into(), "see the check `bucket`"));
        }
        if self.server.history.is_deletion_suspended() {
            let remedy =
                "put the right metadata in place if it is not, then run `dfs gc --accept-history`";
            return Some(("the metadata was rolled back or replaced".into(), remedy));
        }
        match self.counts() {
            Counts::Pending | Counts::Verified => None,
            Counts::Wrong(count) => {
                Some((format!("{count} reference counts are wrong"), "run `dfs fsck --repair`"))
            }
            Counts::Failed(error) => {
                Some((format!("cannot recount references: {error}"), "run `dfs fsck`"))
            }
        }
    }

    /// The size of the quarantine.
    pub fn quarantine_totals(&self) -> Result<Totals> {
        self.storage.quarantine_totals()
    }

    /// The mirror of the metadata, if the objects are in a bucket.
    pub(crate) fn mirror(&self) -> Option<&Arc<Mirror>> {
        self.storage.mirror()
    }

    fn may_delete(&self) -> bool {
        let history = &self.server.history;
        history.may_change().is_ok()
            && !history.is_deletion_suspended()
            && self.counts() == Counts::Verified
    }

    fn is_ready(&self) -> Result<()> {
        self.server.uploads.knows_uploads().and_then(|()| self.storage.is_ready())
    }

    /// Makes all commits durable, and tells the witnesses. A leader that was fenced fails here,
    /// before it deletes anything.
    async fn checkpoint(&self) -> Result<()> {
        match self.server.history.checkpoint().await {
            Ok(_) => self.publish().await,
            // A full disk must not prevent the deletions that free it.
            Err(error) if error.code == dfs_core::Code::NoSpace => self.server.flush().await?,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// A witness that cannot be written keeps an older position, which only weakens detection.
    async fn publish(&self) {
        let Some(records) = &self.records else { return };
        let (identity, file) = (self.server.history.identity(), records.file());
        let local = self.server.blocking(move |_| file.write(identity)).await;
        if let Err(error) = records.publish_shared(identity).await.and(local) {
            tracing::warn!(%error, "cannot record the position of the file system");
        }
    }
}

// Items of earlier releases.
#[allow(deprecated)]
#[doc(hidden)]
pub use crate::nameserver::needed::mark;
