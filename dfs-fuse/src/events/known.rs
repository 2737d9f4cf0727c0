//! The inodes that the kernel has, and the names that it may have for them.
//!
//! A name is recorded before the kernel gets it, and stays until the kernel forgets its inode or is
//! found not to have it. So a name that is missing here is not in the kernel.

use dfs_client::handover::{Kind, Table};
use dfs_core::Ino;
use dfs_core::event::Link;
use dfs_core::limits::PATH_COMPONENTS;
use dfs_core::name::Name;
use parking_lot::{Condvar, Mutex};
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// Nothing is assumed to be mounted on a file that the kernel has known for less than this.
pub(super) const RECENT: Duration = Duration::from_secs(1);

/// The inode that the kernel may have under a name.
#[derive(Clone, Copy)]
pub(super) struct Occupant {
    pub(super) ino: Ino,
    pub(super) is_directory: bool,
    /// When the kernel first and last got the name for this inode.
    pub(super) first: Instant,
    last: Instant,
}

struct Inode {
    references: u64,
    is_directory: bool,
    /// Its latest name.
    place: Link,
    names: HashSet<Link>,
}

#[derive(Default)]
struct Tables {
    inodes: HashMap<Ino, Inode>,
    names: HashMap<Link, Occupant>,
    /// Has a superset of the names. The replay thread lacks its descriptor and must not change it.
    shared: Table,
}

/// An inode in the handover table.
#[derive(Clone, PartialEq, prost::Message)]
struct InodeEntry {
    #[prost(uint64, tag = "1")]
    references: u64,
    #[prost(bool, tag = "2")]
    is_directory: bool,
    /// The directories and the names. The latest comes last.
    #[prost(uint64, repeated, tag = "3")]
    dirs: Vec<u64>,
    #[prost(bytes = "vec", repeated, tag = "4")]
    names: Vec<Vec<u8>>,
}

/// The tables of one mount.
pub(crate) struct KnownNames {
    root: Ino,
    /// Without events, only a successor needs the tables, and only the directories.
    has_files: bool,
    tables: Mutex<Tables>,
    /// Announces a new or moved name.
    changed: Condvar,
}

impl Tables {
    fn share(&self, ino: Ino) {
        let key = Kind::KnownInode.of(ino.0);
        let Some(inode) = self.inodes.get(&ino) else { return self.shared.remove_later(key) };
        self.shared.put(key, || {
            let others = inode.names.iter().filter(|link| **link != inode.place);
            let links = others.chain([&inode.place]);
            let (dirs, names) = links.map(|it| (it.dir.0, it.name.as_bytes().to_vec())).unzip();
            let Inode { references, is_directory, .. } = *inode;
            InodeEntry { references, is_directory, dirs, names }
        });
    }

    /// Adds an inode that an earlier daemon has given to the kernel at some time before `first`.
    fn inherit(&mut self, ino: Ino, entry: InodeEntry, first: Instant) {
        let InodeEntry { references, is_directory, dirs, names } = entry;
        let link = |(dir, name): (u64, Vec<u8>)| {
            Some(Link { dir: Ino(dir), name: Name::new(&name).ok()? })
        };
        let links = Vec::from_iter(dirs.into_iter().zip(names).filter_map(link));
        let Some(place) = links.last().cloned() else { return };
        let occupant = Occupant { ino, is_directory, first, last: first };
        self.names.extend(links.iter().map(|link| (link.clone(), occupant)));
        let names = links.into_iter().collect();
        self.inodes.insert(ino, Inode { references, is_directory, place, names });
    }

    fn remove_name(&mut self, link: &Link) -> Option<Occupant> {
        let occupant = self.names.remove(link)?;
        self.inodes.get_mut(&occupant.ino)?.names.remove(link);
        Some(occupant)
    }

    fn add_name(&mut self, link: &Link, ino: Ino) {
        let (old, last) = (self.remove_name(link), Instant::now());
        let first = old.filter(|old| old.ino == ino).map_or(last, |old| old.first);
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        inode.place = link.clone();
        inode.names.insert(link.clone());
        let is_directory = inode.is_directory;
        self.names.insert(link.clone(), Occupant { ino, is_directory, first, last });
        self.share(ino);
    }
}

impl KnownNames {
    /// The inodes that `shared` lists.
    pub(crate) fn new(root: Ino, shared: Table, has_files: bool) -> KnownNames {
        let (all, now) = (shared.all(Kind::KnownInode), Instant::now());
        let (mut tables, first) = (Tables { shared, ..Tables::default() }, now.checked_sub(RECENT));
        for (key, entry) in all {
            tables.inherit(Ino(key.1), entry, first.unwrap_or(now));
        }
        KnownNames { root, has_files, tables: Mutex::new(tables), changed: Condvar::new() }
    }

    /// Records a reply that gives the kernel a reference to an inode.
    pub(crate) fn add(&self, link: &Link, ino: Ino, is_directory: bool) {
        if !is_directory && !self.has_files {
            return;
        }
        let mut tables = self.tables.lock();
        let new = || Inode { references: 0, is_directory, place: link.clone(), names: [].into() };
        tables.inodes.entry(ino).or_insert_with(new).references += 1;
        tables.add_name(link, ino);
        self.changed.notify_all();
    }

