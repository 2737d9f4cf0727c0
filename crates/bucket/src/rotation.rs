//! Replaces the key file of a volume: encrypts the data keys with the new one, and adds a data key
//! for later values.
//!
//! A server restores lost descriptors from its own copy, which would undo a rotation that it does
//! not know of. So a server rotates its volume itself, and the command is for backups.

use crate::descriptor::Descriptor;
use crate::descriptors::{Descriptors, OTHER_VOLUME};
use crate::keys::{KeyFile, Keys};
use crate::volume::{NO_VOLUME, object_key, parse_copy};
use crate::{Bucket, Catalog, Generation, Volume, stored};
use dfs_core::extent::ObjectName;
use dfs_core::{Code, Result};
use std::collections::BTreeSet;
use std::future::ready;

const OUTDATED: &str = "has data that these keys cannot read, so `dfs-volume.*` may be from \
    before a rotation: restart its server with the key of its last start, or run `dfs-server \
    rotate-key` with one --new-key-file for each later key, in their order";
const SWAPPED: &str = "check whether the two key files are swapped; nothing was changed";
const HAS_SERVER: &str = "belongs to a server, which replaces its key itself: restart it with \
    `--key-file NEW --old-key-file OLD`; nothing was changed";

impl Volume {
    /// Rotates a backup, or repeats a server's rotation that the bucket has lost. Can be repeated
    /// after an interruption, and merges concurrent rotations to these two keys.
    pub async fn rotate_key(bucket: &Bucket, old: &KeyFile, new: &KeyFile) -> Result<Volume> {
        Volume::rotate_key_through(bucket, old, &[], new).await
    }

    /// The same for several rotations in a row, with the key files `between` these two.
    pub async fn rotate_key_through(
        bucket: &Bucket,
        old: &KeyFile,
        between: &[KeyFile],
        new: &KeyFile,
    ) -> Result<Volume> {
        let (mut found, mut last) = (Descriptors::read(bucket, None).await?, old);
        for key_file in between {
            if !found.intact().any(|it| it.has_retired(key_file)) {
                found.add(next_descriptor(bucket, &found, last, key_file)?);
            }
            last = key_file;
        }
        let next = next_descriptor(bucket, &found, last, new)?;
        if found.intact().all(|it| *it != next) {
            for of_server in found.intact().filter(|it| !it.is_backup) {
                let open = |key| Volume::new(bucket, of_server.clone(), Some(key)).ok();
                if let Some(volume) = between.iter().chain([old]).find_map(open)
                    && volume.for_command().can_read_metadata().await?
                {
                    return Err(bucket.invalid(HAS_SERVER));
                }
            }
            let volume = Volume::new(bucket, next.clone(), Some(new))?.for_command();
            volume.require_readable_metadata().await?;
            next.write(volume.bucket()).await?;
        }
        // Of two concurrent rotations to different keys, at least one sees the other here.
        let volume = Volume::open_existing(bucket, Some(new)).await?;
        volume.repair_descriptors(None).await.map(|_| volume)
    }

    /// Fails with `Invalid` unless a rotation has replaced `old`. Swapped key files would otherwise
    /// pass for the repetition of a rotation.
    pub fn require_retired(&self, old: &KeyFile) -> Result<()> {
        let why = format!("has never had the key in {}: {SWAPPED}", old.path.display());
        self.descriptor.has_retired(old).then_some(()).ok_or_else(|| self.bucket().invalid(&why))
    }

    /// The volume of a server as it is after a rotation. Writes nothing: the server replaces its
    /// `copy` of the descriptor, and then calls [`repair_descriptors`](Volume::repair_descriptors).
    pub async fn open_rotated(
        bucket: &Bucket,
        old: &KeyFile,
        new: &KeyFile,
        copy: &[u8],
    ) -> Result<Volume> {
        let copy = parse_copy(bucket, copy)?;
        let mut found = Descriptors::read(bucket, copy.as_ref().map(|it| it.id)).await?;
        if let Some(copy) = copy {
            if found.are_foreign_to(copy.id) {
                return Err(bucket.invalid(OTHER_VOLUME));
            }
            found.add(copy);
        }
        let volume = Volume::new(bucket, next_descriptor(bucket, &found, old, new)?, Some(new))?;
        volume.require_readable_metadata().await.map(|()| volume)
    }

