//! The descriptor of a volume: its ID and its encrypted data keys.

use crate::keys::{KeyFile, Keys};
use crate::{Bucket, stored};
use bytes::Bytes;
use dfs_core::Result;
use prost::Message;

/// The start of the keys of all descriptors.
pub(crate) const PREFIX: &str = "dfs-volume.";
const COPY_SUFFIX: &str = ".copy";

/// Identifies a descriptor. All descriptors with one name have the same data keys under the same
/// key file, so a write destroys nothing, however late it arrives.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) volume: u64,
    /// The ID of the newest data key; 0 without encryption.
    data_key: u32,
}

impl Name {
    /// A descriptor is stored twice, because nothing can be decrypted without it. The copy is in the
    /// directory of the data, so that a mistake which spares the data also spares its keys.
    pub(crate) fn keys(self) -> [String; 2] {
        let key = format!("{PREFIX}{:016x}.{:08x}", self.volume, self.data_key);
        let copy = format!("{}{key}{COPY_SUFFIX}", directory(self.volume));
        [key, copy]
    }

    /// Parses exactly what [`keys`](Name::keys) returns, without the directory.
    pub(crate) fn parse(key: &str) -> Option<Name> {
        let key = key.strip_suffix(COPY_SUFFIX).unwrap_or(key);
        let (volume, data_key) = key.strip_prefix(PREFIX)?.split_once('.')?;
        let volume = u64::from_str_radix(volume, 16).ok()?;
        let data_key = u32::from_str_radix(data_key, 16).ok()?;
        Some(Name { volume, data_key }).filter(|name| name.keys()[0] == key)
    }
}

/// The start of all keys of a volume but one.
pub(crate) fn directory(volume: u64) -> String {
    format!("dfs-{volume:016x}/")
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
    /// The fingerprints of the key files that rotations have replaced.
    #[prost(fixed64, repeated, tag = "6")]
    pub(crate) retired: Vec<u64>,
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

    pub(crate) fn has_retired(&self, key_file: &KeyFile) -> bool {
        self.retired.contains(&key_file.fingerprint(self.id))
    }

    /// Authenticates the other fields along with the keys.
    fn context(&self) -> String {
        let key_ids = String::from_iter(self.key_ids.iter().map(|id| format!(" {id:08x}")));
        let retired = String::from_iter(self.retired.iter().map(|key| format!(" {key:016x}")));
        format!("{:016x} {:016x} {}{key_ids}{retired}", self.id, self.file_system, self.is_backup)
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
