//! Frees space for writes: garbage first, and history only where that can help.
//!
//! Every shortage goes through [`State::give_way`]. It deletes history only if space is still
//! missing once everything that was given up before is deleted. A timeout is never that evidence.

use super::State;
use crate::nameserver::committer::Garbage;
use crate::storage::metadata::records::{Scan, Table};
use dfs_core::limits::{GRACE_RETRY, INLINE_MAX};
use dfs_core::quota::Usage;
use dfs_core::{Code, FsError, Ino, Result};
use futures_util::future::BoxFuture;
use std::future::ready;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longest time that a write waits for space that is about to be freed.
const PATIENCE: Duration = Duration::from_secs(8);

/// The interval between attempts meanwhile. No event signals that a disk has more free space.
const POLL: Duration = Duration::from_millis(250);

/// Bytes of history that a full disk gives up first. The amount doubles until there is room.
const GIVE_WAY_FIRST: u64 = 1 << 20;
const GIVE_WAY_MAX: u64 = 1 << 50;

/// The least space that the rows of an inode take.
const INODE_BYTES: u64 = 512;

const WEAKLY_HELD: &str =
    "an unreachable mount in `dfs clients` keeps removed files for up to an hour";

/// What lacks space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// The disk, file stores or bucket with the file data.
    Data,
    /// A disk that has only metadata, where a large file takes almost no space. Large files
    /// therefore stay in the trash, and so do the snapshots before restores.
    Metadata,
}

/// What needs the space. The history of other users gives way only as far as it exceeds the budget.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Claimant {
    /// A write by this user.
    User(u32),
    /// The headroom, or a write whose user is not known.
    Unknown,
    /// The copy of the metadata for the bucket. It protects all users, so all history gives way.
    MetadataCopy,
}

/// Data that gives way on a full disk.
pub trait Expendable: Send + Sync {
    /// Gives up about this many bytes. Returns false if nothing was left.
    fn free_space(
        &self,
        bytes: u64,
        shortage: Shortage,
        claimant: Claimant,
    ) -> BoxFuture<'_, Result<bool>>;

    /// Gives up the oldest snapshot that precedes a restore by the claimant, if all of them can free
    /// this many bytes. Returns whether it has.
    fn drop_undo_snapshot(&self, _bytes: u64, _claimant: Claimant) -> BoxFuture<'_, Result<bool>> {
        Box::pin(ready(Ok(false)))
    }

    /// The bytes that it can free, or at least `enough` of them. Blocks on the metadata store.
    fn measure(&self, _shortage: Shortage, _claimant: Claimant, _enough: u64) -> Result<u64> {
        Ok(0)
    }

    /// Deletes what it has already given up.
    fn release_unused(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(ready(Ok(())))
    }
}

/// The result of one attempt to free space.
pub(in crate::nameserver) enum Attempt {
    /// Nothing is missing.
    HasRoom,
    /// Something was given up.
    GaveWay,
    /// Space is about to be freed. The error is for a write that cannot wait any longer.
    Pending(FsError),
    /// No history is left that could help.
    Exhausted,
}

fn not_yet(cause: &str) -> FsError {
    FsError::new(Code::Retry(GRACE_RETRY), format!("the storage is full, and {cause}"))
}

fn no_space(cause: &str) -> FsError {
    FsError::new(Code::NoSpace, format!("the storage is full, and {cause}"))
}

impl State {
    /// Frees space on the local disk until it has its reserve and a `margin` for commits. Returns
    /// whether it had.
    pub(crate) async fn reclaim_for_commits(
        &self,
        claimant: Claimant,
        margin: impl Fn() -> u64,
    ) -> Result<bool> {
        let (objects, reserve) = (&self.objects, self.settings.reserve_bytes);
        let shortage =
            if objects.are_on_local_disk() { Shortage::Data } else { Shortage::Metadata };
        self.reclaim(shortage, claimant, || {
            // Freeing space does not help a disk that fails.
            let available = objects.statfs().ok()?.available;
            (available < reserve.saturating_add(margin()))
                .then(|| reserve.saturating_sub(available))
        })
        .await
    }

