//! Overlays local changes that the server has not confirmed on the cached metadata
//! (`docs/internals/design/delegated-directories.md`).

mod attributes;
mod compat;
mod directory;
mod links;
mod outcome;
mod parent;

use crate::metadata::cache::Cache;
use crate::metadata::entries::Node;
use crate::metadata::{Edit, Key, Metadata, RequestStamp, Target};
pub(crate) use attributes::AttrChange;
use dfs_core::attr::{Attr, Kind};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{BootTime, Ino, Seq, new_inode};
pub use links::Naming;
pub(crate) use outcome::LocalChange;
pub(crate) use parent::{NewInode, Parent};

impl Metadata {
    /// Creates an inode ahead of the server, if `dir` is delegated, its extended attributes are known
    /// and the name is free. `child` derives the inode from the directory, or declines.
    pub(crate) fn create_early(
        &self,
        dir: Ino,
        name: &Name,
        child: impl FnOnce(&Parent) -> Option<NewInode>,
    ) -> Option<Attr> {
        let attr = self.cache().defer(dir, name, child)?;
        self.record_location(dir, name, Target::Present(attr.ino));
        Some(attr)
    }

    /// Changes the attributes of a file whose create is deferred. Does nothing for other files.
    pub fn change_deferred(&self, ino: Ino, change: impl Fn(&mut Attr)) {
        self.cache().change_deferred(ino, change);
    }

    /// Keeps a deferred file cached after its create failed temporarily.
    pub fn still_deferred(&self, ino: Ino) {
        self.cache().still_deferred(ino);
    }

    /// Removes a name ahead of the server, if `dir` is delegated, `name` leads to `victim`, and `may`
    /// accepts both. The victim must be an empty directory, a file with one link that is not `open`,
    /// or a private file with several links.
    pub(crate) fn remove_name_early(
        &self,
        dir: Ino,
        name: &Name,
        victim: Ino,
        at: Timestamp,
        open: bool,
        may: impl FnOnce(&Parent, &Attr) -> bool,
    ) -> Option<LocalChange> {
        self.cache().begin_removal(dir, name, victim, at, open, may)
    }
}

impl Cache {
    /// Records a delegation, unless it has ended since: an `undelegate` that overtook the reply has
    /// raised the listing's sequence number.
    pub(in crate::metadata) fn delegated(&mut self, stamp: RequestStamp, as_of: Seq, dir: Ino) {
        let valid = stamp.era == self.era && self.recent.allows(&Key::Listing(dir), as_of);
        let known = self.dirs.get_mut(&dir).filter(|known| valid && known.delegated.is_none());
        if let Some(known) = known {
            known.delegated = Some(self.unconfirmed.delegation());
        }
    }

    /// Whether a directory is delegated.
    pub(in crate::metadata) fn is_delegated(&mut self, dir: Ino) -> bool {
        self.dirs.get(&dir).is_some_and(|known| known.delegated.is_some())
    }

    /// Ends a delegation, because another client accesses the inode at `seq`.
    pub(in crate::metadata) fn undelegate(&mut self, ino: Ino, seq: Seq, now: BootTime) {
        self.recent.raise(Key::Listing(ino), seq);
        self.demand.recalled(now, ino);
        if let Some(known) = self.dirs.peek_mut(&ino) {
            known.delegated = None;
        }
        if let Some(node) = self.nodes.peek_mut(&ino) {
            node.delegated = false;
        }
    }

    /// Whether a key has local changes that the server has not confirmed.
    pub(in crate::metadata) fn is_deferring(&self, key: &Key) -> bool {
        let (Key::Attr(ino) | Key::Name(ino, _) | Key::Listing(ino) | Key::Dir(ino)) = key;
        let any = !self.unconfirmed.dirs.is_empty();
        any && (self.unconfirmed.dirs.contains_key(ino) || self.unconfirmed.pending.has(*ino))
    }

