//! Invariants of stored data, checked on the disks and in the metadata without asking a server.

use dfs_core::extent::ObjectName;
use dfs_server::storage::metadata::{MemoryStore, MetaStore, Reference};
use dfs_server::storage::objects::ObjectStore;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The object directory of a machine, below its disk.
pub const OBJECTS: &str = "data/objects";

/// The objects that files refer to.
pub fn referenced(metadata: &MemoryStore) -> BTreeSet<ObjectName> {
    let mut names = BTreeSet::new();
    metadata.each_object(&mut |name| _ = names.insert(name)).expect("metadata in memory");
    names
}

/// Describes the first reference count that differs from a recount of the extents.
pub fn miscounted(metadata: &MemoryStore) -> Option<String> {
    let mut objects = BTreeMap::<ObjectName, (i64, i64)>::new();
    let mut count = |reference| match reference {
        Reference::Extent(name) => objects.entry(name).or_default().0 += 1,
        Reference::Count(name, count) => objects.entry(name).or_default().1 = count.refs,
    };
    metadata.each_reference(&mut count).expect("metadata in memory");
    let (name, (extents, count)) = objects.into_iter().find(|(_, (a, b))| a != b)?;
    let name = ObjectStore::text(name);
    Some(format!("object {name} has a reference count of {count}, but {extents} extents use it"))
}

/// The disks of all machines that store objects.
pub struct Disks {
    disks: Vec<PathBuf>,
    /// The checksum of each object's file when it was first seen, which is before any fault.
    checksums: BTreeMap<ObjectName, u32>,
}

impl Disks {
    pub fn new(disks: Vec<PathBuf>) -> Disks {
        Disks { disks, checksums: BTreeMap::new() }
    }

    /// Describes the first of these objects that has no intact replica, in service or in quarantine.
    pub fn lost(&mut self, objects: &BTreeSet<ObjectName>) -> Option<String> {
        let name = objects.iter().find(|name| !self.has_intact(**name, None))?;
        Some(format!("no intact replica of referenced object {} is left", ObjectStore::text(*name)))
    }

    /// Whether any object was ever found; a check of none proves nothing.
    pub fn has_seen_objects(&self) -> bool {
        !self.checksums.is_empty()
    }

    /// Whether a disk other than `except` has an intact replica.
    fn has_intact(&mut self, name: ObjectName, except: Option<&Path>) -> bool {
        let disks = self.disks.iter().filter(|disk| Some(disk.as_path()) != except);
        let in_service = disks.clone().map(|disk| place(disk, name));
        let anywhere =
            disks.flat_map(|disk| files(disk)).filter(|path| object_of(path) == Some(name));
        in_service.chain(anywhere).filter_map(|path| fs::read(path).ok()).any(|bytes| {
            let checksum = crc32c::crc32c(&bytes);
            *self.checksums.entry(name).or_insert(checksum) == checksum
        })
    }

    /// Empties `disk`, unless it has the last intact replica of any object. A commit may still be
    /// about to refer to an object that nothing refers to now.
    pub fn replace(&mut self, disk: &Path) -> io::Result<()> {
        let files = files(disk);
        let mut objects = files.iter().filter_map(|path| object_of(path));
        match objects.all(|name| self.has_intact(name, Some(disk))) {
            true => fs::remove_dir_all(disk),
            false => Ok(()),
        }
    }

    /// Flips a bit in one of these objects on `disk`, but never in a last intact replica.
    pub fn corrupt(&mut self, disk: &Path, objects: &BTreeSet<ObjectName>) -> io::Result<()> {
        let mut present = objects.iter().filter(|name| place(disk, **name).exists());
        let Some(name) = present.find(|name| self.has_intact(**name, Some(disk))) else {
            return Ok(());
        };
        let mut bytes = fs::read(place(disk, *name))?;
        bytes[0] ^= 1;
        fs::write(place(disk, *name), bytes)
    }
}

fn place(disk: &Path, name: ObjectName) -> PathBuf {
    disk.join(OBJECTS).join(ObjectStore::place(name))
}

/// The name of a quarantined file has a suffix.
fn object_of(path: &Path) -> Option<ObjectName> {
    ObjectStore::named(path.file_name()?.to_str()?.split('@').next()?)
}

/// All files below a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn object_is_lost_with_its_last_intact_replica() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (dir.path().join("a"), dir.path().join("b"));
    let name = ObjectName { ino: dfs_core::Ino(2), born: 3, n: 0 };
    for disk in [&a, &b] {
        fs::create_dir_all(place(disk, name).parent().unwrap()).unwrap();
        fs::write(place(disk, name), "data").unwrap();
    }
    let (mut disks, objects) = (Disks::new(vec![a.clone(), b.clone()]), BTreeSet::from([name]));
    disks.corrupt(&a, &objects).unwrap();
    disks.corrupt(&b, &objects).unwrap();
    assert_eq!(disks.lost(&objects), None, "the last intact replica is spared");
    let quarantined = b.join(ObjectStore::text(name) + "@1");
    fs::rename(place(&b, name), &quarantined).unwrap();
    assert_eq!(disks.lost(&objects), None);
    fs::remove_file(quarantined).unwrap();
    assert!(disks.lost(&objects).is_some(), "only the corrupt replica is left");
}
