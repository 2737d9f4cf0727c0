//! The parts of a backup directory that both `dfs` and `dfs-server` know (docs/internals/formats.md).

pub mod delta;

use crate::object_file::name;
use dfs_core::extent::ObjectName;
use dfs_core::identity::{FileSystemId, Identity, Position};
use std::fmt::Write;
use std::io::{self, Read};

/// The layout version of the directory.
pub const FORMAT: &str = "format";
/// The metadata database.
pub const METADATA: &str = "meta.db";
/// The directory of the objects.
pub const OBJECTS: &str = "objects";
/// The [`Manifest`]. Every program that changes a backup without maintaining the manifest
/// deletes the contents of this directory, so a manifest is never stale.
pub const MANIFEST: &str = "backup/manifest";
/// The directory that makes a server require authentication.
pub const SECURITY: &str = "security";
/// Stands in for the keys of a server with authentication enabled. Earlier releases ignore
/// [`FORMAT`] when they restore, but they copy this file and then refuse to serve the result.
pub const SECURED_MARKER: &str = "security/KEYS-NOT-INCLUDED";
/// The contents of [`SECURED_MARKER`].
pub const SECURED_MARKER_TEXT: &str = "\
This file system requires authentication. A backup contains neither the CA key nor the members.
Replace this directory with your copy of the server's 'security' directory, or remove it and run
`dfs-server secure` to create a new CA.
";
/// The contents of [`FORMAT`] without authentication.
pub const FORMAT_OPEN: &str = "dfs 1\n";
/// The contents of [`FORMAT`] with authentication enabled.
pub const FORMAT_SECURED: &str = "dfs 2\n";

const HEADER: &str = "dfs backup 1\n";

/// The identity, the metadata checksum and the known defects of a backup. A backup with a manifest
/// contains only objects that were verified when they arrived, except those in `defects`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The file system and its history position, in case [`METADATA`] becomes unreadable.
    pub identity: Identity,
    /// CRC-32C of [`METADATA`].
    pub metadata_crc: u32,
    /// Paths of objects without an intact copy, and descriptions of corrupt metadata. An entry is
    /// one line.
    pub defects: Vec<String>,
}

impl Manifest {
    /// The contents of the file. The last line is the checksum of the others.
    pub fn encode(&self) -> String {
        let Manifest { identity: Identity { id, position }, metadata_crc, defects } = self;
        let Position { start, seq } = position;
        let mut text = format!(
            "{HEADER}filesystem {id}\nstart {start:016x}\ncheckpoint {seq:016x}\n\
             metadata {metadata_crc:08x}\n"
        );
        for defect in defects {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "defect {defect}");
        }
        let crc = crc32c::crc32c(text.as_bytes());
        format!("{text}checksum {crc:08x}\n")
    }

    /// Parses the file; `None` if it is corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Manifest> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut lines = text.strip_prefix(HEADER)?.lines();
        let mut number = |key| u64::from_str_radix(lines.next()?.strip_prefix(key)?, 16).ok();
        let id = FileSystemId(number("filesystem ")?);
        let position = Position { start: number("start ")?, seq: number("checkpoint ")? };
        let identity = Identity { id, position };
        let metadata_crc = number("metadata ")?.try_into().ok()?;
        let defects = lines.filter_map(|line| Some(line.strip_prefix("defect ")?.to_owned()));
        let manifest = Manifest { identity, metadata_crc, defects: defects.collect() };
        (manifest.encode() == text).then_some(manifest)
    }
}

/// CRC-32C of everything that `reader` yields.
pub fn checksum(reader: impl Read) -> io::Result<u32> {
    let mut reader = crc32c::Crc32cReader::new(reader);
    io::copy(&mut reader, &mut io::sink())?;
    Ok(reader.crc32c())
}

/// The path of an object, relative to the backup.
pub fn object_path(object: ObjectName) -> String {
    format!("{OBJECTS}/{}/{}", name::leaf_dir(name::leaf(object.ino)), name::text(object))
}

/// The object that belongs at `path`; `None` for any other file.
pub fn object_at(path: &str) -> Option<ObjectName> {
    name::parse(path.rsplit('/').next()?).filter(|object| object_path(*object) == path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::Ino;

    #[test]
    fn manifest_round_trips_and_detects_every_flipped_bit() {
        let defects = vec!["objects/31/11/1.2.3".into(), "inode 7 is corrupt".into()];
        let position = Position { start: 9, seq: 8 };
        let identity = Identity { id: FileSystemId(u64::MAX), position };
        let manifest = Manifest { identity, metadata_crc: 5, defects };
        let bytes = manifest.encode().into_bytes();
        assert_eq!(Manifest::decode(&bytes), Some(manifest));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Manifest::decode(&flipped), None, "bit {bit}");
        }
    }

    #[test]
    fn only_the_exact_path_of_an_object_names_it() {
        let object = ObjectName { ino: Ino(1), born: 2, n: 3 };
        assert_eq!(object_at("objects/31/11/1.2.3"), Some(object));
        for other in ["objects/31/12/1.2.3", "1.2.3", "mine/31/11/1.2.3", "objects/31/11/notes"] {
            assert_eq!(object_at(other), None, "{other}");
        }
    }
}
