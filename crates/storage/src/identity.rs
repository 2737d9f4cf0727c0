//! The stored form of an identity, and the file `identity` that binds an object directory to its
//! file system.

use crate::datadir;
use crate::disk;
use crate::objects::ObjectStore;
use dfs_core::Result;
use dfs_core::identity::{FileSystemId, Identity, Position};
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

const FILE: &str = "identity";

/// The value of `--abandon`: the file system whose state this process may give up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Abandon(pub Option<FileSystemId>);

impl FromStr for Abandon {
    type Err = String;

    fn from_str(text: &str) -> Result<Abandon, String> {
        match text {
            "unknown" => Ok(Abandon(None)),
            id => id.parse().map(Some).map(Abandon).map_err(|why| format!("--abandon: {why}")),
        }
    }
}

impl fmt::Display for Abandon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(id) => write!(f, "--abandon {id}"),
            None => f.write_str("--abandon unknown"),
        }
    }
}

/// `ID START SEQ CRC`.
#[doc(hidden)]
pub fn encode(identity: Identity) -> String {
    let text = format!("{} {} {}", identity.id, identity.position.start, identity.position.seq);
    format!("{text} {:08x}", crc32c::crc32c(text.as_bytes()))
}

/// A corrupt record counts as none, so the contents decide as for data of an earlier release.
#[doc(hidden)]
pub fn decode(text: &str, place: &str) -> Option<Identity> {
    let parse = || {
        let mut fields = text.split_whitespace();
        let id = fields.next()?.parse().ok()?;
        let (start, seq) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(Identity { id, position: Position { start, seq } })
    };
    let identity = parse().filter(|identity| encode(*identity) == text.trim_end());
    if identity.is_none() {
        tracing::warn!("the identity record in {place} is corrupt and is ignored");
    }
    identity
}

/// The identity record of an object directory.
#[derive(Clone, Debug)]
pub struct IdentityFile(PathBuf);

impl IdentityFile {
    /// The record of these objects.
    pub fn of(objects: &ObjectStore) -> IdentityFile {
        IdentityFile(objects.dir().to_owned())
    }

    /// The directory that the record describes.
    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// The recorded identity; `None` if there is no intact record.
    pub fn read(&self) -> Result<Option<Identity>> {
        let path = self.0.join(FILE);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(decode(&String::from_utf8_lossy(&bytes), &path.display().to_string())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(disk::failed(format_args!("read {}", path.display()), &error)),
        }
    }

    /// Replaces the record atomically and durably.
    pub fn write(&self, identity: Identity) -> Result<()> {
        datadir::replace(&self.0, FILE, format!("{}\n", encode(identity)).as_bytes())
    }
}

#[test]
fn record_with_any_flipped_bit_counts_as_none() {
    let identity = Identity { id: FileSystemId(0xfe), position: Position { start: 19, seq: 7 } };
    let text = encode(identity);
    assert_eq!(decode(&format!("{text}\n"), "a test"), Some(identity));
    for bit in 0..text.len() * 8 {
        let mut bytes = text.clone().into_bytes();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(decode(&String::from_utf8_lossy(&bytes), "a test"), None, "bit {bit}");
    }
}
