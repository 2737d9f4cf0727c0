//! Derives change events from the server's watch stream.

use dfs_core::Ino;
use dfs_core::attr::{Attr, Kind};
use dfs_core::time::Timestamp;
use dfs_paths::client::{Entry, WatchUpdate};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The kind of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The path was created.
    Created,
    /// The data changed.
    Written,
    /// The attributes changed.
    Changed,
    /// The path was renamed, with everything below it.
    Moved {
        /// The previous path.
        from: Vec<u8>,
    },
    /// The path was removed, with everything below it.
    Removed,
}

impl ChangeKind {
    /// The name of the change in the output.
    pub fn label(&self) -> &'static str {
        match self {
            ChangeKind::Created => "created",
            ChangeKind::Written => "written",
            ChangeKind::Changed => "changed",
            ChangeKind::Moved { .. } => "moved",
            ChangeKind::Removed => "removed",
        }
    }
}

/// A change of one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Relative to the watched directory.
    pub path: Vec<u8>,
    /// The kind of change.
    pub kind: ChangeKind,
    /// The current attributes, unless the path was removed.
    pub attr: Option<Attr>,
}

/// The attributes that reveal a replacement, a write or an attribute change.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fingerprint {
    ino: Ino,
    version: u64,
    /// Mode, owner and group. For a file, `ctime` also covers these and all other attributes.
    access: (u32, u32, u32),
    ctime: Option<Timestamp>,
}

impl From<&Attr> for Fingerprint {
    fn from(attr: &Attr) -> Fingerprint {
        // A directory's times change with its entries, which are reported separately.
        let ctime = (attr.kind != Kind::Directory).then_some(attr.ctime);
        let access = (attr.mode, attr.uid, attr.gid);
        Fingerprint { ino: attr.ino, version: attr.content_ver, access, ctime }
    }
}

/// Entries by path, and the most recently seen path of each inode.
#[derive(Default)]
struct Tree {
    paths: BTreeMap<Vec<u8>, Fingerprint>,
    paths_by_inode: HashMap<Ino, Vec<u8>>,
}

impl Tree {
    fn insert(&mut self, path: Vec<u8>, seen: Fingerprint) {
        self.paths_by_inode.insert(seen.ino, path.clone());
        self.paths.insert(path, seen);
    }

    /// Removes and returns a path and everything below it.
    fn remove_tree(&mut self, path: &[u8]) -> Vec<(Vec<u8>, Fingerprint)> {
        let taken = remove_tree(&mut self.paths, path);
        for (path, seen) in &taken {
            // Another name of the inode may have been found since.
            if self.paths_by_inode.get(&seen.ino) == Some(path) {
                self.paths_by_inode.remove(&seen.ino);
            }
        }
        taken
    }
}

/// The state of the tree according to the messages so far.
#[derive(Default)]
pub struct Tracker {
    /// If set, all other names are ignored.
    only: Option<Vec<u8>>,
    /// `None` until the first full listing is complete.
    all: Option<Tree>,
    /// A full listing that is still arriving.
    partial: Option<BTreeMap<Vec<u8>, Attr>>,
}

impl Tracker {
    /// Tracks a single name in a directory.
    pub fn of_one(name: &[u8]) -> Tracker {
        Tracker { only: Some(name.to_vec()), ..Tracker::default() }
    }

    /// Applies a message and returns the resulting changes. The initial listing produces none.
    pub fn apply(&mut self, mut update: WatchUpdate) -> Vec<Change> {
        if let Some(only) = &self.only {
            update.found.retain(|entry| entry.path == *only);
            update.removed.retain(|path| path == only);
        }
        if update.starts_listing {
            self.partial = Some(BTreeMap::new());
        }
        let Some(mut begun) = self.partial.take() else {
            return self.change(&update.removed, update.found);
        };
        for gone in &update.removed {
            remove_tree(&mut begun, gone);
        }
        begun.extend(update.found.into_iter().map(|entry| (entry.path, entry.attr)));
        if !update.complete {
            self.partial = Some(begun);
            return Vec::new();
        }
        let Some(all) = &self.all else {
            let all = self.all.insert(Tree::default());
            begun.into_iter().for_each(|(path, attr)| all.insert(path, (&attr).into()));
            return Vec::new();
        };
        let gone = all.paths.keys().filter(|path| !begun.contains_key(*path)).cloned().collect();
        let found = begun.into_iter().map(|(path, attr)| Entry { path, attr }).collect();
        self.change(&gone, found)
    }

