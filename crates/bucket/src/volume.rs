//! The keys of one file system or one backup in a bucket.
//!
//! A descriptor below the prefix names a random ID and holds the encrypted data keys. All other
//! keys are below that ID, so no key of another program can be mistaken for one of them.

use crate::descriptor::{Descriptor, directory};
use crate::descriptors::{self, Descriptors, OTHER_VOLUME, find_data};
use crate::keys::{KeyFile, Keys, random};
use crate::{Bucket, Catalog, Generation, stored};
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, FsError, Result};
use dfs_proto::object_file::name;
use dfs_threads::Threads;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

const OUTDATED: &str = "has metadata that these keys cannot read, so `dfs-volume.*` may be from \
    before a rotation: repeat that rotation, or restart its server if it has one";
const FORKED: &str = "was rotated separately from this server, so each has a data key that the \
    other lacks; nothing was changed. Move away `dfs-volume.*` and `dfs-*/dfs-volume.*`, start \
    this server with its last key, move them back, and run `dfs-server rotate-key` from one key to \
    the other";
const ONLY_COPY: &str = ". Its `dfs-volume.*` is lost or outdated";
const LAST_KEY: &str =
    "use the key file of this server's last start, and then repeat any later rotation";
const CORRUPT_COPY: &str = "cannot be compared with the corrupt `bucket-volume` in the data \
    directory: move that file away, and keep it";
const NO_VOLUME: &str = "holds neither a file system nor a backup";
const KEY_FILE_CHANGED: &str = "has lost all `dfs-volume.*`, and cannot be restored. They are not \
    written again, because the key file no longer has the key of this server's start: put that key \
    back, and then repeat any rotation. If it is gone, run `dfs backup` before this server stops";
/// The name under which a copy of the descriptor is checksummed.
const COPY: &str = "bucket-volume";
const OBJECTS: &str = "objects/";
/// How long a command repeats a request.
const COMMAND_RETRY_TIME: Duration = Duration::from_secs(120);

/// What a volume holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// The data of a server that runs with `--bucket`.
    FileSystem,
    /// The generations of `dfs backup`.
    Backup,
}

/// The state of the descriptors after [`Volume::repair_descriptors`].
#[derive(Debug, PartialEq)]
pub enum Repair {
    /// Nothing was lost.
    Unneeded,
    /// A descriptor was written again.
    Done,
}

/// A volume with its keys. Its methods fail as [`Backend`](crate::Backend), and with `BadChecksum`
/// for a corrupt value.
#[derive(Clone)]
pub struct Volume {
    bucket: Bucket,
    descriptor: Descriptor,
    keys: Arc<Keys>,
    key_file: Option<KeyFile>,
    pub(crate) threads: Threads,
}

impl Volume {
    /// Opens the volume of a bucket; `None` if it has none. Fails with `Invalid` for a wrong key.
    pub async fn open(bucket: &Bucket, key_file: Option<&KeyFile>) -> Result<Option<Volume>> {
        let current = Descriptors::read(bucket, None).await?.current(key_file)?;
        current.map(|descriptor| Volume::new(bucket, descriptor, key_file)).transpose()
    }

    fn new(bucket: &Bucket, descriptor: Descriptor, key_file: Option<&KeyFile>) -> Result<Volume> {
        let keys = descriptor.keys(key_file).map_err(|why| bucket.invalid(&why))?.into();
        let key_file = key_file.cloned();
        Ok(Volume { bucket: bucket.clone(), descriptor, keys, key_file, threads: Threads::Many })
    }

    /// A copy of the descriptor, for [`open_with`](Volume::open_with). It has a checksum and a
    /// random salt, and its keys are encrypted.
    pub fn descriptor(&self) -> Result<Bytes> {
        self.descriptor.seal(COPY)
    }

    /// Like [`open`](Volume::open), but uses a `copy` of the descriptor if the bucket lacks any of
    /// its keys. A bucket without any key of that volume counts only if it `may_be_empty`.
    pub async fn open_with(
        bucket: &Bucket,
        key_file: Option<&KeyFile>,
        copy: &[u8],
        may_be_empty: bool,
    ) -> Result<Option<Volume>> {
        if copy.is_empty() {
            return Volume::open(bucket, key_file).await;
        }
        let copy = Descriptor::open(COPY, Bytes::copy_from_slice(copy));
        let copy = copy.map_err(|_| bucket.invalid(CORRUPT_COPY))?;
        let found = Descriptors::read(bucket, Some(copy.id)).await?;
        let lacks_keys = !found.are_foreign_to(copy.id)
            && !found.intact().any(|descriptor| descriptor.includes(copy.name()));
        let is_its_prefix = may_be_empty
            || found.intact().next().is_some()
            || find_data(bucket, Some(copy.id)).await?.is_some();
        let current = if lacks_keys && is_its_prefix {
            found.require_included_in(&copy).map_err(|_| bucket.invalid(FORKED))?;
            copy.keys(key_file)
                .map_err(|why| bucket.invalid(&format!("{why}{ONLY_COPY}: {LAST_KEY}")))?;
            Some(copy)
        } else {
            let current = found.current(key_file)?;
            if key_file.is_some() && !copy.keys.is_empty() && current.as_ref() == Some(&copy) {
                copy.keys(key_file).map_err(|why| bucket.invalid(&format!("{why}: {LAST_KEY}")))?;
            }
            current
        };
        current.map(|descriptor| Volume::new(bucket, descriptor, key_file)).transpose()
    }

