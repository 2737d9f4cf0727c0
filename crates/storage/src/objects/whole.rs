//! Operations on whole objects: integrity checks, and access to their files for copying.

use super::read::SealedObject;
use super::{Depth, ObjectStore, name};
use crate::disk;
use dfs_core::extent::ObjectName;
use dfs_core::range::Range;
use dfs_core::{Code, Result};
use std::fs::{self, File};
use std::io;

/// The result of checking an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The content length in bytes.
    pub len: u64,
    /// The corrupt ranges.
    pub bad: Vec<Range>,
    /// Why the whole object is unreadable, if it is.
    pub lost: Option<&'static str>,
}

impl Health {
    /// The file does not exist.
    pub const MISSING: &str = "is missing";
    /// Its length, checksum table or footer is wrong.
    pub const MALFORMED: &str = "is cut off or damaged";
    /// The disk reports an error.
    pub const UNREADABLE: &str = "cannot be read";
    /// All values of [`Health::lost`].
    pub const FAULTS: [&str; 3] = [Self::MISSING, Self::MALFORMED, Self::UNREADABLE];

    /// Whether the object passed the check.
    pub fn is_intact(&self) -> bool {
        self.lost.is_none() && self.bad.is_empty()
    }
}

impl ObjectStore {
    /// Checks the integrity of one object.
    pub fn examine(&self, name: ObjectName, depth: Depth) -> Health {
        let lost = |why| Health { len: 0, bad: Vec::new(), lost: Some(why) };
        let sealed = match SealedObject::open(&self.path_of(name), name) {
            Ok(sealed) => sealed,
            Err(error) if error.code == Code::NotFound => return lost(Health::MISSING),
            Err(error) if error.code == Code::BadChecksum => return lost(Health::MALFORMED),
            Err(_) => return lost(Health::UNREADABLE),
        };
        let bad = match depth {
            Depth::Footers => Vec::new(),
            Depth::Content => sealed.bad_blocks(&self.inner.buffers),
        };
        Health { len: sealed.len(), bad, lost: None }
    }

    /// Formats an object name as `INO.BORN.N`.
    pub fn text(name: ObjectName) -> String {
        name::text(name)
    }

    /// Parses an object name of the form `INO.BORN.N`.
    pub fn named(text: &str) -> Option<ObjectName> {
        name::parse(text)
    }

    /// The path of an object's file, relative to the store directory.
    pub fn place(name: ObjectName) -> String {
        format!("{}/{}", name::leaf_dir(name::leaf(name.ino)), name::text(name))
    }

    /// Opens an object's file unverified, with its length; `None` if missing. Fails with `Io`.
    pub fn file(&self, name: ObjectName) -> Result<Option<(File, u64)>> {
        let path = self.path_of(name);
        let opened = File::open(&path).and_then(|file| {
            let len = file.metadata()?.len();
            Ok((file, len))
        });
        match opened {
            Ok(opened) => Ok(Some(opened)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(disk::failed(format_args!("open {}", path.display()), &e)),
        }
    }

    /// The size of an object's file; `None` if it does not exist. Fails with `Io`.
    pub fn file_len(&self, name: ObjectName) -> Result<Option<u64>> {
        let path = self.path_of(name);
        match fs::metadata(&path) {
            Ok(found) => Ok(Some(found.len())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(disk::failed(format_args!("stat {}", path.display()), &e)),
        }
    }
}
