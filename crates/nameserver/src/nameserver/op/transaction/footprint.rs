//! The combined intents and invalidations of a transaction.

use super::super::intents::Intents;
use super::DRY_RUN_BASE;
use crate::nameserver::resolve::{self, Context, Place};
use crate::storage::metadata::Read;
use dfs_core::Ino;
use dfs_core::callback::{Hold, IntentKey, Item};
use dfs_core::name::Name;
use std::collections::{BTreeMap, BTreeSet};

/// Collected while the changes execute. New inodes are omitted: no other client knows them.
#[derive(Default)]
pub(super) struct Footprint {
    intents: Intents,
    names: BTreeMap<Ino, BTreeSet<Name>>,
    /// Invalidations by inode and by whether they concern its content.
    inodes: BTreeMap<(Ino, bool), Item>,
    /// Existing files whose content is replaced.
    pub written: BTreeSet<Ino>,
    /// Inodes that lose a name: see [`Op::displaced`](super::Op::displaced).
    pub displaced: BTreeSet<Ino>,
    /// The former parents of moved directories.
    pub moved_from: Vec<Ino>,
    /// The number of changes that succeeded.
    pub completed: usize,
}

fn is_new(ino: Ino) -> bool {
    ino.0 >= DRY_RUN_BASE
}

impl Footprint {
    /// Adds shared intents on a place and on every component of its path.
    pub fn add_path_intents(&mut self, cx: &Context<'_>, view: &dyn Read, place: &Place) {
        let mut intents = Intents::default();
        let mut at = match place {
            Place::Path(_) => cx.who.reach.root,
            Place::File(ino) => *ino,
        };
        if let Place::Path(names) = place {
            for name in names {
                intents = intents.name_shared(at, name);
                match resolve::entry(cx.cookie_key, view, at, name) {
                    Ok(Some(entry)) => at = entry.ino,
                    // Executing the change reports the error.
                    _ => return self.add_intents(intents.done()),
                }
            }
        }
        self.add_intents(intents.attr_shared(at).done());
    }

    /// Adds the intents of one operation.
    pub fn add_intents(&mut self, keys: Vec<(IntentKey, Hold)>) {
        self.intents = std::mem::take(&mut self.intents).also(keys, is_new);
    }

    /// Adds the invalidations of one operation.
    pub fn add_items(&mut self, items: Vec<Item>) {
        for item in items.into_iter().filter(|item| !is_new(item.ino())) {
            match item {
                Item::DirNames { dir, names } => self.names.entry(dir).or_default().extend(names),
                item => {
                    let key = (item.ino(), matches!(item, Item::Data { .. }));
                    let earlier = self.inodes.remove(&key);
                    let both = earlier.map_or(item.clone(), |earlier| merge(earlier, item));
                    self.inodes.insert(key, both);
                }
            }
        }
    }

    pub fn intents(self) -> Vec<(IntentKey, Hold)> {
        self.intents.done()
    }

    /// All invalidations, without duplicates.
    pub fn items(mut self) -> Vec<Item> {
        let earlier = self.inodes.keys().filter(|(_, is_content)| *is_content);
        let contents: BTreeSet<Ino> = earlier.map(|(ino, _)| *ino).collect();
        // A content invalidation also covers the attributes.
        self.inodes.retain(|(ino, _), item| {
            !(matches!(item, Item::Attr { .. }) && contents.contains(ino))
        });
        let names = self.names.into_iter();
        let names =
            names.map(|(dir, names)| Item::DirNames { dir, names: names.into_iter().collect() });
        names.chain(self.inodes.into_values()).collect()
    }
}

/// Merges two invalidations. Other clients know only the first one's content version.
fn merge(first: Item, then: Item) -> Item {
    match (first, then) {
        (
            Item::Data { ino, old_ver, unchanged_below: one },
            Item::Data { unchanged_below: other, .. },
        ) => Item::Data { ino, old_ver, unchanged_below: one.zip(other).map(|(a, b)| a.min(b)) },
        (first @ Item::Nlink0 { .. }, _) => first,
        (_, then) => then,
    }
}
