//! Frees space for writes: garbage first, and history only where that can help.

use super::State;
use dfs_core::{Ino, Result};
use futures_util::future::BoxFuture;
use std::future::ready;
use std::sync::Weak;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Longest time that a write on a full disk waits for removed files to be freed.
const ORPHAN_WAIT: Duration = Duration::from_secs(8);

/// The interval between collections meanwhile.
const ORPHAN_POLL: Duration = Duration::from_millis(250);

/// Bytes of history that a full disk gives up first. The amount doubles until there is room.
const GIVE_WAY_FIRST: u64 = 1 << 20;
const GIVE_WAY_MAX: u64 = 1 << 50;

/// What lacks space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// The disk, file stores or bucket with the file data.
    Data,
    /// A disk that has only metadata, where a large file takes almost no space. Large files
    /// therefore stay in the trash, and so do the snapshots before restores.
    Metadata,
}

/// Data that gives way on a full disk.
pub trait Expendable: Send + Sync {
    /// Gives up about this many bytes. Returns false if nothing was left.
    fn free_space(&self, bytes: u64, shortage: Shortage) -> BoxFuture<'_, bool>;

    /// The bytes that it can free, or at least `enough` of them. Blocks on the metadata store.
    fn measure(&self, _shortage: Shortage, _enough: u64) -> Result<u64> {
        Ok(0)
    }

    /// Deletes what it has already given up.
    fn release_unused(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(ready(Ok(())))
    }
}

impl State {
    /// Collects garbage, and then gives up history, until `has_room`. Waits a few seconds at most
    /// for files that were just removed, which are freed only after every client has renewed its session.
    pub async fn reclaim_until(&self, has_room: impl Fn() -> bool) {
        self.reclaim(Shortage::Data, || (!has_room()).then_some(0)).await;
    }

    /// Frees space on the local disk until it has its reserve and a `margin` for commits. Returns
    /// whether it had.
    pub(crate) async fn reclaim_for_commits(&self, margin: impl Fn() -> u64) -> bool {
        let (objects, reserve) = (&self.objects, self.settings.reserve_bytes);
        let shortage =
            if objects.are_on_local_disk() { Shortage::Data } else { Shortage::Metadata };
        self.reclaim(shortage, || {
            // Freeing space does not help a disk that fails.
            let available = objects.statfs().ok()?.available;
            (available < reserve.saturating_add(margin()))
                .then(|| reserve.saturating_sub(available))
        })
        .await
    }

    /// Gives up history if a copy of the metadata then fits on the local disk.
    pub(crate) async fn reclaim_for_copy(&self) {
        self.reclaim(Shortage::Metadata, || {
            let (copy, room) = (self.store.local_bytes().ok()?, self.objects.local().room().ok()?);
            // Each freed byte also leaves the copy.
            (room < copy + self.settings.reserve_bytes).then(|| copy.saturating_sub(room) / 2)
        })
        .await;
    }

    /// See [`Expendable::measure`].
    async fn reclaimable(&self, shortage: Shortage, enough: u64) -> Result<u64> {
        let history = self.expendable.get().and_then(Weak::upgrade);
        let Some((state, history)) = self.me.upgrade().zip(history) else { return Ok(0) };
        state.read(move |_| history.measure(shortage, enough)).await
    }

    /// Whether history may give way to a shortage of `bytes`. A disk with only metadata is often
    /// filled by something else, which history cannot make up for.
    pub(crate) async fn may_give_way(&self, shortage: Shortage, bytes: u64) -> Result<bool> {
        let bytes = bytes.max(1);
        Ok(shortage == Shortage::Data
            || bytes <= self.store.local_bytes()?
                && bytes <= self.reclaimable(shortage, bytes).await?)
    }

