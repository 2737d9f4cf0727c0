//! The keys of one file system or one backup in a bucket.
//!
//! A descriptor below the prefix names a random ID and holds the encrypted data keys. All other
//! keys are below that ID, so no key of another program can be mistaken for one of them.

use crate::descriptor::{Descriptor, directory};
use crate::descriptors::{self, Descriptors, LOST_DESCRIPTOR, OTHER_VOLUME, find_data};
use crate::keys::{KeyFile, Keys, fill_random, random};
use crate::{Bucket, Claim, Owner, stored};
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, FsError, Result};
use dfs_proto::object_file::name;
use dfs_threads::Threads;
use std::sync::Arc;
use std::time::Duration;

const FORKED: &str = "was rotated separately from this server, so each has a data key that the \
    other lacks; nothing was changed. Pass one key as --key-file and the other as --old-key-file";
const ONLY_COPY: &str = ". Its `dfs-volume.*` is lost or outdated";
const LAST_KEY: &str =
    "use the key file of this server's last start, or pass that as --old-key-file to replace it";
const CORRUPT_COPY: &str = "cannot be compared with the corrupt `bucket-volume` in the data \
    directory: move that file away, and keep it";
pub(crate) const NO_VOLUME: &str = "holds neither a file system nor a backup";
/// The name under which a copy of the descriptor is checksummed.
const COPY: &str = "bucket-volume";
const OBJECTS: &str = "objects/";
/// Next to the objects, so that the same policy applies. It is not the name of an object.
const PROBE: &str = "objects/upload-probe";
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
    /// Nothing was written, because this later owner may have replaced the key.
    Superseded(Owner),
}

/// A volume with its keys. Its methods fail as [`Backend`](crate::Backend), and with `BadChecksum`
/// for a corrupt value. A read may also find its value [unreadable](crate::is_unreadable).
#[derive(Clone)]
pub struct Volume {
    bucket: Bucket,
    pub(crate) descriptor: Descriptor,
    pub(crate) keys: Arc<Keys>,
    key_file: Option<KeyFile>,
    pub(crate) threads: Threads,
}

impl Volume {
    /// Opens the volume of a bucket; `None` if it has none. Fails with `Invalid` for a wrong key.
    pub async fn open(bucket: &Bucket, key_file: Option<&KeyFile>) -> Result<Option<Volume>> {
        let current = Descriptors::read(bucket, None).await?.current(key_file)?;
        current.map(|descriptor| Volume::new(bucket, descriptor, key_file)).transpose()
    }

    pub(crate) fn new(
        bucket: &Bucket,
        descriptor: Descriptor,
        key_file: Option<&KeyFile>,
    ) -> Result<Volume> {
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
        let Some(copy) = parse_copy(bucket, copy)? else {
            return Volume::open(bucket, key_file).await;
        };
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

    /// Writes the newest descriptor again if a key of it is lost, and deletes those that earlier key
    /// files open. Only the `server` that owns the volume knows of every rotation, so only it writes
    /// one that the bucket lacks altogether. Fails with `Invalid` if the prefix now holds another
    /// volume or a concurrent rotation.
    pub async fn repair_descriptors(&self, server: Option<Owner>) -> Result<Repair> {
        let own = &self.descriptor;
        let found = Descriptors::read(&self.bucket, Some(own.id)).await?;
        if found.are_foreign_to(own.id) {
            return Err(self.bucket.invalid(OTHER_VOLUME));
        }
        let newer = found.intact().filter(|descriptor| descriptor.includes(own.name()));
        let newest = match (newer.max_by_key(|descriptor| descriptor.key_ids.len()), server) {
            (Some(newest), _) => newest,
            (None, None) => return Err(self.bucket.invalid(LOST_DESCRIPTOR)),
            (None, Some(server)) => match Claim::current(self).await? {
                Some(owner) if owner > server => return Ok(Repair::Superseded(owner)),
                _ => own,
            },
        };
        let was_lost = found.complete(newest).await?;
        found.delete_older_than(own).await?;
        found.require_included_in(newest)?;
        Ok(if was_lost { Repair::Done } else { Repair::Unneeded })
    }

    /// Whether both keys of its descriptor, or of a later one, are intact.
    pub async fn has_both_descriptors(&self) -> Result<bool> {
        let found = Descriptors::read(&self.bucket, Some(self.id())).await?;
        Ok(found.intact().any(|it| it.includes(self.descriptor.name()) && found.is_complete(it)))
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

    /// The ID of the data key for new values; 0 without encryption.
    pub fn data_key(&self) -> u32 {
        self.keys.current()
    }

    /// Whether it has the data key with this ID.
    pub fn has_data_key(&self, id: u64) -> bool {
        u32::try_from(id).is_ok_and(|id| self.keys.get(id).is_some())
    }

    /// Whether the key file with which it was opened now has another key or none.
    pub fn has_key_file_changed(&self) -> bool {
        self.key_file.as_ref().is_some_and(KeyFile::has_changed)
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

    /// After a [`Refusal`](crate::Refusal), uploads a value of the refused size and deletes it. Its
    /// success ends the refusal, so a bucket that keeps deleted values gets one for each refusal.
    pub async fn probe_uploads(&self) -> Result<()> {
        let Some(refusal) = self.bucket.traffic().refusal else { return Ok(()) };
        // Random, so that it is not compressed.
        let mut content = vec![0; (refusal.bytes as usize).min(stored::LENGTH_MAX)];
        fill_random(&mut content)?;
        self.put(PROBE, content.into()).await?;
        self.delete([PROBE.into()]).await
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

    pub(crate) fn full(&self, key: &str) -> String {
        directory(self.id()) + key
    }

    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let done = self.threads.spawn_blocking(async move { work() }).await;
        done.map_err(|_| FsError::new(Code::Unavailable, "the process is stopping"))
    }
}

/// Parses the result of [`Volume::descriptor`]; `None` if there is no copy.
pub(crate) fn parse_copy(bucket: &Bucket, copy: &[u8]) -> Result<Option<Descriptor>> {
    let parsed = (!copy.is_empty()).then(|| Descriptor::open(COPY, Bytes::copy_from_slice(copy)));
    parsed.transpose().map_err(|_| bucket.invalid(CORRUPT_COPY))
}

/// The key of an object in a volume.
pub fn object_key(object: ObjectName) -> String {
    format!("{OBJECTS}{}", name::text(object))
}
