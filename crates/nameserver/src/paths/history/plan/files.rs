//! Plans the changes of inodes other than directories.

use super::Step;
use crate::nameserver::op::{Change, Content, may_link};
use crate::nameserver::resolve::{self, Place};
use crate::paths::history::attributes::Attributes;
use crate::paths::history::compare::{Trees, extents_of};
use crate::storage::metadata::past::FINAL;
use dfs_core::Result;
use dfs_core::access::WRITE;
use dfs_core::attr::{Attr, Kind, SetAttr};
use dfs_core::name::Name;

/// The estimated memory of an extent.
const EXTENT_BYTES: u64 = 64;

impl Step<'_> {
    /// Makes a live inode like an old one. Neither is a directory.
    pub(super) fn update(&mut self, path: Vec<Name>, old: &Attr, live: &Attr) -> Result<()> {
        let Trees { cx, live: view, .. } = self.trees;
        let has_same_names = match self.plan.kept.get(&live.ino) {
            // It has been restored under another name.
            Some(other) if *other == old.ino => return Ok(()),
            Some(_) => false,
            None => !self.plan.links.contains_key(&old.ino),
        };
        let (is_equal, is_owned) = (self.trees.is_equal(old, live)?, cx.who.owns(live));
        let attributes = Attributes::of(self.trees, old, Some(live))?;
        let stays = match old.ino == live.ino {
            true => is_equal || resolve::permits(cx, view, live, WRITE)?,
            // An earlier restore has made it.
            false => {
                let is_alike = is_equal && !attributes.differ && live.nlink <= old.nlink.max(1);
                is_alike && self.trees.grants_no_more_access(old, live)?
            }
        };
        if !has_same_names || !stays {
            // A copy would take the file from its owner.
            let is_foreign = old.ino == live.ino && !is_owned;
            if is_foreign || !self.may_change_name(&path, Some(live))? {
                return self.skip(path);
            }
            self.changes.push(Change::Remove { place: Place::Path(path.clone()) });
            return self.create(&path, old);
        }
        if !is_equal && !is_owned && !self.trees.grants_no_more_access(old, live)? {
            return self.skip(path);
        }
        // By number, in case another file takes the name before the commit.
        let place = Place::File(live.ino);
        if !is_equal {
            self.store(&place, old)?;
        }
        if old.nlink > 1 || live.nlink > 1 {
            self.plan.kept.insert(live.ino, old.ino);
            self.plan.links.entry(old.ino).or_insert(path);
        }
        let is_set = is_owned && (attributes.differ || !is_equal);
        if is_set {
            self.set(&place, &attributes);
        }
        self.plan.counts.without_permissions += u64::from(match is_owned {
            true => is_set && attributes.set.gid.is_none(),
            false => self.trees.has_other_permissions(old, live)?,
        });
        self.plan.counts.restored += u64::from(is_set || !is_equal);
        Ok(())
    }

    pub(super) fn set(&mut self, place: &Place, attributes: &Attributes) {
        self.changes.extend(attributes.changes(place));
        self.bytes += attributes.bytes();
    }

    fn store(&mut self, place: &Place, old: &Attr) -> Result<()> {
        let extents = extents_of(&self.trees.old, old)?;
        self.bytes += extents.iter().map(|extent| EXTENT_BYTES + extent.inline_len()).sum::<u64>();
        let content = Content { size: old.size, extents, set: SetAttr::default() };
        self.changes.push(Change::Store { place: place.clone(), mode: 0o600, content });
        Ok(())
    }

    /// Creates a copy of an inode other than a directory. Fails if the name is taken by then.
    pub(super) fn create(&mut self, path: &[Name], old: &Attr) -> Result<()> {
        let (place, kind) = (Place::Path(path.to_vec()), old.kind);
        self.plan.counts.restored += 1;
        let is_live = match self.plan.top {
            Some(top) => self.trees.is_shared_outside(old, top)?,
            None if self.plan.point != FINAL || old.nlink == 0 => false,
            None => may_link(self.trees.cx, self.trees.live, old)?,
        };
        let first = self.plan.links.get(&old.ino).cloned().map(Place::Path);
        if let Some(file) = first.or(is_live.then_some(Place::File(old.ino))) {
            self.changes.push(Change::Link { file, place });
            return Ok(());
        }
        self.changes.push(match kind {
            Kind::Symlink => {
                Change::MakeLink { place: place.clone(), target: old.link_target.clone() }
            }
            _ => Change::MakeNode { place: place.clone(), kind, mode: 0o600, rdev: old.rdev },
        });
        if kind == Kind::File {
            self.store(&place, old)?;
        }
        // In the trash, the count lacks the removed names.
        if old.nlink != 1 || self.plan.point == FINAL {
            self.plan.links.insert(old.ino, path.to_vec());
        }
        let attributes = Attributes::of(self.trees, old, None)?;
        self.plan.counts.without_owner += u64::from(attributes.set.uid.is_none());
        self.plan.counts.without_permissions += u64::from(attributes.set.gid.is_none());
        self.set(&place, &attributes);
        Ok(())
    }
}
