//! Overlays local changes that the server has not confirmed on the cached metadata
//! (`docs/internals/design/delegated-directories.md`).
//!
//! A new directory is delegated to this client from the start, as are the directories created in
//! it. The link count changes early only for private files: those created here whose names have
//! always been in one directory, which has been delegated to this client throughout.

mod compat;
mod outcome;
mod parent;
#[cfg(test)]
mod tests;

use crate::metadata::cache::Cache;
use crate::metadata::entries::Node;
use crate::metadata::unconfirmed::Effect;
use crate::metadata::{Edit, Key, Listing, Metadata, Target, Xattrs};
use dfs_core::attr::{Attr, Kind, SetAttr};
use dfs_core::limits::LINK_MAX;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, new_inode};
pub(crate) use outcome::LocalChange;
pub(crate) use parent::{NewInode, Parent};
use std::sync::Arc;

/// The local effect of a change of attributes.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct AttrChange {
    /// Without a size.
    pub(crate) set: SetAttr,
    /// All extended attributes after the change, if it affects them.
    pub(crate) xattrs: Option<Xattrs>,
}

/// A link or rename within one directory.
#[derive(Clone, Debug)]
pub struct LinkOrRename {
    /// The directory.
    pub dir: Ino,
    /// The file.
    pub ino: Ino,
    /// The old name, for a rename.
    pub old: Option<Name>,
    /// The new name.
    pub new: Name,
}

impl LinkOrRename {
    fn change(&self, version: u64, number: u64) -> LocalChange {
        let change = LocalChange::of(self.ino, version, number);
        change.with_names(self.dir, self.old.as_ref(), Some(&self.new))
    }
}

impl Metadata {
    /// Creates an inode ahead of the server, if `dir` is delegated, its extended attributes are
    /// known and the name is free. `child` derives the inode from the directory, or declines.
    pub(crate) fn create_early(
        &self,
        dir: Ino,
        name: &Name,
        child: impl FnOnce(&Parent) -> Option<NewInode>,
    ) -> Option<Attr> {
        let mut cache = self.cache();
        if !cache.can_change_names(dir) || cache.name(dir, name) != Some(Target::Absent) {
            return None;
        }
        let NewInode { attr, xattrs } = child(&cache.parent(dir)?)?;
        if attr.kind != Kind::File && cache.unconfirmed.is_removed(dir, name) {
            return None;
        }
        let parent = cache.nodes.get_mut(&dir)?.attr.as_mut()?;
        new_inode::named_at(parent, attr.btime);
        parent.size += 1;
        let directory = attr.kind == Kind::Directory;
        parent.nlink += u32::from(directory);
        let dir_ver = parent.dir_ver;
        let mut home = None;
        if directory {
            cache.add_empty_directory(attr.ino);
            cache.promote_ancestors(dir);
        } else {
            if attr.kind == Kind::File {
                cache.unconfirmed.files.insert(attr.ino, attr.clone());
            }
            home = cache.dirs.peek(&dir).and_then(|known| Some((dir, known.delegated?)));
        }
        let xattrs = attr.has_xattrs.then(|| xattrs.into());
        *cache.nodes.get_or_default(attr.ino) =
            Node { attr: Some(attr.clone()), xattrs, home, ..Node::default() };
        cache.set_name(dir, name, Some(Target::Present(attr.ino)));
        cache.edit_listing(true, dir, dir_ver, &Edit::Added(name.clone(), attr.ino, attr.kind));
        *cache.unconfirmed.dirs.entry(dir).or_default() += 1;
        drop(cache);
        self.record_location(dir, name, Target::Present(attr.ino));
        Some(attr)
    }

    /// Changes the attributes of a file whose create is deferred. Does nothing for other files.
    pub fn change_deferred(&self, ino: Ino, change: impl Fn(&mut Attr)) {
        let mut cache = self.cache();
        let Some(made) = cache.unconfirmed.files.get_mut(&ino) else { return };
        change(made);
        if let Some(attr) = cache.nodes.get_mut(&ino).and_then(|node| node.attr.as_mut()) {
            change(attr);
        }
    }

    /// Records that a deferred create is sent together with data or attributes.
    pub(crate) fn begin_first_commit(&self, ino: Ino) {
        let unconfirmed = &mut self.cache().unconfirmed;
        unconfirmed.first_commits.extend(unconfirmed.files.contains_key(&ino).then_some(ino));
    }

    /// Keeps a deferred file cached after its create failed temporarily.
    pub fn still_deferred(&self, ino: Ino) {
        let mut cache = self.cache();
        cache.unconfirmed.first_commits.remove(&ino);
        cache.restore_deferred(ino);
    }