    /// Records a reply that gives the kernel one more reference, without a lasting name.
    pub(crate) fn add_reference(&self, ino: Ino) {
        let mut tables = self.tables.lock();
        let Some(inode) = tables.inodes.get_mut(&ino) else { return };
        inode.references += 1;
        tables.share(ino);
    }

    /// Records that the kernel has dropped references.
    pub(crate) fn forget(&self, ino: Ino, count: u64) {
        let mut tables = self.tables.lock();
        let Tables { inodes, names, .. } = &mut *tables;
        let Some(inode) = inodes.get_mut(&ino) else { return };
        inode.references = inode.references.saturating_sub(count);
        if inode.references == 0 {
            inode.names.iter().for_each(|link| _ = names.remove(link));
            inodes.remove(&ino);
        }
        tables.share(ino);
    }

    /// Records a rename on this mount.
    pub(crate) fn rename(&self, from: &Link, to: &Link, is_exchange: bool) {
        let mut tables = self.tables.lock();
        let (moved, replaced) = (tables.remove_name(from), tables.remove_name(to));
        moved.inspect(|moved| tables.add_name(to, moved.ino));
        replaced.filter(|_| is_exchange).inspect(|other| tables.add_name(from, other.ino));
        self.changed.notify_all();
    }

    /// Records that a lookup which began at `time` has not found a name.
    pub(super) fn set_absent(&self, link: &Link, time: Instant) {
        let mut tables = self.tables.lock();
        if tables.names.get(link).is_some_and(|occupant| occupant.last < time) {
            tables.remove_name(link);
        }
    }

    pub(super) fn has(&self, ino: Ino) -> bool {
        ino == self.root || self.tables.lock().inodes.contains_key(&ino)
    }

    pub(super) fn occupant(&self, link: &Link) -> Option<Occupant> {
        self.tables.lock().names.get(link).copied()
    }

    /// The directories below the root, with their latest names.
    pub(crate) fn directories(&self) -> Vec<(Link, Ino)> {
        let tables = self.tables.lock();
        let known = tables.inodes.iter().filter(|(_, inode)| inode.is_directory);
        known.map(|(ino, inode)| (inode.place.clone(), *ino)).collect()
    }

    /// Whether the kernel got this name last for `ino`, and for no other inode since.
    pub(super) fn is_at(&self, ino: Ino, link: &Link) -> bool {
        let tables = self.tables.lock();
        tables.inodes.get(&ino).is_some_and(|inode| inode.place == *link)
            && tables.names.get(link).is_none_or(|occupant| occupant.ino == ino)
    }

    /// The names and directories that lead the kernel from the root to a directory.
    pub(super) fn path(&self, mut dir: Ino) -> Option<Vec<(Link, Ino)>> {
        let (tables, mut steps) = (self.tables.lock(), Vec::new());
        while dir != self.root {
            let place = &tables.inodes.get(&dir).filter(|_| steps.len() < PATH_COMPONENTS)?.place;
            steps.push((place.clone(), dir));
            dir = place.dir;
        }
        steps.reverse();
        Some(steps)
    }

    /// Waits while the kernel has all names of a path except the last. Returns false on timeout.
    pub(super) fn wait_for_last_name(&self, path: &Path, limit: Duration) -> bool {
        let lacks = |tables: &mut Tables| self.lacks_last_name(tables, path);
        !self.changed.wait_while_for(&mut self.tables.lock(), lacks, limit).timed_out()
    }

    fn lacks_last_name(&self, tables: &Tables, path: &Path) -> bool {
        let step = |dir, name: &OsStr| {
            let link = Link { dir, name: Name::new(name.as_bytes()).ok()? };
            Some(tables.names.get(&link)?.ino)
        };
        let dir = path.parent().and_then(|parent| parent.iter().try_fold(self.root, step));
        dir.zip(path.file_name()).is_some_and(|(dir, name)| step(dir, name).is_none())
    }
}

#[test]
fn names_follow_renames_and_end_with_the_last_reference() {
    let link = |dir, name: &str| Link { dir: Ino(dir), name: Name::new(name.as_bytes()).unwrap() };
    let table = Table::open(tempfile::tempfile().unwrap()).unwrap();
    let known = KnownNames::new(Ino(1), table.clone(), true);
    let before = Instant::now();
    known.add(&link(1, "a"), Ino(2), true);
    known.add(&link(2, "b"), Ino(3), true);
    known.add(&link(2, "b"), Ino(3), true);
    known.rename(&link(1, "a"), &link(1, "c"), false);
    let path = Some(vec![(link(1, "c"), Ino(2)), (link(2, "b"), Ino(3))]);
    assert_eq!(known.path(Ino(3)), path);
    assert_eq!(KnownNames::new(Ino(1), table, true).path(Ino(3)), path);
    assert!(known.is_at(Ino(2), &link(1, "c")) && !known.is_at(Ino(2), &link(1, "a")));
    let lacks = ["a", "c", "c/b", "c/d", "a/d"]
        .map(|path| !known.wait_for_last_name(path.as_ref(), Duration::ZERO));
    assert_eq!(lacks, [true, false, false, true, false]);
    assert!(known.occupant(&link(1, "a")).is_none());
    known.set_absent(&link(2, "b"), before);
    known.forget(Ino(3), 1);
    assert!(known.occupant(&link(2, "b")).is_some());
    known.forget(Ino(3), 1);
    assert!(known.occupant(&link(2, "b")).is_none() && !known.has(Ino(3)));
}
