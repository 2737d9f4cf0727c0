//! Encryption keys. The key file encrypts only the data keys, which encrypt everything else.

use dfs_core::{Code, FsError, Result};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Bytes of a data key.
const KEY_BYTES: usize = 32;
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

    pub(crate) fn keys(&self) -> Keys {
        Keys(vec![self.secret.clone()])
    }
}

/// Keys by their IDs from 1; none without encryption. The last one encrypts new values.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Keys(Vec<Vec<u8>>);

impl Keys {
    pub(crate) fn decode(bytes: &[u8]) -> Keys {
        Keys(bytes.chunks(KEY_BYTES).map(Vec::from).collect())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.0.concat()
    }

    /// These keys and a new one.
    pub(crate) fn extended(mut self) -> Result<Keys> {
        self.0.push(random::<KEY_BYTES>()?.into());
        Ok(self)
    }

    /// The ID of the last key; 0 without encryption.
    pub(crate) fn current(&self) -> u32 {
        self.0.len() as u32
    }

    pub(crate) fn get(&self, id: u32) -> Option<&[u8]> {
        Some(self.0.get((id as usize).checked_sub(1)?)?)
    }
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = aws_lc_rs::rand::fill(&mut bytes);
    filled.map(|()| bytes).map_err(|_| FsError::new(Code::Io, "cannot generate random bytes"))
}
