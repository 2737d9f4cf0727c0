//! Sends a base: a generation with all rows, which the log continues.
//!
//! The snapshot is taken at no particular point of the log. Segments hold whole rows, so replaying
//! all from before the snapshot until after it gives a state that the server has had.

use super::{DESCRIPTORS_REPAIRED, Mirror, REPEAT_ROTATION};
use dfs_bucket::{Catalog, Generation, GenerationId, GenerationWriter, LogRange, Owner, Repair};
use dfs_core::{Code, FsError, Result};

/// The bases of this server.
#[derive(Default)]
pub(super) struct Base {
    /// How many it has begun.
    begun: u64,
    /// The last complete one.
    last: Option<Generation>,
}

impl Mirror {
    /// Sends a base, and deletes the earlier ones. With `verify`, it reads the packs that it shares
    /// with the previous one, and returns how many of those were corrupt.
    pub(crate) async fn send_base(&self, verify: bool) -> Result<u64> {
        let (mut base, owner) = (self.base.lock().await, self.claim()?.owner);
        let catalog = Catalog::read(&self.volume).await?;
        let previous = match (&base.last, catalog.generations.last()) {
            (None, Some(id)) => self.readable_generation(*id).await?,
            (last, _) => last.clone(),
        };
        base.begun += 1;
        let time_s = self.server.clock.wall().seconds.try_into().unwrap_or(0);
        let id = GenerationId { owner, number: base.begun, time_s };
        let mut writer = GenerationWriter::new(&self.volume, id, &catalog, previous.as_ref());
        let corrupt = if verify { writer.verify_shared().await? } else { 0 };
        let (stream, first) = {
            let mut log = self.log.lock().await;
            log.growth = (0, 0);
            (log.stream, log.next)
        };
        self.add_snapshot(&mut writer).await?;
        let (last_stream, through) = self.send_changes().await?;
        let GenerationWriter { mut generation, all_bytes, new_bytes, .. } = writer;
        generation.log = Some(LogRange { stream, first, through });
        generation.is_secured = self.is_secured()?;
        if last_stream == stream {
            generation.write(&self.volume).await?;
        }
        let mut log = self.log.lock().await;
        if log.stream != stream {
            let text = "the metadata changes faster than the bucket accepts it";
            return Err(FsError::new(Code::Unavailable, text));
        }
        log.marker.generation = id.to_string();
        log.marker.write(&self.volume, owner).await?;
        (log.base_bytes, self.progress.lock().without_base) = (all_bytes, None);
        drop(log);
        tracing::info!(all_bytes, new_bytes, "the metadata was copied to the bucket");
        self.prune(owner, base.last.insert(generation)).await.map(|()| corrupt)
    }

    async fn readable_generation(&self, id: GenerationId) -> Result<Option<Generation>> {
        match Generation::read(&self.volume, id).await {
            Err(error) if matches!(error.code, Code::NotFound | Code::BadChecksum) => Ok(None),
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
                copy().await?
            }
            copied => copied?,
        };
        writer.add_database(copy.path()).await
    }

    /// After a rollback, the earlier generations may hold the newer metadata, and stay.
    async fn prune(&self, owner: Owner, kept: &Generation) -> Result<()> {
        if self.server.history.is_deletion_suspended() {
            return Ok(());
        }
        let catalog = Catalog::read(&self.volume).await?;
        self.confirm_owner().await?;
        if !is_complete(&catalog, kept) {
            self.lose_base();
            fail!(Io, "the bucket does not list the metadata that was just written to it");
        }
        catalog.prune(&self.volume, owner, std::slice::from_ref(kept)).await
    }

    /// A descriptor that cannot be repaired is a failure of the mirror, because a restore needs it.
    pub(crate) async fn repair_descriptors(&self) -> Result<()> {
        let repaired = self.volume.repair_descriptors().await;
        let mut progress = self.progress.lock();
        match &repaired {
            Ok(Repair::Unneeded) => progress.failures.remove("descriptor"),
            Ok(Repair::Done) => {
                tracing::error!("{DESCRIPTORS_REPAIRED}; {REPEAT_ROTATION}");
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

    /// Whether this server has written a lost descriptor again, which may have undone a rotation.
    pub(crate) fn has_repaired_descriptors(&self) -> bool {
        self.progress.lock().has_repaired_descriptors
    }

    /// Sends the descriptor again if the bucket has lost it, and a new base if the bucket has lost a
    /// part of the last one or of its log.
    pub(crate) async fn check_base(&self) -> Result<()> {
        if self.claim().is_ok() {
            self.repair_descriptors().await?;
        }
        // A base that is being sent is checked at its end.
        let Ok(base) = self.base.try_lock() else { return Ok(()) };
        let last = base.last.clone().filter(|_| self.require_base().is_ok());
        let Some(mut generation) = last else { return Ok(()) };
        let (stream, through) = self.progress.lock().sent;
        generation.log = generation.log.map(|log| LogRange { stream, through, ..log });
        if !is_complete(&Catalog::read(&self.volume).await?, &generation) {
            // A later owner deletes this base.
            self.confirm_owner().await?;
            tracing::error!("the metadata in the bucket is incomplete and is copied again");
            self.lose_base();
        }
        Ok(())
    }
}

fn is_complete(catalog: &Catalog, generation: &Generation) -> bool {
    catalog.has(generation) && catalog.segments(generation).1.is_none()
}