    /// Removes a name ahead of the server, if `dir` is delegated, `name` leads to `victim`, and
    /// `may` accepts both. The victim must be an empty directory, a file with one link that is not
    /// `open`, or a private file with several links.
    pub(crate) fn remove_name_early(
        &self,
        dir: Ino,
        name: &Name,
        victim: Ino,
        at: Timestamp,
        open: bool,
        may: impl FnOnce(&Parent, &Attr) -> bool,
    ) -> Option<LocalChange> {
        let mut cache = self.cache();
        let known =
            cache.can_change_names(dir) && cache.name(dir, name) == Some(Target::Present(victim));
        let child = cache.attr(victim).cloned().filter(|_| known)?;
        let directory = child.kind == Kind::Directory;
        let one_of_many = !directory && child.nlink > 1;
        let possible = match directory {
            true => child.size == 0 && cache.can_change_names(victim),
            false if one_of_many => cache.is_private(dir, victim),
            false => !open && child.nlink == 1 && !cache.unconfirmed.files.contains_key(&victim),
        };
        if !possible || !may(&cache.parent(dir)?, &child) {
            return None;
        }
        let version = cache.version_at_server(&child);
        let parent = cache.nodes.get_mut(&dir)?.attr.as_mut()?;
        new_inode::named_at(parent, at);
        parent.size = parent.size.saturating_sub(1);
        parent.nlink = parent.nlink.saturating_sub(directory.into());
        let dir_ver = parent.dir_ver;
        let number = if directory {
            // Replies about its former entries may still arrive.
            cache.link_early(victim, -(child.nlink as i32), at)
        } else if one_of_many {
            cache.link_early(victim, -1, at)
        } else {
            cache.forget(&Key::Attr(victim));
            0
        };
        cache.set_name(dir, name, Some(Target::Absent));
        cache.edit_listing(true, dir, dir_ver, &Edit::Removed(name.clone()));
        *cache.unconfirmed.dirs.entry(dir).or_default() += 1;
        cache.unconfirmed.removed.insert((dir, name.clone()));
        Some(LocalChange::of(victim, version, number).with_names(dir, Some(name), None))
    }

    /// Links or renames a non-directory ahead of the server, if the directory is delegated, the new
    /// name is free and `may` accepts directory and file.
    pub(crate) fn add_name_early(
        &self,
        naming: &LinkOrRename,
        at: Timestamp,
        may: impl FnOnce(&Parent, &Attr) -> bool,
    ) -> Option<LocalChange> {
        let mut cache = self.cache();
        let LinkOrRename { dir, ino, old, new } = naming;
        let (dir, ino) = (*dir, *ino);
        let free =
            cache.name(dir, new) == Some(Target::Absent) && !cache.unconfirmed.is_removed(dir, new);
        let moves = |name| cache.name(dir, name) == Some(Target::Present(ino));
        let possible = free && old.as_ref().is_none_or(moves);
        // A link needs a private file. A rename changes only the ctime that others can see.
        let uncounted = old.is_some() || cache.is_private(dir, ino);
        if !possible || !uncounted || !cache.can_change_names(dir) {
            return None;
        }
        let links = i32::from(old.is_none());
        let child = cache.attr(ino)?.clone();
        let full = links > 0 && child.nlink >= LINK_MAX;
        if child.kind == Kind::Directory || child.nlink == 0 || full {
            return None;
        }
        if !may(&cache.parent(dir)?, &child) {
            return None;
        }
        let parent = cache.nodes.get_mut(&dir)?.attr.as_mut()?;
        new_inode::named_at(parent, at);
        parent.size += u64::from(old.is_none());
        let dir_ver = parent.dir_ver;
        let edit = match old {
            None => Edit::Added(new.clone(), ino, child.kind),
            Some(old) => Edit::Moved(vec![old.clone()], new.clone(), ino, child.kind),
        };
        if let Some(old) = old {
            cache.set_name(dir, old, Some(Target::Absent));
            cache.unconfirmed.removed.insert((dir, old.clone()));
        }
        cache.set_name(dir, new, Some(Target::Present(ino)));
        cache.edit_listing(true, dir, dir_ver, &edit);
        *cache.unconfirmed.dirs.entry(dir).or_default() += 1;
        let change =
            naming.change(cache.version_at_server(&child), cache.link_early(ino, links, at));
        drop(cache);
        self.record_location(dir, new, Target::Present(ino));
        Some(change)
    }