    /// Gives up history if a copy of the metadata then fits on the local disk.
    pub(crate) async fn reclaim_for_copy(&self) -> Result<bool> {
        self.reclaim(Shortage::Metadata, Claimant::MetadataCopy, || {
            let (copy, room) = (self.store.local_bytes().ok()?, self.objects.local().room().ok()?);
            // Each freed byte also leaves the copy.
            (room < copy + self.settings.reserve_bytes).then(|| copy.saturating_sub(room) / 2)
        })
        .await
    }

    /// The bytes that history may free, or at least `enough` of them.
    async fn reclaimable(
        &self,
        shortage: Shortage,
        claimant: Claimant,
        enough: u64,
    ) -> Result<u64> {
        let history = self.expendable.get().and_then(Weak::upgrade);
        let Some((state, history)) = self.me.upgrade().zip(history) else { return Ok(0) };
        let kept = self.weakly_held_bytes(shortage).await?;
        let all =
            state.read(move |_| history.measure(shortage, claimant, enough.saturating_add(kept)));
        Ok(all.await?.saturating_sub(kept))
    }

    /// The bytes of removed files that only lapsed sessions hold. That much history stays, because
    /// it has room once those holds end. The rest gives way, so writes need not wait for that.
    async fn weakly_held_bytes(&self, shortage: Shortage) -> Result<u64> {
        let orphans = self.lock().hub.weakly_held_orphans();
        let (outside, in_trash) = self.orphan_bytes(orphans, shortage).await?;
        Ok(outside.saturating_add(in_trash))
    }

    /// Whether the history that gives way to the claimant could free this many bytes.
    pub(crate) async fn history_covers(
        &self,
        shortage: Shortage,
        claimant: Claimant,
        bytes: u64,
    ) -> Result<bool> {
        Ok((shortage == Shortage::Data || bytes <= self.store.local_bytes()?)
            && bytes <= self.reclaimable(shortage, claimant, bytes).await?)
    }

