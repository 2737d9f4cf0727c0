//! A name server whose file data is in a bucket (`docs/internals/design/bucket.md`).
//!
//! `binding` decides at the start whether the metadata belongs to the bucket, and whether this
//! server owns it. The [`Mirror`] of an owner copies the metadata to the bucket: `log` sends the
//! changes, `base` sends complete copies, `prune` deletes the earlier ones, and `schedule` decides
//! when.

mod base;
pub mod binding;
mod log;
mod prune;
mod schedule;

use crate::nameserver::NameServer;
use crate::storage::objects::BucketObjects;
use dfs_bucket::{Claim, EndMarker, Generation, Owner, Traffic, Volume};
use dfs_core::extent::ObjectName;
use dfs_core::planted::{Fault, planted};
use dfs_core::{Code, FsError, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::Instant;

pub(crate) const DESCRIPTORS_REPAIRED: &str =
    "`dfs-volume.*` was missing or outdated, and was written again";

/// `fsync` relies on a check of the ownership for this long.
const OWNERSHIP_TERM: Duration = Duration::from_secs(2);

/// Keeps the copy of the metadata in the bucket current, and guards all deletions there.
pub struct Mirror {
    server: Arc<NameServer>,
    pub(crate) objects: BucketObjects,
    pub(crate) volume: Volume,
    /// `None` if this server has never owned the bucket.
    claim: Option<Claim>,
    log: AsyncMutex<log::Log>,
    /// Locked while it is written.
    marker: AsyncMutex<EndMarker>,
    /// How many bases were begun. Locked while one is sent.
    bases: AsyncMutex<u64>,
    /// The last complete base.
    last_base: Mutex<Option<Generation>>,
    progress: Mutex<Progress>,
    /// Held during a probe of uploads.
    probing: AsyncMutex<()>,
    marker_wanted: Notify,
    base_wanted: Notify,
    pruning_wanted: Notify,
    listing_wanted: Notify,
}

/// What the copy in the bucket lacks.
#[derive(Clone, Debug, Default)]
struct Progress {
    /// Since when the log has no base, and so cannot be restored.
    without_base: Option<Instant>,
    /// The first change by a user in the segment that is being sent.
    unsent: Option<Instant>,
    /// The stream and number of the last segment that was sent.
    sent: (u64, u64),
    /// The end of the last segment that was sent.
    end: log::End,
    /// When the last successful check of the ownership began.
    owned: Option<Instant>,
    /// The objects whose deletion was last prepared, and the segment that did so.
    prepared: (Vec<ObjectName>, (u64, u64)),
    /// Whether the next base must read all packs that it shares, because a value was damaged.
    has_found_damage: bool,
    has_repaired_descriptors: bool,
    /// The errors of the tasks that are failing.
    failures: std::collections::BTreeMap<&'static str, FsError>,
}

impl Mirror {
    fn new(
        server: Arc<NameServer>,
        objects: BucketObjects,
        claim: Option<Claim>,
    ) -> Result<Mirror> {
        let without_base = claim.map(|_| Instant::now());
        Ok(Mirror {
            server,
            volume: objects.volume()?.clone(),
            objects,
            claim,
            log: Default::default(),
            marker: Default::default(),
            bases: Default::default(),
            last_base: Default::default(),
            progress: Mutex::new(Progress { without_base, ..Progress::default() }),
            probing: Default::default(),
            marker_wanted: Notify::new(),
            base_wanted: Notify::new(),
            pruning_wanted: Notify::new(),
            listing_wanted: Notify::new(),
        })
    }

    /// The age of the oldest change that a restore from the bucket would lack.
    pub(crate) fn age(&self) -> Duration {
        let pending = self.server.activity.changes.since();
        let progress = self.progress.lock();
        let oldest = [progress.without_base, progress.unsent, pending].into_iter().flatten().min();
        oldest.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Why the bucket or a task of the mirror is failing.
    pub(crate) fn failure(&self) -> Option<FsError> {
        let own = || self.progress.lock().failures.values().next().cloned();
        let Traffic { failure, refusal, .. } = self.volume.bucket().traffic();
        failure.or(refusal.map(|refusal| refusal.error)).or_else(own)
    }

    /// If the bucket has refused uploads, tests whether it still does.
    pub(crate) async fn probe_uploads(&self) {
        let _alone = self.probing.lock().await;
        if self.claim().is_ok() {
            // `failure` shows the outcome.
            let _ = Box::pin(self.volume.probe_uploads()).await;
        }
    }

    /// Fails with `ReadOnly` unless this server owns the bucket, as far as it knows.
    fn claim(&self) -> Result<Claim> {
        self.server.history.may_change()?;
        self.claim
            .ok_or_else(|| FsError::new(Code::ReadOnly, "this server does not own the bucket"))
    }

    /// Checks with one request that this server still owns the bucket. If another has claimed it,
    /// the file system becomes read-only. If the bucket has lost the claim, it is filled again.
    pub(crate) async fn confirm_owner(&self) -> Result<Owner> {
        let asked = Instant::now();
        let (current, claim) = (Claim::current(&self.volume).await?, self.claim()?);
        if let Some(other) = current.filter(|current| *current > claim.owner) {
            binding::refuse_changes(&self.server, &self.volume, other);
        } else if current != Some(claim.owner) {
            tracing::error!(
                "the bucket has lost data; everything that this server has is uploaded again"
            );
            self.repair_descriptors().await?;
            self.lose_base();
            self.listing_wanted.notify_one();
            claim.write(&self.volume).await?;
        }
        let owner = self.claim()?.owner;
        self.progress.lock().owned = Some(asked);
        self.confirm_copied(asked);
        Ok(owner)
    }

    /// Records that the bucket has no generation that the log continues.
    fn lose_base(&self) {
        self.progress.lock().without_base.get_or_insert_with(Instant::now);
        self.base_wanted.notify_one();
    }

    /// Whether this server was the owner shortly before `time`, or later.
    fn was_owner_at(&self, time: Instant) -> bool {
        self.progress.lock().owned.is_some_and(|owned| time < owned + OWNERSHIP_TERM)
    }

    /// Ends the waits for the changes that a restore would find, after a request that began then.
    fn confirm_copied(&self, began: Instant) {
        let was_owner = self.was_owner_at(began);
        let progress = self.progress.lock();
        if was_owner && progress.without_base.is_none() {
            self.server.activity.copy.confirm(progress.end.position);
        }
    }

    /// Must succeed before objects are deleted: the metadata in the bucket then has every commit
    /// that dropped a reference, and this server is still the owner.
    pub(crate) async fn prepare_deletion(&self, names: &[ObjectName]) -> Result<()> {
        self.require_base()?;
        if self.is_prepared(names).await {
            // A bucket that refuses deletions must not get another segment with each attempt.
            self.confirm_owner().await?;
        } else if !planted(Fault::BucketDeletesEarly) {
            let sent = self.send_changes().await?;
            self.progress.lock().prepared = (names.to_vec(), sent);
        }
        self.require_base()
    }

    /// Whether the last segment is the one that has prepared the deletion of these objects.
    async fn is_prepared(&self, names: &[ObjectName]) -> bool {
        let log = self.log.lock().await;
        let (prepared, (stream, segment)) = &self.progress.lock().prepared;
        prepared == names && (*stream, segment + 1) == (log.stream, log.next)
    }

    /// Fails unless the bucket has a copy of the metadata that can be restored.
    pub(crate) fn require_base(&self) -> Result<()> {
        let (progress, text) = (self.progress.lock(), "the metadata is not in the bucket yet");
        match (progress.without_base, progress.failures.get("base")) {
            (None, _) => Ok(()),
            (_, None) => Err(FsError::new(Code::Grace(Duration::from_secs(1)), text)),
            (_, Some(cause)) => fail!(Unavailable, "{text}: {}", cause.message),
        }
    }
}