    fn change(&mut self, gone: &Vec<Vec<u8>>, found: Vec<Entry>) -> Vec<Change> {
        let all = self.all.get_or_insert_default();
        let left: HashSet<&Vec<u8>> = gone.iter().collect();
        let again: HashSet<Vec<u8>> = found.iter().map(|entry| entry.path.clone()).collect();
        // An inode that was replaced at its path may reappear under another name.
        let (mut replaced, mut changes) = (HashMap::new(), Vec::new());
        for Entry { path, attr } in found {
            let seen = Fingerprint::from(&attr);
            let old = all.paths.get(&path).cloned();
            let (is_dir, is_same) = (attr.kind == Kind::Directory, old.as_ref() == Some(&seen));
            let is_other = old.as_ref().is_some_and(|old| old.ino != seen.ino);
            let has_one_name = is_dir || attr.nlink == 1;
            let from =
                all.paths_by_inode.get(&seen.ino).or_else(|| replaced.get(&seen.ino)).cloned();
            let from = from.filter(|from| *from != path && (has_one_name || left.contains(from)));
            if is_same {
                continue;
            }
            if is_other {
                let taken = all.remove_tree(&path);
                replaced.extend(taken.into_iter().map(|(path, seen)| (seen.ino, path)));
            }
            let kind = match (old, from) {
                (Some(old), _) if old.ino == seen.ino && old.version == seen.version => {
                    ChangeKind::Changed
                }
                (Some(old), _) if old.ino == seen.ino => ChangeKind::Written,
                (_, Some(from)) => {
                    // A replaced inode has already been removed from the tree.
                    if all.paths_by_inode.contains_key(&seen.ino) {
                        for (old, seen) in all.remove_tree(&from) {
                            all.insert([&path, &old[from.len()..]].concat(), seen);
                        }
                    }
                    ChangeKind::Moved { from }
                }
                (Some(_), None) if !is_dir => ChangeKind::Written,
                (_, None) => ChangeKind::Created,
            };
            all.insert(path.clone(), seen);
            changes.push(Change { path, kind, attr: Some(attr) });
        }
        for path in gone {
            // Descendants of a removed directory were removed with it.
            if !again.contains(path) && !all.remove_tree(path).is_empty() {
                changes.push(Change { path: path.clone(), kind: ChangeKind::Removed, attr: None });
            }
        }
        changes
    }
}

/// Removes and returns a path and everything below it.
fn remove_tree<T>(all: &mut BTreeMap<Vec<u8>, T>, path: &[u8]) -> Vec<(Vec<u8>, T)> {
    // `0` follows `/`.
    let [from, to] = [b"/", b"0"].map(|end| [path, end].concat());
    let below = all.range(from..to).map(|(path, _)| path.clone());
    let paths: Vec<_> = [path.to_vec()].into_iter().chain(below).collect();
    paths.into_iter().filter_map(|path| all.remove_entry(&path)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::stat::tests::attr;

    /// `path:inode:version`; a directory ends in `/`.
    fn entry(text: &str) -> Entry {
        let [path, ino, version] = text.split(':').collect::<Vec<_>>()[..] else {
            panic!("{text}")
        };
        let kind = if path.ends_with('/') { Kind::Directory } else { Kind::File };
        let (ino, content_ver) = (Ino(ino.parse().unwrap()), version.parse().unwrap());
        let attr = Attr { ino, content_ver, ..attr(kind, 0o644) };
        Entry { path: path.trim_end_matches('/').into(), attr }
    }

    fn update_of(removed: &str, found: &str) -> WatchUpdate {
        let removed = removed.split_whitespace().map(|path| path.as_bytes().to_vec()).collect();
        let found = found.split_whitespace().map(entry).collect();
        WatchUpdate { removed, found, ..WatchUpdate::default() }
    }

    fn table(found: &str) -> WatchUpdate {
        WatchUpdate { starts_listing: true, complete: true, ..update_of("", found) }
    }

    fn shown(changes: Vec<Change>) -> String {
        let text = |path: &[u8]| String::from_utf8(path.to_vec()).unwrap();
        let line = |change: &Change| match &change.kind {
            ChangeKind::Moved { from } => format!("{}>{}", text(from), text(&change.path)),
            what => format!("{} {}", what.label(), text(&change.path)),
        };
        changes.iter().map(line).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn changes_match_the_user_operations() {
        for (gone, found, changes) in [
            ("", "f:3:1", ""),
            ("", "f:3:2", "written f"),
            ("", "new:9:1", "created new"),
            ("f", "", "removed f"),
            ("d", "", "removed d"),
            ("d/a d", "", "removed d/a, removed d"),
            ("f", "g:3:1", "f>g"),
            // The new name arrives before the removal of the old one.
            ("", "a:3:1", "f>a"),
            // Save by rename, then the rename of a non-empty directory.
            ("f", "d/a:3:1", "f>d/a"),
            ("d", "e/:2:0 e/a:4:1 e/b:5:1", "d>e"),
            ("d", "e/:2:0 e/a:4:7", "d>e, written e/a"),
            // Log rotation.
            ("f d/b", "d/a:3:1 d/b:4:1", "f>d/a, d/a>d/b"),
            ("", "f:8:1", "written f"),
        ] {
            let mut known = Tracker::default();
            assert_eq!(known.apply(table("f:3:1 d/:2:0 d/a:4:1 d/b:5:1")), []);
            assert_eq!(shown(known.apply(update_of(gone, found))), changes, "{gone} | {found}");
            assert_eq!(known.apply(update_of("", found)), [], "{found} again");
        }
    }

    #[test]
    fn repeated_listing_reports_the_changes_in_between() {
        let mut known = Tracker::default();
        known.apply(WatchUpdate { complete: false, ..table("d/:2:0 d/a:4:1") });
        assert_eq!(known.apply(WatchUpdate { complete: true, ..update_of("", "f:3:1") }), []);
        let changes = known.apply(table("d/:2:0 f:3:2 g:4:1 h:9:1"));
        assert_eq!(shown(changes), "written f, d/a>g, created h");
        assert_eq!(shown(known.apply(table("d/:2:0"))), "removed f, removed g, removed h");
    }

    #[test]
    fn watch_of_one_name_ignores_other_names() {
        let mut known = Tracker::of_one(b"f");
        known.apply(table("f:3:1 g:4:1"));
        assert_eq!(shown(known.apply(update_of("g f", "f:4:1"))), "written f");
        assert_eq!(shown(known.apply(update_of("f", "g:4:2"))), "removed f");
    }
}