    /// Fails with `Invalid` if the newest generation, or without one the newest object, has a data
    /// key of a later rotation. New data would then be written with a retired key. `catalog` has the
    /// end markers.
    pub async fn require_current_keys(&self, catalog: &Catalog) -> Result<()> {
        // A readable marker of the last writer shows that an unknown key ID is only corruption.
        let newest = catalog.generations.last();
        let writer = newest.map(|id| id.owner).or(catalog.head().map(|head| head.owner));
        if self.data_key() == 0 || writer.is_some_and(|owner| catalog.has_marker(owner)) {
            return Ok(());
        }
        let key = match newest.map(|id| id.key()).filter(|key| !catalog.is_truncated(key)) {
            None => self.newest_object().await?.map(object_key),
            manifest => manifest,
        };
        let Some(key) = key.map(|key| self.full(&key)) else { return Ok(()) };
        let start = match self.bucket().get(&key, Some(stored::HEADER as u64)).await {
            Err(error) if error.code == Code::NotFound => return Ok(()),
            start => start?,
        };
        let is_known = stored::data_key(&start).is_none_or(|id| self.has_data_key(id.into()));
        let why = format!("{OUTDATED}. If there was no rotation, `{key}` is corrupt");
        is_known.then_some(()).ok_or_else(|| self.bucket().invalid(&why))
    }

    async fn newest_object(&self) -> Result<Option<ObjectName>> {
        let mut newest = None;
        self.list_objects(|page| {
            newest = page.into_iter().map(|(name, _)| name).chain(newest).max_by_key(|it| it.born);
            ready(Ok(()))
        })
        .await?;
        Ok(newest)
    }

    async fn require_readable_metadata(&self) -> Result<()> {
        self.can_read_metadata().await?.then_some(()).ok_or_else(|| self.bucket().invalid(OUTDATED))
    }

    async fn can_read_metadata(&self) -> Result<bool> {
        let Some(newest) = Catalog::read(self).await?.generations.pop_last() else {
            return Ok(true);
        };
        match Generation::read(self, newest).await {
            Err(error) if error.code == Code::BadChecksum => Ok(false),
            // Its writer may just have replaced it.
            Err(error) if error.code == Code::NotFound => Ok(true),
            read => read.map(|_| true),
        }
    }
}

/// The descriptor that has all data keys under `new`. It is one of `found` after a rotation.
fn next_descriptor(
    bucket: &Bucket,
    found: &Descriptors<'_>,
    old: &KeyFile,
    new: &KeyFile,
) -> Result<Descriptor> {
    old.require_different(new)?;
    let newest = found.newest()?.ok_or_else(|| bucket.invalid(NO_VOLUME))?;
    if newest.keys(Some(new)).is_ok() && found.require_included_in(&newest).is_ok() {
        return Ok(newest);
    }
    if found.intact().any(|it| it.has_retired(new)) {
        let why = format!("has retired the key in {}: {SWAPPED}", new.path.display());
        return Err(bucket.invalid(&why));
    }
    let open = |it: &Descriptor| it.keys(Some(new)).or_else(|_| it.keys(Some(old)));
    let earlier = Vec::from_iter(found.intact().flat_map(open));
    if let (Err(why), []) = (open(&newest), &earlier[..]) {
        let why =
            if newest.keys.is_empty() { why } else { format!("{why} or {}", new.path.display()) };
        return Err(bucket.invalid(&why));
    }
    let retired = found.intact().flat_map(|it| it.retired.clone());
    let retired = BTreeSet::from_iter(retired.chain([old.fingerprint(newest.id)]));
    let next = Descriptor { retired: retired.into_iter().collect(), ..newest };
    let next = next.with_keys(&Keys::rotated(&earlier, new)?, new)?;
    match found.require_included_in(&next) {
        Ok(()) => Ok(next),
        // `next` does not exist, so the advice for the old key fits better.
        Err(refusal) => found.current(Some(old)).and(Err(refusal)),
    }
}
