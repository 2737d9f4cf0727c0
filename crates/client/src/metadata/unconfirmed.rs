//! Local changes that the server has not confirmed: creates, removals, and their effects on
//! attributes.

use dfs_core::Ino;
use dfs_core::attr::{Attr, SetAttr, SetTime};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use std::collections::{BTreeMap, HashMap, HashSet};

/// The unconfirmed creates and removals.
#[derive(Default)]
pub(super) struct UnconfirmedChanges {
    /// The number of unconfirmed changes per directory.
    pub(super) dirs: HashMap<Ino, usize>,
    /// The attributes of the files whose create is deferred.
    pub(super) files: HashMap<Ino, Attr>,
    /// Those of `files` whose create is in flight with a commit, which advances their version.
    pub(super) first_commits: HashSet<Ino>,
    /// Removed names. Nothing is created there until the server confirms the removal.
    pub(super) removed: HashSet<(Ino, Name)>,
    /// Unconfirmed attribute changes, such as link counts.
    pub(super) pending: Pending,
    /// Counter for delegation IDs.
    delegations: u64,
}

impl UnconfirmedChanges {
    /// A new delegation ID.
    pub(super) fn delegation(&mut self) -> Delegation {
        self.delegations += 1;
        Delegation(self.delegations)
    }

    pub(super) fn is_removed(&self, dir: Ino, name: &Name) -> bool {
        !self.removed.is_empty() && self.removed.contains(&(dir, name.clone()))
    }
}

/// Identifies one delegation of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Delegation(pub(super) u64);

/// The effects of unconfirmed changes on attributes.
#[derive(Default)]
pub(super) struct Pending {
    last: u64,
    of: HashMap<Ino, BTreeMap<u64, Effect>>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Effect {
    /// Change of the link count.
    pub(super) links: i32,
    /// Without a size.
    pub(super) set: SetAttr,
    /// Set if the extended attributes change.
    pub(super) has_xattrs: Option<bool>,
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
        attr.has_xattrs = self.has_xattrs.unwrap_or(attr.has_xattrs);
        attr.ctime = attr.ctime.max(self.at);
        attr.attr_ver += 1;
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

    /// Whether an inode has unconfirmed changes.
    pub(super) fn has(&self, ino: Ino) -> bool {
        self.of.contains_key(&ino)
    }

    /// The effects of the changes after change `number`.
    pub(super) fn after(&self, ino: Ino, number: u64) -> impl Iterator<Item = Effect> {
        self.of.get(&ino).into_iter().flat_map(move |all| all.range(number + 1..)).map(|(_, e)| *e)
    }
}
