//! Encryption keys. The key file encrypts only the data keys, which encrypt everything else.

use aws_lc_rs::hmac;
use bytes::Buf;
use dfs_core::{Code, FsError, Result};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Bytes of a data key.
const KEY_BYTES: usize = 32;
/// The ID of a key file's secret, and of the data key of a new volume.
const FIRST_ID: u32 = 1;
/// A longer file is not a key file.
const FILE_BYTES_MAX: u64 = 4096;

/// The secret in a key file. It has no `Debug`, so that it cannot be printed.
#[derive(Clone)]
pub struct KeyFile {
    pub(crate) path: PathBuf,
    secret: Vec<u8>,
}

impl KeyFile {
    /// Reads a key file. Fails with `Invalid`.
    pub fn read(path: &Path) -> Result<KeyFile> {
        let invalid =
            |why| FsError::new(Code::Invalid, format!("key file {}: {why}", path.display()));
        let mut bytes = Vec::new();
        let read =
            File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.is_err() && path.to_str().is_some_and(resembles_key) {
            return Err(FsError::new(Code::Invalid, "pass the path of a key file, not the key"));
        }
        read.map_err(|error| invalid(error.to_string()))?;
        // Editors and secret managers add or remove the line end of a text.
        let secret = str::from_utf8(&bytes).map_or(&bytes[..], |text| text.trim().as_bytes());
        if secret.len() < KEY_BYTES || bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(invalid(format!(
                "a key has {KEY_BYTES} to {FILE_BYTES_MAX} random bytes; `openssl rand -hex 32` \
                 prints one"
            )));
        }
        Ok(KeyFile { path: path.into(), secret: secret.into() })
    }

    /// Fails with `Invalid` if `other` has the same key.
    pub fn require_different(&self, other: &KeyFile) -> Result<()> {
        match self.secret == other.secret {
            true => Err(FsError::new(Code::Invalid, "both key files hold the same key")),
            false => Ok(()),
        }
    }

    /// Whether the file now has another key or none.
    pub(crate) fn has_changed(&self) -> bool {
        !KeyFile::read(&self.path).is_ok_and(|now| now.secret == self.secret)
    }

    /// Identifies the key within one volume, and does not reveal it.
    pub(crate) fn fingerprint(&self, volume: u64) -> u64 {
        let message = format!("dfs fingerprint 1 {volume:016x}");
        let key = hmac::Key::new(hmac::HMAC_SHA512, &self.secret);
        hmac::sign(&key, message.as_bytes()).as_ref().get_u64_le()
    }

    pub(crate) fn keys(&self) -> Keys {
        Keys(vec![(FIRST_ID, self.secret.clone())])
    }
}

/// Whether a text may be a key in hexadecimal or Base64, which an error must not repeat.
fn resembles_key(text: &str) -> bool {
    text.len() >= KEY_BYTES && (text.ends_with('=') || text.bytes().all(|b| b.is_ascii_hexdigit()))
}

/// Keys with their IDs; none without encryption. The last one encrypts new values.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Keys(Vec<(u32, Vec<u8>)>);

impl Keys {
    /// One random key.
    pub(crate) fn generate() -> Result<Keys> {
        Ok(Keys(vec![(FIRST_ID, random::<KEY_BYTES>()?.into())]))
    }

    pub(crate) fn decode(ids: &[u32], bytes: &[u8]) -> Keys {
        Keys(ids.iter().copied().zip(bytes.chunks(KEY_BYTES).map(Vec::from)).collect())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|(_, key)| key).copied().collect()
    }

    pub(crate) fn ids(&self) -> Vec<u32> {
        self.0.iter().map(|(id, _)| *id).collect()
    }

    /// All `earlier` keys and a new one. That is derived from them and from the `new` key file, so
    /// every repetition of a rotation has the same result, and the old key file does not reveal it.
    pub(crate) fn rotated(earlier: &[Keys], new: &KeyFile) -> Result<Keys> {
        let sorted = BTreeMap::from_iter(earlier.iter().flat_map(|keys| keys.0.clone()));
        let mut keys = Keys(sorted.into_iter().collect());
        let message = [b"dfs rotation 1", &keys.encode()[..]].concat();
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, &new.secret), &message);
        let (key, mut rest) = derived.as_ref().split_at(KEY_BYTES);
        let id = rest.get_u32_le();
        if id == 0 || keys.get(id).is_some() {
            let text = "the new key has the ID of an earlier one: generate another key";
            return Err(FsError::new(Code::Invalid, text));
        }
        keys.0.push((id, key.into()));
        Ok(keys)
    }

    /// The ID of the last key; 0 without encryption.
    pub(crate) fn current(&self) -> u32 {
        self.0.last().map_or(0, |(id, _)| *id)
    }

    /// Identifies a content by its digest. With encryption, it reveals nothing about the content.
    pub(crate) fn tag(&self, digest: &[u8]) -> u64 {
        let key = hmac::Key::new(hmac::HMAC_SHA512, self.get(self.current()).unwrap_or_default());
        hmac::sign(&key, &[b"dfs pack 1", digest].concat()).as_ref().get_u64_le()
    }

    pub(crate) fn get(&self, id: u32) -> Option<&[u8]> {
        self.0.iter().find(|(found, _)| *found == id).map(|(_, key)| &key[..])
    }
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    fill_random(&mut bytes).map(|()| bytes)
}

pub(crate) fn fill_random(bytes: &mut [u8]) -> Result<()> {
    aws_lc_rs::rand::fill(bytes).map_err(|_| FsError::new(Code::Io, "cannot generate random bytes"))
}
