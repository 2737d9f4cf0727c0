//! What the server has not heard of: files that were made here, names that were removed, and what both do to
//! attributes.

use dfs_core::Ino;
use dfs_core::attr::{Attr, SetAttr, SetTime};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use std::collections::{BTreeMap, HashMap, HashSet};

/// Files that were made here and are not told yet, and names that were removed.
#[derive(Default)]
pub(super) struct Untold {
    /// Their directories, and how many are in each.
    pub(super) dirs: HashMap<Ino, usize>,
    /// The attributes of the files as they were made.
    pub(super) files: HashMap<Ino, Attr>,
    /// The removed names: nothing is made there before the server has removed them, too.
    pub(super) removed: HashSet<(Ino, Name)>,
    /// Changes of attributes that go with the names of files.
    pub(super) pending: Pending,
    /// Delegations so far.
    delegations: u64,
}

impl Untold {
    /// A delegation of its own.
    pub(super) fn delegation(&mut self) -> Delegation {
        self.delegations += 1;
        Delegation(self.delegations)
    }

    pub(super) fn is_removed(&self, dir: Ino, name: &Name) -> bool {
        !self.removed.is_empty() && self.removed.contains(&(dir, name.clone()))
    }
}

/// Which delegation of a directory it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delegation(pub(super) u64);

/// What changes that the server has not answered do to attributes.
#[derive(Default)]
pub(super) struct Pending {
    last: u64,
    of: HashMap<Ino, BTreeMap<u64, Effect>>,
}

#[derive(Clone, Copy)]
pub(super) struct Effect {
    /// Names more.
    pub(super) links: i32,
    /// Without a size.
    pub(super) set: SetAttr,
    pub(super) at: Timestamp,
}

impl Effect {
    pub(super) fn apply(self, attr: &mut Attr) {
        attr.nlink = attr.nlink.saturating_add_signed(self.links);
        let SetAttr { mode, uid, gid, atime, mtime, .. } = self.set;
        attr.mode = mode.unwrap_or(attr.mode);
        attr.uid = uid.unwrap_or(attr.uid);
        attr.gid = gid.unwrap_or(attr.gid);
        let time = |set| match set {
            SetTime::Now => self.at,
            SetTime::To(time) => time,
        };
        attr.atime = atime.map_or(attr.atime, time);
        attr.mtime = mtime.map_or(attr.mtime, time);
        attr.ctime = attr.ctime.max(self.at);
    }
}

impl Pending {
    pub(super) fn begin(&mut self, ino: Ino, effect: Effect) -> u64 {
        self.last += 1;
        self.of.entry(ino).or_default().insert(self.last, effect);
        self.last
    }

    pub(super) fn end(&mut self, ino: Ino, number: u64) {
        if let Some(effects) = self.of.get_mut(&ino) {
            effects.remove(&number);
            if effects.is_empty() {
                self.of.remove(&ino);
            }
        }
    }

    /// Whether there is any of a file.
    pub(super) fn has(&self, ino: Ino) -> bool {
        self.of.contains_key(&ino)
    }

    /// Those that came after that one.
    pub(super) fn after(&self, ino: Ino, number: u64) -> impl Iterator<Item = Effect> {
        self.of.get(&ino).into_iter().flat_map(move |all| all.range(number + 1..)).map(|(_, e)| *e)
    }
}
