//! Derives change events from the server's watch stream.

use crate::client::{Entry, Told};
use dfs_core::Ino;
use dfs_core::attr::{Attr, Kind};
use dfs_core::time::Timestamp;
use std::collections::{BTreeMap, HashMap, HashSet};

/// The kind of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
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

impl What {
    /// The name of the change in the output.
    pub fn word(&self) -> &'static str {
        match self {
            What::Created => "created",
            What::Written => "written",
            What::Changed => "changed",
            What::Moved { .. } => "moved",
            What::Removed => "removed",
        }
    }
}

/// A change of one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Relative to the watched directory.
    pub path: Vec<u8>,
    /// The kind of change.
    pub what: What,
    /// The current attributes, unless the path was removed.
    pub attr: Option<Attr>,
}

/// The attributes that reveal a replacement, a write or an attribute change.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seen {
    ino: Ino,
    version: u64,
    /// Mode, owner and group. For a file, `ctime` also covers these and all other attributes.
    access: (u32, u32, u32),
    ctime: Option<Timestamp>,
}

impl From<&Attr> for Seen {
    fn from(attr: &Attr) -> Seen {
        // A directory's times change with its entries, which are reported separately.
        let ctime = (attr.kind != Kind::Directory).then_some(attr.ctime);
        let access = (attr.mode, attr.uid, attr.gid);
        Seen { ino: attr.ino, version: attr.content_ver, access, ctime }
    }
}

/// Entries by path, and the most recently seen path of each inode.
#[derive(Default)]
struct Tree {
    paths: BTreeMap<Vec<u8>, Seen>,
    places: HashMap<Ino, Vec<u8>>,
}

impl Tree {
    fn insert(&mut self, path: Vec<u8>, seen: Seen) {
        self.places.insert(seen.ino, path.clone());
        self.paths.insert(path, seen);
    }

    /// Removes and returns a path and everything below it.
    fn take_out(&mut self, path: &[u8]) -> Vec<(Vec<u8>, Seen)> {
        let taken = take_out(&mut self.paths, path);
        for (path, seen) in &taken {
            // Another name of the inode may have been found since.
            if self.places.get(&seen.ino) == Some(path) {
                self.places.remove(&seen.ino);
            }
        }
        taken
    }
}

/// The state of the tree according to the messages so far.
#[derive(Default)]
pub struct Known {
    /// If set, all other names are ignored.
    only: Option<Vec<u8>>,
    /// `None` until the first full listing is complete.
    all: Option<Tree>,
    /// A full listing that is still arriving.
    begun: Option<BTreeMap<Vec<u8>, Attr>>,
}

impl Known {
    /// Tracks a single name in a directory.
    pub fn of_one(name: &[u8]) -> Known {
        Known { only: Some(name.to_vec()), ..Known::default() }
    }

    /// Applies a message and returns the resulting changes. The initial listing produces none.
    pub fn learn(&mut self, mut told: Told) -> Vec<Change> {
        if let Some(only) = &self.only {
            told.found.retain(|entry| entry.path == *only);
            told.gone.retain(|path| path == only);
        }
        if told.begins {
            self.begun = Some(BTreeMap::new());
        }
        let Some(mut begun) = self.begun.take() else {
            return self.change(&told.gone, told.found);
        };
        for gone in &told.gone {
            take_out(&mut begun, gone);
        }
        begun.extend(told.found.into_iter().map(|entry| (entry.path, entry.attr)));
        if !told.complete {
            self.begun = Some(begun);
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
            let seen = Seen::from(&attr);
            let old = all.paths.get(&path).cloned();
            let (is_dir, is_same) = (attr.kind == Kind::Directory, old.as_ref() == Some(&seen));
            let is_other = old.as_ref().is_some_and(|old| old.ino != seen.ino);
            let has_one_name = is_dir || attr.nlink == 1;
            let from = all.places.get(&seen.ino).or_else(|| replaced.get(&seen.ino)).cloned();
            let from = from.filter(|from| *from != path && (has_one_name || left.contains(from)));
            if is_same {
                continue;
            }
            if is_other {
                let taken = all.take_out(&path);
                replaced.extend(taken.into_iter().map(|(path, seen)| (seen.ino, path)));
            }
            let what = match (old, from) {
                (Some(old), _) if old.ino == seen.ino && old.version == seen.version => {
                    What::Changed
                }
                (Some(old), _) if old.ino == seen.ino => What::Written,
                (_, Some(from)) => {
                    // A replaced inode has already been removed from the tree.
                    if all.places.contains_key(&seen.ino) {
                        for (old, seen) in all.take_out(&from) {
                            all.insert([&path, &old[from.len()..]].concat(), seen);
                        }
                    }
                    What::Moved { from }
                }
                (Some(_), None) if !is_dir => What::Written,
                (_, None) => What::Created,
            };
            all.insert(path.clone(), seen);
            changes.push(Change { path, what, attr: Some(attr) });
        }
        for path in gone {
            // Descendants of a removed directory were removed with it.
            if !again.contains(path) && !all.take_out(path).is_empty() {
                changes.push(Change { path: path.clone(), what: What::Removed, attr: None });
            }
        }
        changes
    }
}

/// Removes and returns a path and everything below it.
fn take_out<T>(all: &mut BTreeMap<Vec<u8>, T>, path: &[u8]) -> Vec<(Vec<u8>, T)> {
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

    fn told(gone: &str, found: &str) -> Told {
        let gone = gone.split_whitespace().map(|path| path.as_bytes().to_vec()).collect();
        let found = found.split_whitespace().map(entry).collect();
        Told { gone, found, ..Told::default() }
    }

    fn table(found: &str) -> Told {
        Told { begins: true, complete: true, ..told("", found) }
    }

    fn shown(changes: Vec<Change>) -> String {
        let text = |path: &[u8]| String::from_utf8(path.to_vec()).unwrap();
        let line = |change: &Change| match &change.what {
            What::Moved { from } => format!("{}>{}", text(from), text(&change.path)),
            what => format!("{} {}", what.word(), text(&change.path)),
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
            let mut known = Known::default();
            assert_eq!(known.learn(table("f:3:1 d/:2:0 d/a:4:1 d/b:5:1")), []);
            assert_eq!(shown(known.learn(told(gone, found))), changes, "{gone} | {found}");
            assert_eq!(known.learn(told("", found)), [], "{found} again");
        }
    }

    #[test]
    fn repeated_listing_reports_the_changes_in_between() {
        let mut known = Known::default();
        known.learn(Told { complete: false, ..table("d/:2:0 d/a:4:1") });
        assert_eq!(known.learn(Told { complete: true, ..told("", "f:3:1") }), []);
        let changes = known.learn(table("d/:2:0 f:3:2 g:4:1 h:9:1"));
        assert_eq!(shown(changes), "written f, d/a>g, created h");
        assert_eq!(shown(known.learn(table("d/:2:0"))), "removed f, removed g, removed h");
    }

    #[test]
    fn watch_of_one_name_ignores_other_names() {
        let mut known = Known::of_one(b"f");
        known.learn(table("f:3:1 g:4:1"));
        assert_eq!(shown(known.learn(told("g f", "f:4:1"))), "written f");
        assert_eq!(shown(known.learn(told("f", "g:4:2"))), "removed f");
    }
}
