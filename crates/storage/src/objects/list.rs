//! Listing of all objects.

use super::{ObjectStore, name};
use crate::disk;
use dfs_core::Result;
use dfs_core::extent::ObjectName;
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

/// See [`ObjectStore::list`].
pub struct Listing {
    store: ObjectStore,
    next_leaf: u16,
    directory: Option<(u16, ReadDir)>,
}

impl Listing {
    pub(super) fn new(store: ObjectStore) -> Listing {
        Listing { store, next_leaf: 0, directory: None }
    }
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
