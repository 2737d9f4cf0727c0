//! Frees space for writes: garbage first, and history only where that can help.

use super::State;
use dfs_core::Result;
use futures_util::future::BoxFuture;
use std::future::ready;
use std::sync::{Arc, Weak};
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
    /// A disk that has only metadata, where a large file takes almost no space.
    Metadata,
}

/// Data that gives way on a full disk.
pub trait Expendable: Send + Sync {
    /// Gives up about this many bytes. Returns false if nothing was left.
    fn free_space(&self, bytes: u64) -> BoxFuture<'_, bool>;

    /// The bytes that it can free, or at least `enough` of them. Blocks on the metadata store.
    fn measure(&self, _shortage: Shortage, _enough: u64) -> Result<u64> {
        Ok(0)
    }

    /// Like [`free_space`](Self::free_space), for a disk that has metadata but no file data.
    fn free_metadata(&self, _bytes: u64) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }
}

/// What may be deleted for a write. Each includes the ones before it.
#[derive(Clone, Copy)]
enum Scope {
    Garbage,
    HistoryInMetadata,
    History,
}

impl State {
    /// Collects garbage, and then gives up history, until `has_room`. Waits a few seconds at most
    /// for files that were just removed, which are freed only after every client has renewed its session.
    pub async fn reclaim_until(&self, has_room: impl Fn() -> bool) {
        self.reclaim(|| (!has_room()).then_some(Scope::History)).await;
    }

    /// Frees space on the local disk until it has its reserve and a `margin` for commits.
    pub(crate) async fn reclaim_for_commits(&self, margin: impl Fn() -> u64) {
        self.reclaim(|| {
            // Freeing space does not help a disk that fails.
            let available = self.objects.statfs().ok()?.available;
            match self.settings.reserve_bytes.saturating_add(margin()).saturating_sub(available) {
                0 => None,
                _ if self.objects.are_on_local_disk() => Some(Scope::History),
                missing if self.has_local_metadata(missing) => Some(Scope::HistoryInMetadata),
                _ => Some(Scope::Garbage),
            }
        })
        .await;
    }

    /// Whether the metadata takes this much of the local disk. If not, history cannot free as much.
    pub(crate) fn has_local_metadata(&self, bytes: u64) -> bool {
        self.store.local_bytes().is_ok_and(|all| bytes <= all)
    }

    /// See [`Expendable::measure`]. An error counts as `enough`, so that the write itself decides.
    async fn reclaimable(self: &Arc<Self>, shortage: Shortage, enough: u64) -> u64 {
        let Some(history) = self.expendable.get().and_then(Weak::upgrade) else { return 0 };
        let measured = self.read(move |_| history.measure(shortage, enough)).await;
        measured
            .inspect_err(|error| tracing::warn!(%error, "cannot measure history"))
            .unwrap_or(enough)
    }

    /// Whether garbage and history can cover the `missing` bytes of file data. Collects garbage, and
    /// keeps all history. Repeats its check for at least the time of `patience`.
    pub(crate) async fn can_reclaim(
        self: &Arc<Self>,
        missing: impl Fn() -> u64,
        patience: Duration,
    ) -> bool {
        let began = Instant::now();
        while missing() > 0 {
            let is_more_coming = self.lock().hub.has_unsettled_orphans(self.clock.now());
            // The removals in the committer's queue add to history. A failure shows in the write.
            let _ = self.flush().await;
            // Before the collection, so that history which expires meanwhile counts in either.
            let wanted = missing();
            let history = self.reclaimable(Shortage::Data, wanted).await;
            if wanted <= history {
                break;
            }
            self.reclaim_unused().await;
            if missing() <= history {
                break;
            }
            if began.elapsed() >= if is_more_coming { ORPHAN_WAIT.max(patience) } else { patience }
            {
                return false;
            }
            sleep(ORPHAN_POLL).await;
        }
        true
    }

    /// Gives up history if a copy of the metadata then fits on the local disk.
    pub(crate) async fn reclaim_for_copy(self: &Arc<Self>) -> Result<()> {
        let missing = self.store.local_bytes()?.saturating_sub(self.objects.local().room()?);
        // Each freed byte also leaves the copy.
        if self.reclaimable(Shortage::Metadata, missing / 2).await >= missing / 2 {
            let copy = || self.store.local_bytes().unwrap_or(0) + self.settings.reserve_bytes;
            self.reclaim_for_commits(copy).await;
        }
        Ok(())
    }

    /// `shortage` returns `None` once there is room.
    async fn reclaim(&self, shortage: impl Fn() -> Option<Scope>) {
        let (began, mut step) = (Instant::now(), GIVE_WAY_FIRST);
        while shortage().is_some() {
            let is_more_coming = self.lock().hub.has_unsettled_orphans(self.clock.now());
            self.reclaim_unused().await;
            let history = self.expendable.get().and_then(Weak::upgrade);
            let has_freed = match (shortage(), history.filter(|_| step < GIVE_WAY_MAX)) {
                (None, _) => return,
                (Some(Scope::History), Some(history)) => history.free_space(step).await,
                (Some(Scope::HistoryInMetadata), Some(history)) => {
                    history.free_metadata(step).await
                }
                _ => false,
            };
            if has_freed {
                step *= 2;
            } else if shortage().is_none() || !is_more_coming || began.elapsed() >= ORPHAN_WAIT {
                return;
            } else {
                sleep(ORPHAN_POLL).await;
            }
        }
    }

    /// Frees the space that no file and no history needs.
    pub(in crate::nameserver) async fn reclaim_unused(&self) {
        if let Some(uploads) = self.resumable.get().and_then(Weak::upgrade) {
            uploads.free_space(u64::MAX).await;
        }
        if let Some(bucket) = self.objects.bucket()
            && let Err(error) = bucket.trim_cache(0).await
        {
            tracing::warn!(%error, "cannot evict objects from the cache");
        }
        self.free_postponed();
        // Orphans that were settled before are in the committer's queue.
        if self.flush().await.is_ok() {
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
