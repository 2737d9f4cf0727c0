//! Sends a base: a generation with all rows, which the log continues.
//!
//! The snapshot is taken at no particular point of the log. Segments hold whole rows, so replaying
//! all from before the snapshot until after it gives a state that the server has had.

use super::{DESCRIPTORS_REPAIRED, Mirror, binding};
use crate::timers::timers;
use dfs_bucket::{
    Catalog, Generation, GenerationId, GenerationWriter, LogRange, Owner, Repair, is_damaged,
};
use dfs_core::{Code, FsError, Result};

impl Mirror {
    /// Sends a base, and deletes the earlier ones. With `verify`, it reads all packs that it shares
    /// with the previous one instead of a sample, and returns how many of those were corrupt.
    pub(crate) async fn send_base(&self, verify: bool) -> Result<u64> {
        let (mut begun, owner) = (self.bases.lock().await, self.claim()?.owner);
        let catalog = Catalog::read(&self.volume).await?;
        self.check_earlier_owners(&catalog, owner).await?;
        let last = self.last_base.lock().clone();
        let previous = match (last, catalog.generations.last()) {
            // An attempt may have failed after its manifest.
            (last, Some(id)) if last.as_ref().is_none_or(|last| last.id() < *id) => {
                self.readable_generation(*id).await?.or(last)
            }
            (last, _) => last,
        };
        *begun += 1;
        let time_s = self.server.clock.wall().seconds.try_into().unwrap_or(0);
        let id = GenerationId { owner, number: *begun, time_s };
        let mut writer = GenerationWriter::new(&self.volume, id, &catalog, previous.as_ref());
        let has_found_damage = self.progress.lock().has_found_damage;
        let corrupt = match verify || has_found_damage {
            true => writer.verify_shared().await?,
            false => writer.verify_sample(self.sample_round()).await.map(|()| 0)?,
        };
        let (stream, first) = {
            let mut log = self.log.lock().await;
            (log.segments_since_base, log.bytes_since_base) = (0, 0);
            (log.stream, log.next)
        };
        self.add_snapshot(&mut writer).await?;
        let (last_stream, through) = self.send_changes().await?;
        let GenerationWriter { mut generation, all_bytes, new_bytes, .. } = writer;
        generation.log = Some(LogRange { stream, first, through });
        generation.is_secured = self.is_secured()?;
        if last_stream == stream {
            generation.write(&self.volume).await?;
            self.write_marker(Some(id)).await?;
        }
        let mut log = self.log.lock().await;
        if log.stream != stream {
            let text = "the metadata changes faster than the bucket accepts it";
            return Err(FsError::new(Code::Unavailable, text));
        }
        *self.last_base.lock() = Some(generation.clone());
        (log.base_bytes, self.progress.lock().without_base) = (all_bytes, None);
        self.progress.lock().has_found_damage = false;
        drop(log);
        self.confirm_owner().await?;
        tracing::info!(all_bytes, new_bytes, "the metadata was copied to the bucket");
        self.prune_after_base(&generation).await.map(|()| corrupt)
    }

    /// Follows the clock, so that a server with frequent restarts also reads every pack in turn.
    fn sample_round(&self) -> u64 {
        self.server.clock.wall().seconds.unsigned_abs() / timers().audit().as_secs().max(1)
    }

    async fn readable_generation(&self, id: GenerationId) -> Result<Option<Generation>> {
        match Generation::read(&self.volume, id).await {
            Err(error) if is_damaged(&error) => Ok(None),
            generation => generation.map(Some),
        }
    }

    fn is_secured(&self) -> Result<bool> {
        crate::auth::requirement::is_recorded(&*self.server.store)
    }

    async fn add_snapshot(&self, writer: &mut GenerationWriter<'_>) -> Result<()> {
        let copy = || {
            self.server.blocking(|server| {
                let copy = server.objects.local().temp();
                server.store.copy_to(copy.path(), &mut |_| {}).map(|()| copy)
            })
        };
        let copy = match copy().await {
            Err(error) if error.code == Code::NoSpace => {
                self.objects.trim_cache(u64::MAX).await?;
                self.server.blocking(|server| server.store.shrink(0)).await?;
                Box::pin(self.server.reclaim_for_copy()).await;
                copy().await?
            }
            copied => copied?,
        };
        writer.add_database(copy.path()).await
    }

