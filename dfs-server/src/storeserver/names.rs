//! Replica names: `INO.BORN.N` for an object, the path for a whole file.

use crate::storage::objects::ObjectStore;
use dfs_core::extent::ObjectName;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::range::Range;
use dfs_core::stores::{Key, key_of};
use dfs_core::{Code, FsError, Ino, Result};
use siphasher::sip::SipHasher13;
use std::fmt;
use std::hash::Hasher;

/// Inode numbers from here on are reserved for files that were written by path.
const OF_PATHS: u64 = 1 << 62;

/// The highest replica version that is accepted from a peer. Versions are stored as signed numbers,
/// and there must be room for later ones.
pub const VERSION_MAX: u64 = 1 << 62;

/// The name of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Name {
    /// A part of a file.
    Object(ObjectName),
    /// A whole file, with a leading `/`.
    File(String),
}

impl Name {
    /// Parses a name. The leading `/` of a path is optional. Fails with `Invalid`.
    pub fn parse(text: &str) -> Result<Name> {
        if let Some(object) = ObjectStore::named(text) {
            return Ok(Name::Object(object));
        }
        let names: Vec<&str> = text.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
        match names.is_empty() || names.contains(&"..") {
            true => Err(FsError::new(Code::Invalid, format!("'{text}' is not a valid file path"))),
            false => Ok(Name::File(format!("/{}", names.join("/")))),
        }
    }

    /// The placement key, for a stripe width of `width`.
    pub fn key(&self, width: u32) -> Key {
        match self {
            Name::Object(name) => key_of(*name, width),
            Name::File(path) => key_of(object_of(path, 0, 0), 1),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Object(name) => f.write_str(&ObjectStore::text(*name)),
            Name::File(path) => f.write_str(path),
        }
    }
}

/// The cluster ID, derived from the name server's cookie key.
pub fn cluster_of(key: &[u8; 16]) -> u64 {
    dfs_core::identity::FileSystemId::of_key(key).0
}

/// The objects of a file that was written by path with version `born`, and their byte ranges.
pub fn objects_of(path: &str, born: u64, len: u64) -> impl Iterator<Item = (ObjectName, Range)> {
    let ranges = Range::new(0, len).cut(STRIPE_UNIT);
    let name = move |n| object_of(path, born, n);
    ranges.zip(0..).map(move |(range, n)| (name(n), range))
}

/// Whether an object is part of a file that was written by its path.
pub fn is_of_path(name: ObjectName) -> bool {
    name.ino.0 >= OF_PATHS
}

/// Part `n` of such a file.
pub fn object_of(path: &str, born: u64, n: u32) -> ObjectName {
    let mut hasher = SipHasher13::new();
    hasher.write(path.as_bytes());
    ObjectName { ino: Ino((hasher.finish() % OF_PATHS) | OF_PATHS), born, n }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_parse_as_objects_or_paths() {
        let object = ObjectName { ino: Ino(1), born: 2, n: 3 };
        assert_eq!(Name::parse("1.2.3").unwrap(), Name::Object(object));
        assert_eq!(Name::Object(object).to_string(), "1.2.3");
        for (text, path) in [("/1.2.3", "/1.2.3"), ("a//b/./c", "/a/b/c"), ("1.2", "/1.2")] {
            assert_eq!(Name::parse(text).unwrap().to_string(), path);
        }
        for bad in ["", "/", "a/../b", "."] {
            assert_eq!(Name::parse(bad).unwrap_err().code, Code::Invalid, "{bad:?}");
        }
    }

    /// A change of this test is a change of the format.
    #[test]
    fn objects_of_a_path_stay_the_same() {
        let found: Vec<_> = objects_of("/a", 7, STRIPE_UNIT + 1).collect();
        assert_eq!(found.len(), 2);
        assert_eq!((found[1].0.n, found[1].1.len()), (1, 1));
        assert_eq!(found[0].0.ino, Ino(6_703_311_263_924_932_857));
        assert_eq!(objects_of("/a", 7, 0).count(), 0);
    }
}