    /// See [`Metadata::defer`](crate::metadata::Metadata::defer).
    pub(in crate::metadata) fn defer(
        &mut self,
        dir: Ino,
        name: &Name,
        child: impl FnOnce(&Parent) -> Option<NewInode>,
    ) -> Option<Attr> {
        if !self.is_ours(dir) || self.name(dir, name) != Some(Target::Absent) {
            return None;
        }
        let NewInode { attr, xattrs } = child(&self.parent(dir)?)?;
        if attr.kind != Kind::File && self.unconfirmed.is_removed(dir, name) {
            return None;
        }
        let parent = self.nodes.get_mut(&dir)?.attr.as_mut()?;
        new_inode::named_at(parent, attr.btime);
        parent.size += 1;
        let directory = attr.kind == Kind::Directory;
        parent.nlink += u32::from(directory);
        let dir_ver = parent.dir_ver;
        let mut home = None;
        if directory {
            self.found_empty(attr.ino);
        } else {
            if attr.kind == Kind::File {
                self.unconfirmed.files.insert(attr.ino, attr.clone());
            }
            home = self.dirs.peek(&dir).and_then(|known| Some((dir, known.delegated?)));
        }
        let xattrs = attr.has_xattrs.then(|| xattrs.into());
        self.nodes
            .put(attr.ino, Node { attr: Some(attr.clone()), xattrs, home, ..Node::default() });
        self.set_name(dir, name, Some(Target::Present(attr.ino)));
        self.edit_listing(true, dir, dir_ver, &Edit::Added(name.clone(), attr.ino, attr.kind));
        *self.unconfirmed.dirs.entry(dir).or_default() += 1;
        Some(attr)
    }

    /// Whether a directory is delegated and has no attribute change in flight, which a namespace
    /// change could overtake.
    pub(in crate::metadata) fn is_ours(&mut self, dir: Ino) -> bool {
        !self.unconfirmed.pending.has(dir) && self.is_quiet(dir)
    }

    /// Whether a directory is delegated and no synchronous request is changing it.
    pub(in crate::metadata) fn is_quiet(&mut self, dir: Ino) -> bool {
        let busy = [Key::Attr(dir), Key::Listing(dir), Key::Dir(dir)];
        !busy.iter().any(|key| self.hidden(key)) && self.is_delegated(dir)
    }

    /// See [`Metadata::begin_removal`](crate::metadata::Metadata::begin_removal).
    pub(in crate::metadata) fn begin_removal(
        &mut self,
        dir: Ino,
        name: &Name,
        victim: Ino,
        at: Timestamp,
        open: bool,
        may: impl FnOnce(&Parent, &Attr) -> bool,
    ) -> Option<LocalChange> {
        let known = self.is_ours(dir) && self.name(dir, name) == Some(Target::Present(victim));
        let child = self.attr(victim).cloned().filter(|_| known)?;
        let directory = child.kind == Kind::Directory;
        let one_of_many = !directory && child.nlink > 1;
        let possible = match directory {
            true => child.size == 0 && self.is_ours(victim),
            false if one_of_many => self.is_private(dir, victim),
            false => !open && child.nlink == 1 && !self.unconfirmed.files.contains_key(&victim),
        };
        if !possible || !may(&self.parent(dir)?, &child) {
            return None;
        }
        let version = self.version_at_server(&child);
        let parent = self.nodes.get_mut(&dir)?.attr.as_mut()?;
        new_inode::named_at(parent, at);
        parent.size = parent.size.saturating_sub(1);
        parent.nlink = parent.nlink.saturating_sub(directory.into());
        let dir_ver = parent.dir_ver;
        let number = if directory {
            // Replies about its former entries may still arrive.
            self.link_early(victim, -(child.nlink as i32), at)
        } else if one_of_many {
            self.link_early(victim, -1, at)
        } else {
            self.forget(&Key::Attr(victim));
            0
        };
        self.set_name(dir, name, Some(Target::Absent));
        self.edit_listing(true, dir, dir_ver, &Edit::Removed(name.clone()));
        *self.unconfirmed.dirs.entry(dir).or_default() += 1;
        self.unconfirmed.removed.insert((dir, name.clone()));
        Some(LocalChange::of(victim, version, number).with_names(dir, Some(name), None))
    }

    /// The own version that a cached inode has at the server after the changes in flight. Each of
    /// them has advanced the cached one, except for a commit that comes with the create.
    fn version_at_server(&self, attr: &Attr) -> u64 {
        attr.own_version() + u64::from(self.unconfirmed.files.contains_key(&attr.ino))
    }

    /// See [`Metadata::change_deferred`](crate::metadata::Metadata::change_deferred).
    pub(in crate::metadata) fn change_deferred(&mut self, ino: Ino, change: impl Fn(&mut Attr)) {
        let Some(made) = self.unconfirmed.files.get_mut(&ino) else { return };
        change(made);
        if let Some(attr) = self.nodes.get_mut(&ino).and_then(|node| node.attr.as_mut()) {
            change(attr);
        }
    }

    /// See [`Metadata::still_deferred`](crate::metadata::Metadata::still_deferred).
    pub(in crate::metadata) fn still_deferred(&mut self, ino: Ino) {
        if let Some(attr) = self.unconfirmed.files.get(&ino) {
            self.nodes.get_or_insert_mut(ino, Node::default).attr.get_or_insert(attr.clone());
        }
    }
}