    /// Whether garbage and history can cover the `missing` bytes of file data. Collects garbage, and
    /// keeps all history. Repeats its check for at least the time of `patience`.
    pub(crate) async fn can_reclaim(
        &self,
        missing: impl Fn() -> u64,
        patience: Duration,
    ) -> Result<bool> {
        let began = Instant::now();
        while missing() > 0 {
            let is_more_coming = self.lock().hub.has_unsettled_orphans(self.clock.now());
            // The removals in the committer's queue add to history.
            self.flush().await?;
            // Before the collection, so that history which expires meanwhile counts in either.
            let wanted = missing();
            let history = self.reclaimable(Shortage::Data, wanted).await?;
            if wanted <= history {
                break;
            }
            self.refresh_space().await;
            if missing() <= history {
                break;
            }
            if began.elapsed() >= if is_more_coming { ORPHAN_WAIT.max(patience) } else { patience }
            {
                return Ok(false);
            }
            sleep(ORPHAN_POLL).await;
        }
        Ok(true)
    }

    /// `missing` returns the fewest bytes that would help, and `None` once there is room. Returns
    /// whether there was.
    async fn reclaim(&self, shortage: Shortage, missing: impl Fn() -> Option<u64>) -> bool {
        let (began, mut step) = (Instant::now(), GIVE_WAY_FIRST);
        while missing().is_some() {
            let is_more_coming = self.lock().hub.has_unsettled_orphans(self.clock.now());
            self.reclaim_unused().await;
            let Some(bytes) = missing() else { return true };
            let may_give_way = Box::pin(self.may_give_way(shortage, bytes))
                .await
                .inspect_err(|error| tracing::warn!(%error, "cannot measure history"));
            if may_give_way.unwrap_or(false)
                && step < GIVE_WAY_MAX
                && let Some(history) = self.expendable.get().and_then(Weak::upgrade)
                && history.free_space(step, shortage).await
            {
                step *= 2;
            } else if !is_more_coming || began.elapsed() >= ORPHAN_WAIT {
                return missing().is_none();
            } else {
                sleep(ORPHAN_POLL).await;
            }
        }
        true
    }

    /// Makes a shortage wait for those of these purged files that are not freed yet.
    pub(in crate::nameserver) fn note_purged(&self, files: &[Ino]) {
        if files.iter().any(|ino| self.lock().hub.is_orphan(*ino)) {
            *self.orphan_purged.lock().expect("no panic under this lock") = Some(Instant::now());
        }
    }

    /// Like [`reclaim_unused`](Self::reclaim_unused), and waits until file stores report the result.
    pub(in crate::nameserver) async fn refresh_space(&self) {
        Box::pin(self.reclaim_unused()).await;
        self.objects.await_space_reports().await;
    }

    /// Frees the space that no file and no history needs.
    pub(in crate::nameserver) async fn reclaim_unused(&self) {
        let purged = *self.orphan_purged.lock().expect("no panic under this lock");
        while purged.is_some_and(|at| at.elapsed() < ORPHAN_WAIT) && self.lock().hub.has_orphans() {
            sleep(ORPHAN_POLL).await;
        }
        if let Some(uploads) = self.resumable.get().and_then(Weak::upgrade) {
            uploads.free_space(u64::MAX, Shortage::Data).await;
        }
        if let Some(bucket) = self.objects.bucket()
            && let Err(error) = bucket.trim_cache(0).await
        {
            tracing::warn!(%error, "cannot evict objects from the cache");
        }
        self.free_postponed();
        // Orphans that were settled before are in the committer's queue.
        if self.flush().await.is_ok() {
            if let Some(history) = self.expendable.get().and_then(Weak::upgrade)
                && let Err(error) = history.release_unused().await
            {
                tracing::warn!(%error, "cannot delete expired history");
            }
            self.activity.reclaim_space().await;
            self.shrink_metadata(GIVE_WAY_FIRST).await;
        }
    }

    /// Returns the free space of the metadata store to the disk, if that is `at_least` so many bytes.
    pub(in crate::nameserver) async fn shrink_metadata(&self, at_least: u64) {
        let Some(state) = self.me.upgrade() else { return };
        if let Err(error) = state.read(move |state| state.store.shrink(at_least)).await {
            tracing::warn!(%error, "cannot return the free space of the metadata store");
        }
    }
}
