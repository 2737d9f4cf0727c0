//! The keys of one file system or one backup in a bucket.
//!
//! A descriptor below the prefix names a random ID and holds the encrypted data keys. All other
//! keys are below that ID, so no key of another program can be mistaken for one of them.

use crate::descriptor::{DESCRIPTORS, Descriptor, corrupt_value, invalid};
use crate::keys::{KeyFile, Keys, random};
use crate::{Bucket, Catalog, Generation, stored};
use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, FsError, Result};
use dfs_proto::object_file::name;
use dfs_threads::Threads;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

const LOST_DESCRIPTOR: &str = "has data of dfs, but has lost its key `dfs-volume`: restore that, \
    start its server if it has one, or use a new prefix";
const OUTDATED: &str = "has metadata that this key cannot read, so `dfs-volume` may be from before \
    a rotation: restore its newest version, or restart its server if it has one";
const CORRUPT_COPY: &str = "cannot be compared with the corrupt `bucket-volume` in the data \
    directory: move that file away, and keep it";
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
        let Some(descriptor) = Descriptor::read(bucket).await? else { return Ok(None) };
        Volume::new(bucket, descriptor, key_file).map(Some)
    }

    fn new(bucket: &Bucket, descriptor: Descriptor, key_file: Option<&KeyFile>) -> Result<Volume> {
        let keys = descriptor.keys(key_file).map_err(|why| invalid(bucket, &why))?.into();
        let key_file = key_file.cloned();
        Ok(Volume { bucket: bucket.clone(), descriptor, keys, key_file, threads: Threads::Many })
    }

    /// A copy of the descriptor, for [`open_with`](Volume::open_with). It has a checksum and a
    /// random salt, and its keys are encrypted.
    pub fn descriptor(&self) -> Result<Bytes> {
        stored::seal(&Keys::default(), COPY, &self.descriptor.encode_to_vec())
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
        let copy = stored::open(&Keys::default(), COPY, Bytes::copy_from_slice(copy));
        let copy = copy.ok().and_then(|copy| Descriptor::decode(copy).ok());
        let copy = copy.ok_or_else(|| invalid(bucket, CORRUPT_COPY))?;
        let descriptor = match Descriptor::read(bucket).await {
            Ok(Some(found)) if found.id != copy.id || found.extends(&copy) => found,
            Ok(Some(found)) => found.require_same_line(&copy, bucket).map(|()| copy)?,
            Err(error) if error.code != Code::BadChecksum => return Err(error),
            _ if may_be_empty || has_volume(bucket, &format!("{:016x}", copy.id)).await? => copy,
            lost => return lost.map(|_| None),
        };
        Volume::new(bucket, descriptor, key_file).map(Some)
    }

    /// Opens a volume that must exist, for a command.
    pub async fn open_existing(bucket: &Bucket, key_file: Option<&KeyFile>) -> Result<Volume> {
        match Volume::open(bucket, key_file).await? {
            Some(volume) => Ok(volume.for_command()),
            None if has_volume(bucket, "").await? => Err(invalid(bucket, LOST_DESCRIPTOR)),
            None => Err(invalid(bucket, "holds neither a file system nor a backup")),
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
            descriptor = descriptor.with_keys(&Keys::default().extended()?, key_file)?;
        }
        if Descriptor::read(bucket).await?.is_none() {
            if has_volume(bucket, "").await? {
                return Err(invalid(bucket, LOST_DESCRIPTOR));
            }
            if descriptor.write_new(bucket).await? {
                return Volume::new(bucket, descriptor, key_file);
            }
        }
        // A server repeats its start. The other process may be its own attempt that timed out.
        let text = format!("{} was taken by another process at the same time", bucket.location());
        Err(FsError::new(Code::Unavailable, text))
    }

    /// Encrypts the data keys with `new`, and adds one for later values. Can be repeated after an
    /// interruption.
    pub async fn rotate_key(bucket: &Bucket, old: &KeyFile, new: &KeyFile) -> Result<()> {
        if old.keys() == new.keys() {
            return Err(FsError::new(Code::Invalid, "both key files hold the same key"));
        }
        let volume = match Volume::open_existing(bucket, Some(new)).await {
            Ok(rotated) => return rotated.repair_descriptors().await.map(drop),
            Err(error) if error.code != Code::Invalid => return Err(error),
            Err(_) => Volume::open_to_rotate(bucket, old).await?,
        };
        volume.repair_descriptors().await?;
        if let Some(newest) = Catalog::read(&volume).await?.generations.last() {
            match Generation::read(&volume, *newest).await {
                Err(error) if error.code == Code::BadChecksum => {
                    return Err(invalid(bucket, OUTDATED));
                }
                // A server may just have replaced it.
                Err(error) if error.code != Code::NotFound => return Err(error),
                _ => {}
            }
        }
        let next = volume.descriptor.clone().rotated(&volume.keys, new)?;
        crate::rotation::replace(bucket, &volume.descriptor, &next, new).await
    }

    /// Like [`open_existing`](Volume::open_existing), but also accepts the second key.
    async fn open_to_rotate(bucket: &Bucket, key_file: &KeyFile) -> Result<Volume> {
        let descriptor = Descriptor::read(bucket).await?.unwrap_or_default();
        let Some(keys) = descriptor.open_second_keys(key_file) else {
            return Volume::open_existing(bucket, Some(key_file)).await;
        };
        let (bucket, descriptor) = (bucket.clone(), descriptor.without_second_keys());
        let (keys, threads) = (keys.into(), Threads::Many);
        Ok(Volume { bucket, descriptor, keys, key_file: None, threads }.for_command())
    }

    /// Makes both descriptors the newest one, from the bucket or from memory, and returns whether
    /// they were not. Fails with `Invalid` if the prefix now holds another volume.
    pub async fn repair_descriptors(&self) -> Result<bool> {
        let mut found = Descriptor::read_both(&self.bucket).await?.map(|it| it?.ok());
        if let [Some(first), Some(second)] = &found
            && self.set_aside_if_late(first, second).await?
        {
            found[0] = None;
        }
        if let ([None, None], Some(new)) = (&found, self.replaced_key_file()) {
            // The lost descriptors were rotated, or the file was overwritten by mistake. Either key
            // may be the only one that is left.
            let undecided = self.descriptor.clone().with_second_keys(&self.keys, &new)?;
            return undecided.write(&self.bucket).await.map(|()| true);
        }
        if found.iter().flatten().any(|descriptor| descriptor.id != self.id()) {
            return Err(invalid(&self.bucket, "now holds another volume"));
        }
        for descriptor in found.iter().flatten() {
            descriptor.require_same_line(&self.descriptor, &self.bucket)?;
        }
        let newer = found.iter().flatten().filter(|it| it.extends(&self.descriptor));
        let newest = newer.max_by_key(|it| it.rotations.len()).unwrap_or(&self.descriptor);
        // Opening it with the first key has shown that the second one is not needed.
        let newest = match *newest == self.descriptor {
            true => newest.clone().without_second_keys(),
            false => newest.clone(),
        };
        if found.iter().all(|descriptor| descriptor.as_ref() == Some(&newest)) {
            return Ok(false);
        }
        newest.write(&self.bucket).await.map(|()| true)
    }

    /// Whether `first` is from a write that timed out and arrived after its repetition. It is kept
    /// under another key in case its data key was used.
    async fn set_aside_if_late(&self, first: &Descriptor, second: &Descriptor) -> Result<bool> {
        if first.is_same_line(second)
            || !second.is_same_line(&self.descriptor)
            || first.id != self.id()
                && has_volume(&self.bucket, &format!("{:016x}", first.id)).await?
        {
            return Ok(false);
        }
        let key = format!("late/{:016x}", first.rotations.last().unwrap_or(&first.id));
        let value = stored::seal(&Keys::default(), DESCRIPTORS[0], &first.encode_to_vec())?;
        self.bucket.put(&self.full(&key), value).await.map(|()| true)
    }

    /// The key file, if its key has changed since the volume was opened.
    fn replaced_key_file(&self) -> Option<KeyFile> {
        let old = self.key_file.as_ref()?;
        KeyFile::read(&old.path).ok().filter(|new| new.keys() != old.keys())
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
        content.map_err(|why| corrupt_value(&self.bucket, &key, why))
    }

    /// The length of a value's content, without verification.
    pub async fn content_len(&self, key: &str) -> Result<u64> {
        let key = self.full(key);
        let start = self.bucket.get(&key, Some(stored::HEADER as u64)).await?;
        stored::content_len(&start).map_err(|why| corrupt_value(&self.bucket, &key, why))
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
        mut each: impl FnMut(Vec<(String, u64)>) -> Done,
    ) -> Result<()> {
        let (prefix, mut token) = (self.full(prefix), None);
        loop {
            let page = self.bucket.list(&prefix, token).await?;
            each(page.keys).await?;
            let Some(next) = page.next else { return Ok(()) };
            token = Some(next);
        }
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
        format!("dfs-{:016x}/{key}", self.id())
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

/// Whether the bucket has a key of a volume whose ID starts with `id`.
async fn has_volume(bucket: &Bucket, id: &str) -> Result<bool> {
    let is_of_volume = |(rest, _): &(String, u64)| {
        let digits = rest.split_once('/').map(|(digits, _)| digits);
        digits.is_some_and(|it| {
            id.len() + it.len() == 16 && it.bytes().all(|b| b.is_ascii_hexdigit())
        })
    };
    Ok(bucket.list(&format!("dfs-{id}"), None).await?.keys.iter().any(is_of_volume))
}