    /// Suspends deletion if an earlier owner has sent changes that this metadata lacks. An owner
    /// sends one more segment before it notices that the bucket was claimed.
    pub(super) async fn check_earlier_owners(&self, catalog: &Catalog, own: Owner) -> Result<()> {
        let history = &self.server.history;
        let accepted = history.accepted_start()?;
        let owners = catalog.restorable_checkpoints().filter(|(owner, _)| *owner <= own);
        for (owner, seq) in Vec::from_iter(owners) {
            if Some(owner.start) == accepted || history.is_deletion_suspended() {
                break;
            }
            if history.last_checkpoint(owner.start)? < seq {
                let reason = "an earlier owner of the bucket has changes that this metadata lacks";
                Box::pin(history.suspend_deletion(reason)).await?;
            }
        }
        Ok(())
    }

    /// A descriptor that cannot be repaired is a failure of the mirror, because a restore needs it.
    pub(crate) async fn repair_descriptors(&self) -> Result<()> {
        let repaired = self.volume.repair_descriptors(Some(self.claim()?.owner)).await;
        if let Ok(Repair::Superseded(owner)) = repaired {
            binding::refuse_changes(&self.server, &self.volume, owner);
            return self.claim().map(drop);
        }
        let mut progress = self.progress.lock();
        match &repaired {
            Ok(Repair::Unneeded) => progress.failures.remove("descriptor"),
            Ok(Repair::Done) => {
                tracing::error!("{DESCRIPTORS_REPAIRED}");
                progress.has_repaired_descriptors = true;
                progress.failures.remove("descriptor")
            }
            Err(error) if error.code == Code::Invalid => {
                tracing::error!(%error, "the bucket cannot be restored as it is");
                progress.failures.insert("descriptor", error.clone())
            }
            _ => None,
        };
        repaired.map(drop)
    }

    /// Whether this server has written a lost descriptor again.
    pub(crate) fn has_repaired_descriptors(&self) -> bool {
        self.progress.lock().has_repaired_descriptors
    }

    /// Sends the descriptor again if the bucket has lost it, and a new base if the bucket has lost a
    /// part of the last one or of its log.
    pub(crate) async fn check_base(&self) -> Result<()> {
        if self.claim().is_ok() {
            self.repair_descriptors().await?;
        }
        while let Some(generation) = self.restorable_base() {
            if is_complete(&Catalog::read(&self.volume).await?, &generation) {
                break;
            }
            // A later owner deletes this base, and so does the next base of this server.
            self.confirm_owner().await?;
            if self.restorable_base().is_some_and(|now| now.id() == generation.id()) {
                tracing::error!("the metadata in the bucket is incomplete and is copied again");
                self.lose_base();
            }
        }
        Ok(())
    }

    /// Reads a sample of the last base and its log, and has them replaced if a value is damaged.
    pub(super) async fn verify_sample(&self) -> Result<()> {
        // Meanwhile, no other base of this server deletes this one.
        let _bases = self.bases.lock().await;
        let Some(generation) = self.restorable_base() else { return Ok(()) };
        let catalog = Catalog::read(&self.volume).await?;
        match generation.verify_sample(&self.volume, &catalog, self.sample_round()).await {
            Err(error) if is_damaged(&error) => {
                self.confirm_owner().await?;
                tracing::error!(%error, "damaged metadata in the bucket is copied again");
                self.progress.lock().has_found_damage = true;
                self.lose_base();
                Ok(())
            }
            verified => verified,
        }
    }

    /// The base that a restore should find, with all segments that were sent.
    fn restorable_base(&self) -> Option<Generation> {
        self.require_base().ok()?;
        let mut generation = self.last_base.lock().clone()?;
        let (stream, through) = self.progress.lock().sent;
        generation.log = generation.log.map(|log| LogRange { stream, through, ..log });
        Some(generation)
    }
}

pub(super) fn is_complete(catalog: &Catalog, generation: &Generation) -> bool {
    catalog.has(generation) && catalog.segments(generation).1.is_none()
}
