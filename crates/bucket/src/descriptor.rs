//! The descriptor of a volume: its ID and its encrypted data keys.

use crate::keys::{KeyFile, Keys, random};
use crate::{Bucket, stored};
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use prost::Message;

/// The descriptor is stored twice, because nothing can be decrypted without it.
pub(crate) const DESCRIPTORS: [&str; 2] = ["dfs-volume", "dfs-volume.copy"];
const FORKED: &str = "was rotated separately from this server, so each has a data key that the \
    other lacks; nothing was changed. Move away `bucket-volume` in the data directory or both \
    `dfs-volume` keys, and keep them: data with that key becomes unreadable";
const LOST_ROTATION: &str = "lost `dfs-volume` while the key file changed, so the earlier key \
    still opens it: run `dfs-server rotate-key` from either key to a new one";

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Descriptor {
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) file_system: u64,
    #[prost(bool, tag = "3")]
    pub(crate) is_backup: bool,
    /// The data keys as a stored value under the key file; empty without encryption.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) keys: Bytes,
    /// A random number for each rotation.
    #[prost(fixed64, repeated, tag = "5")]
    pub(crate) rotations: Vec<u64>,
    /// The same data keys under the key of a rotation that may have been lost. That key can only
    /// rotate them: a server would go on with a data key that the old key opens.
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) second_keys: Bytes,
}

impl Descriptor {
    /// Whether it has all data keys of `other`. Only then may it replace that.
    pub(crate) fn extends(&self, other: &Descriptor) -> bool {
        self.rotations.starts_with(&other.rotations)
    }

    /// Whether one of them may replace the other.
    pub(crate) fn is_same_line(&self, other: &Descriptor) -> bool {
        self.id == other.id && (self.extends(other) || other.extends(self))
    }

    /// Fails with `Invalid` if each has a data key that the other lacks.
    pub(crate) fn require_same_line(&self, other: &Descriptor, bucket: &Bucket) -> Result<()> {
        match self.is_same_line(other) {
            true => Ok(()),
            false => Err(invalid(bucket, FORKED)),
        }
    }

    /// Authenticates the other fields along with the keys.
    fn context(&self) -> String {
        format!("{:016x} {:016x} {}", self.id, self.file_system, self.is_backup)
    }

    pub(crate) fn with_keys(self, keys: &Keys, key_file: &KeyFile) -> Result<Descriptor> {
        let keys = stored::seal(&key_file.keys(), &self.context(), &keys.encode())?;
        Ok(Descriptor { keys, ..self.without_second_keys() })
    }

    /// The next descriptor, which has `keys` and a new data key under `key_file`.
    pub(crate) fn rotated(mut self, keys: &Keys, key_file: &KeyFile) -> Result<Descriptor> {
        self.rotations.push(u64::from_le_bytes(random()?));
        self.with_keys(&keys.clone().extended()?, key_file)
    }

    /// Differs, so that the second keys cannot be passed off as the result of a rotation.
    fn second_context(&self) -> String {
        format!("{} second", self.context())
    }

    pub(crate) fn with_second_keys(self, keys: &Keys, key_file: &KeyFile) -> Result<Descriptor> {
        let second_keys = stored::seal(&key_file.keys(), &self.second_context(), &keys.encode())?;
        Ok(Descriptor { second_keys, ..self })
    }

    pub(crate) fn without_second_keys(self) -> Descriptor {
        Descriptor { second_keys: Bytes::new(), ..self }
    }

    pub(crate) fn open_second_keys(&self, key_file: &KeyFile) -> Option<Keys> {
        let keys = stored::open(&key_file.keys(), &self.second_context(), self.second_keys.clone());
        keys.ok().map(|bytes| Keys::decode(&bytes))
    }

    /// The error completes a sentence about the bucket.
    pub(crate) fn keys(&self, key_file: Option<&KeyFile>) -> Result<Keys, String> {
        match (self.keys.is_empty(), key_file) {
            (true, None) => Ok(Keys::default()),
            (true, Some(_)) => Err("is not encrypted: omit --key-file, or use a new prefix".into()),
            (false, None) => Err("is encrypted: pass --key-file".into()),
            (false, Some(file)) => stored::open(&file.keys(), &self.context(), self.keys.clone())
                .map(|bytes| Keys::decode(&bytes))
                .map_err(|_| match self.open_second_keys(file) {
                    Some(_) => LOST_ROTATION.into(),
                    None => format!("is encrypted with another key than {}", file.path.display()),
                }),
        }
    }

    /// The newest intact descriptor. Fails if there are only corrupt ones. Of two equally new
    /// ones, the second wins: it is written only after the first was confirmed.
    pub(crate) async fn read(bucket: &Bucket) -> Result<Option<Descriptor>> {
        let found = Descriptor::read_both(bucket).await?;
        match found.iter().flatten().flatten().max_by_key(|it| it.rotations.len()) {
            Some(newest) => Ok(Some(newest.clone())),
            None => found.into_iter().flatten().next().transpose(),
        }
    }

    pub(crate) async fn read_both(bucket: &Bucket) -> Result<[Option<Result<Descriptor>>; 2]> {
        let read = |key: &'static str| async move {
            let value = match bucket.get(key, None).await {
                Err(error) if error.code == Code::NotFound => return Ok(None),
                value => stored::open(&Keys::default(), key, value?),
            };
            let found = value.and_then(|it| Descriptor::decode(it).map_err(|_| "is malformed"));
            Result::<_>::Ok(Some(found.map_err(|why| corrupt_value(bucket, key, why))))
        };
        Ok([read(DESCRIPTORS[0]).await?, read(DESCRIPTORS[1]).await?])
    }

    pub(crate) async fn write(&self, bucket: &Bucket) -> Result<()> {
        for key in DESCRIPTORS {
            self.put(bucket, key).await?;
        }
        Ok(())
    }

    /// Writes a new or rotated descriptor, and returns false if another process has written one too.
    ///
    /// It checks the other key after each write. However late its writes arrive, it therefore
    /// overwrites at most one key of a process that has succeeded, and restores that from the other.
    pub(crate) async fn write_new(&self, bucket: &Bucket) -> Result<bool> {
        for key in DESCRIPTORS {
            self.put(bucket, key).await?;
            let mut found = Descriptor::read_both(bucket).await?.into_iter().flatten().flatten();
            if let Some(other) = found.rfind(|it| it.id != self.id || !self.extends(it)) {
                return other.put(bucket, key).await.map(|()| false);
            }
        }
        Ok(true)
    }

    async fn put(&self, bucket: &Bucket, key: &str) -> Result<()> {
        bucket.put(key, stored::seal(&Keys::default(), key, &self.encode_to_vec())?).await
    }
}

pub(crate) fn invalid(bucket: &Bucket, why: &str) -> FsError {
    FsError::new(Code::Invalid, format!("{} {why}", bucket.location()))
}

pub(crate) fn corrupt_value(bucket: &Bucket, key: &str, why: &str) -> FsError {
    FsError::new(Code::BadChecksum, format!("{}/{key} {why}", bucket.location()))
}