    /// Opens a volume that must exist, for a command.
    pub async fn open_existing(bucket: &Bucket, key_file: Option<&KeyFile>) -> Result<Volume> {
        match Volume::open(bucket, key_file).await? {
            Some(volume) => Ok(volume.for_command()),
            None => Err(bucket.invalid(NO_VOLUME)),
        }
    }

    /// Creates a volume in a bucket that has none.
    pub async fn create(
        bucket: &Bucket,
        key_file: Option<&KeyFile>,
        contents: Contents,
        FileSystemId(file_system): FileSystemId,
    ) -> Result<Volume> {
        let (id, is_backup) = (u64::from_le_bytes(random()?).max(1), contents == Contents::Backup);
        let mut descriptor = Descriptor { id, file_system, is_backup, ..Descriptor::default() };
        if let Some(key_file) = key_file {
            descriptor = descriptor.with_keys(&Keys::generate()?, key_file)?;
        }
        if Descriptors::read(bucket, None).await?.newest()?.is_none() {
            // The copy makes this the volume with data, so it waits for the end of any race.
            let [key, copy] = descriptor.name().keys();
            bucket.put(&key, descriptor.seal(&key)?).await?;
            if descriptors::list(bucket, "").await?.iter().all(|(name, _)| name.volume == id) {
                bucket.put(&copy, descriptor.seal(&copy)?).await?;
                return Volume::new(bucket, descriptor, key_file);
            }
        }
        // A server repeats its start. The other process may be its own attempt that timed out.
        let text = format!("{} was taken by another process at the same time", bucket.location());
        Err(FsError::new(Code::Unavailable, text))
    }

    /// Encrypts the data keys with `new`, and adds one for later values. Can be repeated after an
    /// interruption, and merges concurrent rotations to these two keys.
    pub async fn rotate_key(bucket: &Bucket, old: &KeyFile, new: &KeyFile) -> Result<()> {
        if old.keys() == new.keys() {
            return Err(FsError::new(Code::Invalid, "both key files hold the same key"));
        }
        let found = Descriptors::read(bucket, None).await?;
        let newest = found.newest()?.ok_or_else(|| bucket.invalid(NO_VOLUME))?;
        if newest.keys(Some(new)).is_err() || found.require_included_in(&newest).is_err() {
            let open = |it: &Descriptor| it.keys(Some(new)).or_else(|_| it.keys(Some(old)));
            let earlier = Vec::from_iter(found.intact().flat_map(open));
            if let (Err(why), []) = (open(&newest), &earlier[..]) {
                return Err(bucket.invalid(&why));
            }
            let next = newest.with_keys(&Keys::rotated(&earlier, new)?, new)?;
            if let Err(refusal) = found.require_included_in(&next) {
                // `next` does not exist, so the advice for the old key fits better.
                return found.current(Some(old)).and(Err(refusal));
            }
            let next = Volume::new(bucket, next, Some(new))?.for_command();
            next.require_readable_metadata().await?;
            next.descriptor.write(&next.bucket).await?;
        }
        // Of two concurrent rotations to different keys, at least one sees the other here.
        Volume::open_existing(bucket, Some(new)).await?.repair_descriptors().await.map(drop)
    }

    async fn require_readable_metadata(&self) -> Result<()> {
        let Some(newest) = Catalog::read(self).await?.generations.pop_last() else { return Ok(()) };
        match Generation::read(self, newest).await {
            Err(error) if error.code == Code::BadChecksum => Err(self.bucket.invalid(OUTDATED)),
            // A server may just have replaced it.
            Err(error) if error.code == Code::NotFound => Ok(()),
            read => read.map(drop),
        }
    }