    /// Whether garbage and history can cover the `missing` bytes of file data. Keeps all history.
    /// Repeats its check for at least the time of `patience`.
    pub(crate) async fn can_reclaim(
        &self,
        claimant: Claimant,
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
            let history = self.reclaimable(Shortage::Data, claimant, wanted).await?;
            if wanted <= history {
                break;
            }
            let released = Box::pin(self.collect_for(|| missing().saturating_sub(history))).await;
            if missing() <= history {
                break;
            }
            let is_more_coming =
                is_more_coming || released.as_ref().is_err_and(|error| error.code.is_repeated());
            if began.elapsed() >= if is_more_coming { PATIENCE.max(patience) } else { patience } {
                released?;
                let weakly_held = self.weakly_held_bytes(Shortage::Data).await?;
                return match missing().saturating_sub(history) {
                    bytes @ 1.. if bytes <= weakly_held => Err(no_space(WEAKLY_HELD)),
                    bytes => Ok(bytes == 0),
                };
            }
            sleep(POLL).await;
        }
        Ok(true)
    }

    /// Deletes the garbage that is due. Delayed garbage and resumable uploads follow only if they
    /// can cover what is then `missing`.
    async fn collect_for(&self, missing: impl Fn() -> u64) -> Result<()> {
        let uploads = self.resumable.get().and_then(Weak::upgrade);
        let resumable =
            uploads.map_or(Ok(0), |it| it.measure(Shortage::Data, Claimant::Unknown, u64::MAX))?;
        let waiting = Box::pin(self.collect(Shortage::Data, Garbage::Due)).await?;
        if (1..=waiting.saturating_add(resumable)).contains(&missing()) {
            Box::pin(self.reclaim_unused(Shortage::Data)).await?;
        }
        Ok(())
    }

    /// Frees space for a write. `missing` returns the fewest bytes that would help, and `None` once
    /// there is room. Returns whether there was. Fails with `Retry` while space is being freed,
    /// and with `NoSpace` if garbage cannot be deleted.
    pub(in crate::nameserver) async fn reclaim(
        &self,
        shortage: Shortage,
        claimant: Claimant,
        missing: impl Fn() -> Option<u64>,
    ) -> Result<bool> {
        let (mut progressed, mut step) = (Instant::now(), GIVE_WAY_FIRST);
        while missing().is_some() {
            match Box::pin(self.give_way(shortage, claimant, Some(step), &missing)).await? {
                Attempt::HasRoom => break,
                Attempt::GaveWay if step < GIVE_WAY_MAX => {
                    (progressed, step) = (Instant::now(), step * 2);
                }
                Attempt::Pending(error) if progressed.elapsed() >= PATIENCE => return Err(error),
                Attempt::Pending(_) => sleep(POLL).await,
                Attempt::Exhausted | Attempt::GaveWay => return Ok(missing().is_none()),
            }
        }
        Ok(true)
    }

    /// Deletes what is unused, and then gives up history for what is still `missing`. For a write,
    /// that is at least `write_step` bytes, and in the end a snapshot that precedes a restore.
    pub(in crate::nameserver) async fn give_way(
        &self,
        shortage: Shortage,
        claimant: Claimant,
        write_step: Option<u64>,
        missing: impl Fn() -> Option<u64>,
    ) -> Result<Attempt> {
        let _giving_way = self.giving_way[shortage as usize].lock().await;
        if missing().is_none() {
            return Ok(Attempt::HasRoom);
        }
        // Before the collection, so that a file which is freed meanwhile counts in either.
        let orphans = self.lock().hub.expiring_orphans(self.clock.now());
        let (expiring, in_trash) = self.orphan_bytes(orphans, shortage).await?;
        let released = Box::pin(self.reclaim_unused(shortage)).await;
        let Some(bytes) = missing().map(|bytes| bytes.max(1)) else { return Ok(Attempt::HasRoom) };
        let held = match released {
            Err(error) if error.code.is_repeated() => return Ok(Attempt::Pending(error)),
            held => held?,
        };
        let awaiting_mounts = || Attempt::Pending(not_yet("a mount may have removed files open"));
        if bytes <= expiring {
            return Ok(awaiting_mounts());
        }
        let bytes @ 1.. = (bytes - expiring).saturating_sub(held) else {
            return Ok(Attempt::Pending(no_space(match shortage {
                Shortage::Data => "a running backup or check holds the deleted data",
                Shortage::Metadata => "file data has yet to move to the bucket",
            })));
        };
        let Some(history) = self.expendable.get().and_then(Weak::upgrade) else {
            return Ok(Attempt::Exhausted);
        };
        let weakly_held = self.weakly_held_bytes(shortage).await?;
        let can_help = match shortage {
            // Such a disk is often filled by something else, which history cannot make up for.
            Shortage::Metadata => self.history_covers(shortage, claimant, bytes).await?,
            Shortage::Data if self.objects.are_on_local_disk() && weakly_held == 0 => true,
            // Small files take no space in file stores or a bucket.
            Shortage::Data => self.history_covers(shortage, claimant, 1).await?,
        };
        let may_drop_undo = shortage == Shortage::Data && write_step.is_some() && bytes > in_trash;
        let gave_way = can_help
            && (history.free_space(bytes.max(write_step.unwrap_or(0)), shortage, claimant).await?
                || may_drop_undo && history.drop_undo_snapshot(bytes, claimant).await?);
        Ok(match gave_way {
            true => Attempt::GaveWay,
            false if bytes <= in_trash => awaiting_mounts(),
            false if bytes <= weakly_held => return Err(no_space(WEAKLY_HELD)),
            false => Attempt::Exhausted,
        })
    }

    /// The bytes of removed files that are not freed yet: outside the trash, and in it.
    async fn orphan_bytes(&self, orphans: Vec<Ino>, shortage: Shortage) -> Result<(u64, u64)> {
        let Some(state) = self.me.upgrade() else { return Ok((0, 0)) };
        let counting = state.read(move |state| {
            let (store, mut outside, mut in_trash) = (&*state.store, 0u64, 0u64);
            for ino in orphans {
                if let Some(row) = store.inode(ino)?
                    && let bytes = Usage::of(&row.attr).bytes.cast_unsigned()
                    && (state.objects.are_on_local_disk()
                        || (bytes > INLINE_MAX) == (shortage == Shortage::Data))
                {
                    let entries = Scan::new(Table::RemovalOf.key(&[ino.0])).page(store, 1)?;
                    let sum = if entries.is_empty() { &mut outside } else { &mut in_trash };
                    *sum = sum.saturating_add(bytes.max(INODE_BYTES));
                }
            }
            Ok((outside, in_trash))
        });
        counting.await
    }

    /// Frees the space that no file and no history needs. Returns the bytes that are freed only
    /// after a long operation. Fails if the free space may not include all the rest.
    pub(in crate::nameserver) async fn reclaim_unused(&self, shortage: Shortage) -> Result<u64> {
        if let Some(uploads) = self.resumable.get().and_then(Weak::upgrade) {
            uploads.free_space(u64::MAX, Shortage::Data, Claimant::Unknown).await?;
        }
        // What readers hold is in use like an open file, unless a backup holds everything.
        let were_all_held = self.lock().uploads.are_all_held();
        let waiting = Box::pin(self.collect(shortage, Garbage::All)).await?;
        let is_held = were_all_held || self.lock().uploads.are_all_held();
        Ok(if is_held || shortage == Shortage::Metadata { waiting } else { 0 })
    }

    /// Deletes garbage. Returns the bytes that still wait for their deletion, or with
    /// [`Shortage::Metadata`] for their upload to the bucket.
    async fn collect(&self, shortage: Shortage, garbage: Garbage) -> Result<u64> {
        let bucket = self.objects.bucket();
        if let Some(bucket) = bucket
            && let Err(error) = bucket.trim_cache(0).await
        {
            tracing::warn!(%error, "cannot evict objects from the cache");
        }
        self.free_postponed();
        // Orphans that were settled before are in the committer's queue.
        self.flush().await?;
        let pruned = match self.expendable.get().and_then(Weak::upgrade) {
            Some(history) => history.release_unused().await,
            None => Ok(()),
        };
        let waiting = match shortage {
            Shortage::Data => self.collect_objects(garbage).await,
            Shortage::Metadata => Ok(bucket.map_or(0, |bucket| bucket.local_only().bytes)),
        };
        self.shrink_metadata(GIVE_WAY_FIRST).await;
        pruned.and(waiting)
    }

    async fn collect_objects(&self, garbage: Garbage) -> Result<u64> {
        let waiting = self.activity.collect(garbage).await.map_err(|error| {
            let cause = format!("garbage cannot be deleted: {}", error.message);
            if error.code.is_repeated() { not_yet(&cause) } else { no_space(&cause) }
        })?;
        if waiting.is_none() && !self.store.garbage(None, 1)?.is_empty() {
            return Err(not_yet("garbage collection has yet to start"));
        }
        if !self.objects.refresh_space().await {
            return Err(not_yet("a file store has yet to report its free space"));
        }
        Ok(waiting.unwrap_or(0))
    }

    /// Returns the free space of the metadata store to the disk, if that is `at_least` so many bytes.
    pub(in crate::nameserver) async fn shrink_metadata(&self, at_least: u64) {
        let Some(state) = self.me.upgrade() else { return };
        if let Err(error) = state.read(move |state| state.store.shrink(at_least)).await {
            tracing::warn!(%error, "cannot return the free space of the metadata store");
        }
    }
}
