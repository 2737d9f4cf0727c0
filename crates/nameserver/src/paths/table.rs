//! The subtree of a watched directory, as last reported to the watcher.

use dfs_core::Ino;
use dfs_core::name::Name;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Always a tree: every directory but the root has exactly one parent in it. This holds even when
/// reads that race with renames appear to contradict it.
pub(super) struct Table {
    root: Ino,
    dirs: HashMap<Ino, BTreeMap<Name, Ino>>,
    /// The entries (directory and name) of each inode.
    places: HashMap<Ino, BTreeSet<(Ino, Name)>>,
}

/// An entry that was inserted into the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InsertedEntry {
    /// The path relative to the root.
    pub path: Vec<u8>,
    /// It is a directory that is new to the table, so its contents are still unknown.
    pub is_new: bool,
}

impl Table {
    /// An empty directory.
    pub fn new(root: Ino) -> Table {
        Table { root, dirs: HashMap::from([(root, BTreeMap::new())]), places: HashMap::new() }
    }

    /// The number of inodes below the root.
    pub fn inodes(&self) -> usize {
        self.places.len()
    }

    /// Whether this is a directory in the table.
    pub fn has(&self, dir: Ino) -> bool {
        self.dirs.contains_key(&dir)
    }

    /// The names of an inode.
    pub fn places(&self, ino: Ino) -> impl Iterator<Item = &(Ino, Name)> {
        self.places.get(&ino).into_iter().flatten()
    }

    /// Records the target of an entry and whether it is a directory. The paths of removed subtrees
    /// are added to `gone`. Returns `None` if the entry is absent or `dir` is not in the table.
    pub fn set(
        &mut self,
        dir: Ino,
        name: &Name,
        to: Option<(Ino, bool)>,
        gone: &mut Vec<Vec<u8>>,
    ) -> Option<InsertedEntry> {
        let before = self.dirs.get(&dir)?.get(name).copied();
        if before.is_some_and(|before| to.is_none_or(|(ino, _)| ino != before)) {
            self.remove(dir, name, gone);
        }
        let (ino, is_dir) = to.filter(|(ino, _)| *ino != self.root)?;
        let old = self.places(ino).next().filter(|old| is_dir && **old != (dir, name.clone()));
        if let Some((above, old)) = old.cloned() {
            // The directory moved. If `dir` was below it, `dir` is reported under its new name.
            self.remove(above, &old, gone);
        }
        self.dirs.get_mut(&dir)?.insert(name.clone(), ino);
        self.places.entry(ino).or_default().insert((dir, name.clone()));
        let is_new = is_dir && !self.has(ino);
        if is_new {
            self.dirs.insert(ino, BTreeMap::new());
        }
        Some(InsertedEntry { path: self.path(dir, name), is_new })
    }

    /// Removes an entry and its subtree.
    fn remove(&mut self, dir: Ino, name: &Name, gone: &mut Vec<Vec<u8>>) {
        gone.push(self.path(dir, name));
        let ino = self.dirs.get_mut(&dir).and_then(|names| names.remove(name));
        let mut left: Vec<_> = ino.map(|ino| (dir, name.clone(), ino)).into_iter().collect();
        while let Some((dir, name, ino)) = left.pop() {
            let places = self.places.entry(ino).or_default();
            places.remove(&(dir, name));
            if places.is_empty() {
                self.places.remove(&ino);
                let inside = self.dirs.remove(&ino).unwrap_or_default();
                left.extend(inside.into_iter().map(|(name, child)| (ino, name, child)));
            }
        }
    }

    fn path(&self, dir: Ino, name: &Name) -> Vec<u8> {
        let (mut names, mut at) = (vec![name.as_bytes()], dir);
        while let Some((above, name)) = self.places(at).next() {
            names.push(name.as_bytes());
            at = *above;
        }
        names.reverse();
        names.join(&b'/')
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ROOT: Ino = Ino(1);
    /// Inodes below this one are directories.
    const FILES: u64 = 6;

    /// All that is in a table.
    fn all(table: &Table) -> BTreeMap<Vec<u8>, Ino> {
        let names = table.dirs.iter().flat_map(|(dir, names)| names.iter().map(|n| (*dir, n)));
        names.map(|(dir, (name, ino))| (table.path(dir, name), *ino)).collect()
    }

    fn name(number: u8) -> Name {
        Name::new(&[b'a' + number]).unwrap()
    }

    proptest! {
        /// Holds for any reads, even inconsistent ones such as two directories containing each
        /// other.
        #[test]
        fn table_matches_the_reported_changes(
            read in prop::collection::vec((1..FILES, 0..3u8, prop::option::of(1..FILES + 3)), 0..60),
        ) {
            let (mut table, mut told) = (Table::new(ROOT), BTreeMap::new());
            for (dir, number, ino) in read {
                let (mut gone, to) = (Vec::new(), ino.map(|ino| (Ino(ino), ino < FILES)));
                let placed = table.set(Ino(dir), &name(number), to, &mut gone);
                for gone in gone {
                    let below = [&gone[..], b"/"].concat();
                    told.retain(|path: &Vec<u8>, _| *path != gone && !path.starts_with(&below));
                }
                if let (Some(placed), Some(ino)) = (placed, ino) {
                    told.insert(placed.path, Ino(ino));
                }
                prop_assert_eq!(&all(&table), &told);
            }
        }
    }

    #[test]
    fn moved_directory_is_new_at_its_destination() {
        let (mut table, mut gone) = (Table::new(ROOT), Vec::new());
        let mut set = |dir, number, ino| {
            gone.clear();
            let placed = table.set(Ino(dir), &name(number), Some((Ino(ino), true)), &mut gone);
            (placed.map(|placed| (placed.path, placed.is_new)), gone.clone())
        };
        assert_eq!(set(1, 0, 2), (Some((b"a".to_vec(), true)), vec![]));
        assert_eq!(set(2, 0, 3), (Some((b"a/a".to_vec(), true)), vec![]));
        assert_eq!(set(1, 0, 2), (Some((b"a".to_vec(), false)), vec![]));
        assert_eq!(set(1, 1, 3), (Some((b"b".to_vec(), true)), vec![b"a/a".to_vec()]));
        // A stale read, from before 2 stopped being an ancestor of 3.
        assert_eq!(set(3, 0, 2), (Some((b"b/a".to_vec(), true)), vec![b"a".to_vec()]));
        assert_eq!(set(2, 2, 3), (None, vec![b"b".to_vec()]));
    }
}