    /// Writes the newest descriptor, from the bucket or from memory, if a key of it is lost.
    /// Deletes those that earlier key files open. Fails with `Invalid` if the prefix now holds
    /// another volume or a concurrent rotation, or if all descriptors are lost and the key file has
    /// changed.
    pub async fn repair_descriptors(&self) -> Result<Repair> {
        let own = &self.descriptor;
        let found = Descriptors::read(&self.bucket, Some(own.id)).await?;
        if found.are_foreign_to(own.id) {
            return Err(self.bucket.invalid(OTHER_VOLUME));
        }
        if found.intact().next().is_none()
            && self.key_file.as_ref().is_some_and(KeyFile::has_changed)
        {
            // A rotation may have revoked the old key, and the new one may be a mistake.
            return Err(self.bucket.invalid(KEY_FILE_CHANGED));
        }
        let newer = found.intact().filter(|descriptor| descriptor.includes(own.name()));
        let newest = newer.max_by_key(|descriptor| descriptor.key_ids.len()).unwrap_or(own);
        let was_lost = found.complete(newest).await?;
        found.delete_older_than(own).await?;
        found.require_included_in(newest)?;
        Ok(if was_lost { Repair::Done } else { Repair::Unneeded })
    }

    /// Makes requests outlast an outage, because no client repeats them.
    pub fn for_command(mut self) -> Volume {
        self.bucket.set_retry_time(COMMAND_RETRY_TIME);
        self
    }

    /// Sets where compression and encryption run.
    pub fn on(self, threads: Threads) -> Volume {
        Volume { threads, ..self }
    }

    /// The random ID, which is never 0.
    pub fn id(&self) -> u64 {
        self.descriptor.id
    }

    /// The file system whose data it holds.
    pub fn file_system(&self) -> FileSystemId {
        FileSystemId(self.descriptor.file_system)
    }

    /// Whether it is a backup.
    pub fn contents(&self) -> Contents {
        if self.descriptor.is_backup { Contents::Backup } else { Contents::FileSystem }
    }

    /// Its bucket.
    pub fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    /// Reads and verifies a value.
    pub async fn get(&self, key: &str) -> Result<Bytes> {
        let (key, keys) = (self.full(key), self.keys.clone());
        let (value, context) = (self.bucket.get(&key, None).await?, key.clone());
        let content = self.compute(move || stored::open(&keys, &context, value)).await?;
        content.map_err(|why| self.bucket.corrupt(&key, why))
    }

    /// The length of a value's content, without verification.
    pub async fn content_len(&self, key: &str) -> Result<u64> {
        let key = self.full(key);
        let start = self.bucket.get(&key, Some(stored::HEADER as u64)).await?;
        stored::content_len(&start).map_err(|why| self.bucket.corrupt(&key, why))
    }

    /// Writes a value, and returns its stored size.
    pub async fn put(&self, key: &str, content: Bytes) -> Result<u64> {
        let (key, keys) = (self.full(key), self.keys.clone());
        let context = key.clone();
        let value = self.compute(move || stored::seal(&keys, &context, &content)).await??;
        let size = value.len() as u64;
        self.bucket.put(&key, value).await.map(|()| size)
    }

    /// Deletes those of these keys that exist.
    pub async fn delete(&self, keys: impl IntoIterator<Item = String>) -> Result<()> {
        let keys = Vec::from_iter(keys.into_iter().map(|key| self.full(&key)));
        self.bucket.delete(&keys).await
    }

    /// Calls `each` with pages of the keys below `prefix`, without it, and their stored sizes.
    pub async fn list<Done: Future<Output = Result<()>>>(
        &self,
        prefix: &str,
        each: impl FnMut(Vec<(String, u64)>) -> Done,
    ) -> Result<()> {
        self.bucket.list_all(&self.full(prefix), each).await
    }

    /// Like [`list`](Volume::list), for the objects. Keys with other names are left out, and so are
    /// values without content.
    pub async fn list_objects<Done: Future<Output = Result<()>>>(
        &self,
        mut each: impl FnMut(Vec<(ObjectName, u64)>) -> Done,
    ) -> Result<()> {
        let parse = |(key, bytes): (String, u64)| {
            let object = name::parse(&key).filter(|object| name::text(*object) == key)?;
            (bytes > stored::HEADER as u64).then_some((object, bytes))
        };
        self.list(OBJECTS, |page| each(page.into_iter().filter_map(parse).collect())).await
    }

    fn full(&self, key: &str) -> String {
        directory(self.id()) + key
    }

    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let done = self.threads.blocking(&Handle::current(), async move { work() }).await;
        done.map_err(|_| FsError::new(Code::Unavailable, "the process is stopping"))
    }
}

/// The key of an object in a volume.
pub fn object_key(object: ObjectName) -> String {
    format!("{OBJECTS}{}", name::text(object))
}