    /// Changes an inode's attributes ahead of the server, if no other client can observe them.
    /// `change` gets the attributes and, if they are known, the extended attributes.
    pub(crate) fn apply_early(
        &self,
        ino: Ino,
        at: Timestamp,
        change: impl FnOnce(&Attr, Option<&Xattrs>) -> Option<AttrChange>,
    ) -> Option<LocalChange> {
        let mut cache = self.cache();
        let attr = cache.attr(ino).filter(|attr| attr.nlink > 0)?.clone();
        let is_possible = match attr.kind {
            Kind::Directory => cache.is_quiet(ino),
            _ => cache.is_exclusive(ino),
        };
        if !is_possible {
            return None;
        }
        let known = if attr.has_xattrs { cache.xattrs(ino) } else { Some(Arc::default()) };
        let AttrChange { set, xattrs } = change(&attr, known.as_deref())?;
        let has_xattrs = xattrs.as_ref().map(|all| !all.is_empty());
        if let Some(all) = xattrs {
            cache.nodes.get_mut(&ino)?.xattrs = Some(Arc::new(all));
        } else if attr.has_xattrs && !(SetAttr { atime: None, mtime: None, ..set }).is_empty() {
            // The server adapts the ACL to the mode, and may remove file capabilities.
            cache.nodes.get_mut(&ino)?.xattrs = None;
        }
        *cache.unconfirmed.dirs.entry(ino).or_default() += 1;
        let number = cache.begin_early_change(ino, Effect { links: 0, set, has_xattrs, at });
        Some(LocalChange::of(ino, cache.version_at_server(&attr), number))
    }

    /// Whether the removal of a name is in flight. Only a regular file can take the name meanwhile.
    pub fn is_being_removed(&self, dir: Ino, name: &Name) -> bool {
        self.cache().unconfirmed.is_removed(dir, name)
    }

    /// Whether a directory is delegated and has extended attributes that are not cached.
    pub(crate) fn needs_acls(&self, dir: Ino) -> bool {
        let mut cache = self.cache();
        cache.attr(dir).is_some_and(|attr| attr.has_xattrs)
            && cache.xattrs(dir).is_none()
            && cache.is_delegated(dir)
    }
}

impl Cache {
    /// Whether a key has local changes that the server has not confirmed.
    pub(in crate::metadata) fn has_unconfirmed(&self, key: &Key) -> bool {
        let (Key::Attr(ino) | Key::Name(ino, _) | Key::Listing(ino) | Key::Dir(ino)) = key;
        let any = !self.unconfirmed.dirs.is_empty();
        any && (self.unconfirmed.dirs.contains_key(ino) || self.unconfirmed.pending.has(*ino))
    }

    /// The own version that a cached inode has at the server after the changes in flight. Each of
    /// them has advanced the cached one, except for a commit that comes with the create.
    fn version_at_server(&self, attr: &Attr) -> u64 {
        attr.own_version() + u64::from(self.unconfirmed.first_commits.contains(&attr.ino))
    }

    /// Caches the attributes of a deferred file again if they were dropped. The server has none.
    fn restore_deferred(&mut self, ino: Ino) {
        if let Some(attr) = self.unconfirmed.files.get(&ino) {
            self.nodes.get_or_default(ino).attr.get_or_insert(attr.clone());
        }
    }

    /// A directory, if its attributes and extended attributes are known.
    fn parent(&mut self, dir: Ino) -> Option<Parent> {
        let attr = self.attr(dir)?.clone();
        match attr.has_xattrs {
            true => Parent::new(attr, &self.xattrs(dir)?),
            false => Parent::new(attr, &[]),
        }
    }

    /// Caches a locally created directory as empty and delegated.
    fn add_empty_directory(&mut self, dir: Ino) {
        let known = self.dirs.get_or_default(dir);
        (known.complete_at, known.has_all_names) = (Some(0), true);
        known.listing = Some(Listing::new(0, Arc::default()));
        known.delegated = Some(self.unconfirmed.delegation());
    }

    /// Changes a link count by `links` ahead of the server.
    fn link_early(&mut self, ino: Ino, links: i32, at: Timestamp) -> u64 {
        self.begin_early_change(ino, Effect { links, at, ..Effect::default() })
    }

    /// Changes attributes ahead of the server. Returns the change's number.
    fn begin_early_change(&mut self, ino: Ino, effect: Effect) -> u64 {
        if let Some(attr) = self.nodes.get_mut(&ino).and_then(|node| node.attr.as_mut()) {
            effect.apply(attr);
        }
        self.unconfirmed.pending.begin(ino, effect)
    }
}
