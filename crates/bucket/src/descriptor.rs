//! The descriptor of a volume: its ID and its encrypted data keys.

use crate::keys::{KeyFile, Keys};
use crate::{Bucket, stored};
use bytes::Bytes;
use dfs_core::Result;
use prost::Message;

/// The start of the keys of all descriptors.
pub(crate) const PREFIX: &str = "dfs-volume.";

/// Identifies a descriptor. All descriptors with one name have the same data keys under the same
/// key file, so a write destroys nothing, however late it arrives.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) volume: u64,
    /// The ID of the newest data key; 0 without encryption.
    data_key: u32,
}

impl Name {
    /// A descriptor is stored twice, because nothing can be decrypted without it.
    pub(crate) fn keys(self) -> [String; 2] {
        ["", ".copy"].map(|end| format!("{PREFIX}{:016x}.{:08x}{end}", self.volume, self.data_key))
    }

    /// Parses exactly what [`keys`](Name::keys) returns.
    pub(crate) fn parse(key: &str) -> Option<Name> {
        let mut numbers = key.strip_prefix(PREFIX)?.split('.');
        let volume = u64::from_str_radix(numbers.next()?, 16).ok()?;
        let data_key = u32::from_str_radix(numbers.next()?, 16).ok()?;
        Some(Name { volume, data_key }).filter(|name| name.keys().iter().any(|it| it == key))
    }
}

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
    /// Their IDs in the same order, with the newest last.
    #[prost(fixed32, repeated, tag = "5")]
    pub(crate) key_ids: Vec<u32>,
    /// No rotation is known to have chosen its key file, which may be a mistake of which nobody has
    /// a copy. It can only be rotated.
    #[prost(bool, tag = "6")]
    pub(crate) is_unconfirmed: bool,
}

impl Descriptor {
    pub(crate) fn name(&self) -> Name {
        Name { volume: self.id, data_key: self.key_ids.last().copied().unwrap_or(0) }
    }

    /// Whether it has all data keys of `other`. The newest one decides that, because a rotation
    /// keeps all the keys of a descriptor.
    pub(crate) fn includes(&self, other: Name) -> bool {
        self.name() == other || self.id == other.volume && self.key_ids.contains(&other.data_key)
    }

    /// Fails with `Invalid` if it is unconfirmed.
    pub(crate) fn require_confirmed(&self, bucket: &Bucket) -> Result<()> {
        if !self.is_unconfirmed {
            return Ok(());
        }
        let [key, _] = self.name().keys();
        Err(bucket.invalid(&format!(
            "lost `dfs-volume.*` after its server's key file had changed, so both keys have \
             access. Before a start or restore, run `dfs-server rotate-key` from the unwanted key \
             to the right one. With only the later key, rotate from that to a new one. With only \
             the earlier key, move `{key}` and its copy out of the prefix"
        )))
    }

    /// Authenticates the other fields along with the keys.
    fn context(&self) -> String {
        let key_ids = String::from_iter(self.key_ids.iter().map(|id| format!(" {id:08x}")));
        let state = if self.is_unconfirmed { " unconfirmed" } else { "" };
        format!("{:016x} {:016x} {}{key_ids}{state}", self.id, self.file_system, self.is_backup)
    }

    pub(crate) fn with_keys(&self, keys: &Keys, key_file: &KeyFile) -> Result<Descriptor> {
        let mut next = Descriptor { key_ids: keys.ids(), ..self.clone() };
        next.keys = stored::seal(&key_file.keys(), &next.context(), &keys.encode())?;
        Ok(next)
    }

    /// The error completes a sentence about the bucket.
    pub(crate) fn keys(&self, key_file: Option<&KeyFile>) -> Result<Keys, String> {
        match (self.keys.is_empty(), key_file) {
            (true, None) => Ok(Keys::default()),
            (true, Some(_)) => Err("is not encrypted: omit --key-file, or use a new prefix".into()),
            (false, None) => Err("is encrypted: pass --key-file".into()),
            (false, Some(file)) => stored::open(&file.keys(), &self.context(), self.keys.clone())
                .map(|bytes| Keys::decode(&self.key_ids, &bytes))
                .map_err(|_| format!("is encrypted with another key than {}", file.path.display())),
        }
    }

    /// Its stored form, which is valid only in this `place`.
    pub(crate) fn seal(&self, place: &str) -> Result<Bytes> {
        stored::seal(&Keys::default(), place, &self.encode_to_vec())
    }

    /// The error completes a sentence about the value.
    pub(crate) fn open(place: &str, value: Bytes) -> Result<Descriptor, &'static str> {
        let content = stored::open(&Keys::default(), place, value)?;
        Descriptor::decode(content).map_err(|_| "is malformed")
    }

    pub(crate) async fn write(&self, bucket: &Bucket) -> Result<()> {
        for key in self.name().keys() {
            bucket.put(&key, self.seal(&key)?).await?;
        }
        Ok(())
    }
}