#[cfg(test)]
pub(in crate::metadata) mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use crate::metadata::tests::{name, promised};
    use crate::metadata::{Listing, plain_attr};
    use dfs_proto::v1;
    use std::sync::Arc;
    use std::time::Duration;

    /// An empty directory delegated at sequence number 1.
    pub fn delegated() -> (Metadata, Ino) {
        let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::ZERO)));
        let (stamp, dir) = (metadata.stamp(), Ino(5));
        metadata.store_attr(stamp, &promised(1), plain_attr(dir, Kind::Directory));
        metadata.store_listing(stamp, Seq(1), dir, Listing::new(0, Arc::default()));
        metadata.delegated(stamp, Seq(1), dir);
        (metadata, dir)
    }

    pub fn make(metadata: &Metadata, dir: Ino, n: u64) -> Option<Attr> {
        metadata.defer(dir, &name(n), |_| Some(plain_attr(Ino(100 + n), Kind::File)))
    }

    #[test]
    fn deferred_names_override_replies_until_the_last_is_confirmed() {
        let (metadata, dir) = delegated();
        let stamp = metadata.stamp();
        let of_server = metadata.attr(dir).unwrap();
        make(&metadata, dir, 1).unwrap();
        make(&metadata, dir, 2).unwrap();
        let both = metadata.attr(dir).unwrap();
        assert_eq!((both.dir_ver, both.size), (of_server.dir_ver + 2, of_server.size + 2));
        assert_eq!(metadata.listing(dir).unwrap().items.len(), 2);
        // Replies from before the server received the creates.
        metadata.store_name(stamp, &promised(9), dir, &name(1), Target::Absent);
        metadata.store_listing(stamp, Seq(9), dir, Listing::new(0, Arc::default()));
        metadata.store_attr(stamp, &promised(9), of_server.clone());
        assert_eq!(metadata.name(dir, &name(1)), Some(Target::Present(Ino(101))));
        let confirm_create = |n: u64, as_of: u64| {
            let mut dir = of_server.clone();
            let names = as_of - 9;
            (dir.dir_ver, dir.attr_ver) = (dir.dir_ver + names, dir.attr_ver + names);
            (dir.size, dir.mode) = (dir.size + names, 0o711);
            let attr = Attr { attr_ver: 2, ..plain_attr(Ino(100 + n), Kind::File) };
            metadata.confirm_create(metadata.stamp(), &promised(as_of), dir, &name(n), attr);
        };
        confirm_create(2, 10);
        assert_eq!(metadata.attr(dir).unwrap(), both, "one is unconfirmed");
        confirm_create(1, 11);
        let now = metadata.attr(dir).unwrap();
        assert_eq!((now.dir_ver, now.mode), (both.dir_ver, 0o711), "as the server says");
        assert_eq!(metadata.listing(dir).unwrap().items.len(), 2);
        metadata.store_name(metadata.stamp(), &promised(10), dir, &name(1), Target::Absent);
        assert_eq!(
            metadata.name(dir, &name(1)),
            Some(Target::Present(Ino(101))),
            "an older reply is ignored"
        );
    }

    #[test]
    fn delegation_that_was_overtaken_by_its_end_does_not_begin() {
        let (metadata, dir) = delegated();
        let stamp = metadata.stamp();
        let items = vec![v1::InvalItem { what: Some(v1::inval_item::What::Undelegate(dir.0)) }];
        metadata.push(&v1::Inval { seq: 7, items });
        metadata.delegated(stamp, Seq(6), dir);
        assert!(!metadata.is_delegated(dir) && make(&metadata, dir, 1).is_none());
        metadata.delegated(stamp, Seq(8), dir);
        assert!(make(&metadata, dir, 1).is_some());
    }

    #[test]
    fn refused_create_drops_the_name_and_directory_attributes() {
        let (metadata, dir) = delegated();
        make(&metadata, dir, 1).unwrap();
        metadata.undo_create(dir, &name(1), Ino(101));
        assert_eq!((metadata.name(dir, &name(1)), metadata.attr(dir)), (None, None));
        assert_eq!(metadata.attr(Ino(101)), None);
    }

    #[test]
    fn directory_with_deferred_names_is_not_evicted() {
        let (metadata, dir) = delegated();
        make(&metadata, dir, 1).unwrap();
        assert!(!metadata.release_promises(100).dirs.contains(&dir));
        assert!(metadata.is_delegated(dir));
    }
}
