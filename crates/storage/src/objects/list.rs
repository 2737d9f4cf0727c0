//! Listing and verification of all objects.

use super::read::SealedObject;
use super::{ObjectStore, name};
use crate::disk;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use std::fs::{self, DirEntry, ReadDir};
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// An entry of an object directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A sealed object. Its contents have not been checked.
    Object {
        /// Its name.
        name: ObjectName,
        /// The file size in bytes.
        bytes: u64,
        /// Wall time since it was written; 0 if the clock went back.
        age: Duration,
    },
    /// A file that the store did not create. It is never modified.
    Foreign(PathBuf),
}

/// How thoroughly objects are verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Length, footer and checksum table: one small read per object.
    Footers,
    /// All of the content.
    Content,
}

/// The totals of a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// Objects found, including corrupt ones.
    pub objects: u64,
    /// Their total file size in bytes.
    pub bytes: u64,
    /// Objects that cannot be served.
    pub damaged: u64,
    /// Files that are not objects.
    pub foreign: u64,
}

impl ObjectStore {
    /// Lists all entries, one directory at a time. Objects sealed or removed concurrently may or
    /// may not appear. Items fail with `Io`.
    pub fn list(&self) -> Listing {
        Listing { store: self.clone(), next_leaf: 0, directory: None }
    }

    /// Compares the content of one object with its checksums. Fails with `NotFound` or `BadChecksum`.
    pub fn verify(&self, name: ObjectName) -> Result<()> {
        SealedObject::open(&self.path_of(name), name)?.verify()
    }

    /// Verifies all objects and calls `bad` for each corrupt object (the message names it) and each
    /// foreign file. Slow: run it in the background. Fails with `Io` if a directory cannot be read.
    pub fn check(&self, depth: Depth, bad: &mut dyn FnMut(&FsError)) -> Result<Checked> {
        let mut checked = Checked::default();
        for entry in self.list() {
            let (name, bytes) = match entry? {
                Entry::Object { name, bytes, .. } => (name, bytes),
                Entry::Foreign(path) => {
                    checked.foreign += 1;
                    let text = format!("{} is not an object", path.display());
                    bad(&FsError::new(Code::Invalid, text));
                    continue;
                }
            };
            let result = match depth {
                Depth::Footers => SealedObject::open(&self.path_of(name), name).map(drop),
                Depth::Content => self.verify(name),
            };
            match result {
                // Removed since it was listed.
                Err(err) if err.code == Code::NotFound => continue,
                Err(err) => {
                    checked.damaged += 1;
                    bad(&err);
                }
                Ok(()) => {}
            }
            checked.objects += 1;
            checked.bytes += bytes;
        }
        Ok(checked)
    }
}

/// See [`ObjectStore::list`].
pub struct Listing {
    store: ObjectStore,
    next_leaf: u16,
    directory: Option<(u16, ReadDir)>,
}

impl Iterator for Listing {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Result<Entry>> {
        loop {
            if let Some((leaf, directory)) = &mut self.directory {
                match directory.next() {
                    Some(item) => match item.and_then(|item| entry_of(*leaf, &item)) {
                        Ok(entry) => return Some(Ok(entry)),
                        // Removed since the directory was read.
                        Err(err) if err.kind() == io::ErrorKind::NotFound => continue,
                        Err(err) => return Some(Err(disk::failed("list objects", &err))),
                    },
                    None => self.directory = None,
                }
            }
            if self.next_leaf == name::LEAVES {
                return None;
            }
            let leaf = self.next_leaf;
            self.next_leaf += 1;
            match fs::read_dir(self.store.leaf_path(leaf)) {
                Ok(directory) => self.directory = Some((leaf, directory)),
                Err(err) if err.kind() == io::ErrorKind::NotFound => {}
                Err(err) => return Some(Err(disk::failed("list objects", &err))),
            }
        }
    }
}

fn entry_of(leaf: u16, item: &DirEntry) -> io::Result<Entry> {
    let meta = item.metadata()?;
    let name = item.file_name().to_str().and_then(name::parse);
    Ok(match name {
        Some(name) if meta.is_file() && name::leaf(name.ino) == leaf => Entry::Object {
            name,
            bytes: meta.len(),
            age: SystemTime::now().duration_since(meta.modified()?).unwrap_or_default(),
        },
        _ => Entry::Foreign(item.path()),
    })
}
