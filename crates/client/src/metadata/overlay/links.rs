//! Links and renames applied ahead of the server
//! (`docs/internals/design/delegated-directories.md`).
//!
//! The link count changes early only for private files: those created here whose names have always
//! been in one directory, which has been delegated to this client throughout.

use super::{LocalChange, Parent};
use crate::metadata::cache::Cache;
use crate::metadata::unconfirmed::Effect;
use crate::metadata::{Edit, Key, Metadata, RequestStamp, Target};
use dfs_core::attr::{Attr, Kind};
use dfs_core::limits::LINK_MAX;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Seq, new_inode};

/// A link or rename within one directory.
#[derive(Clone, Debug)]
pub struct Naming {
    /// The directory.
    pub dir: Ino,
    /// The file.
    pub ino: Ino,
    /// The old name, for a rename.
    pub old: Option<Name>,
    /// The new name.
    pub new: Name,
}

impl Naming {
    pub(super) fn change(&self, version: u64, number: u64) -> LocalChange {
        let change = LocalChange::of(self.ino, version, number);
        change.with_names(self.dir, self.old.as_ref(), Some(&self.new))
    }
}

impl Metadata {
    /// Links or renames a non-directory ahead of the server, if the directory is delegated, the new
    /// name is free and `may` accepts directory and file.
    pub(crate) fn add_name_early(
        &self,
        naming: &Naming,
        at: Timestamp,
        may: impl FnOnce(&Parent, &Attr) -> bool,
    ) -> Option<LocalChange> {
        let change = self.cache().name_early(naming, at, may)?;
        self.record_location(naming.dir, &naming.new, Target::Present(naming.ino));
        Some(change)
    }

    /// The directory of a private file.
    pub(crate) fn home(&self, ino: Ino) -> Option<Ino> {
        self.cache().home(ino)
    }

    /// Marks a file as no longer private, because it gets a name that other clients can find.
    pub fn mark_shared(&self, ino: Ino) {
        self.cache().mark_shared(ino);
    }

    /// Whether the removal of a name is in flight. Only a regular file can take the name meanwhile.
    pub fn is_being_removed(&self, dir: Ino, name: &Name) -> bool {
        self.cache().unconfirmed.is_removed(dir, name)
    }
}

impl Cache {
    /// Whether a file in `dir` is private, so that no other client can know of it.
    pub(in crate::metadata) fn is_private(&self, dir: Ino, ino: Ino) -> bool {
        let delegated = self.dirs.peek(&dir).and_then(|known| known.delegated);
        let home = self.nodes.peek(&ino).and_then(|node| node.home);
        delegated.is_some_and(|delegation| home == Some((dir, delegation)))
    }

    /// The directory of a private file.
    pub(in crate::metadata) fn home(&self, ino: Ino) -> Option<Ino> {
        let (dir, _) = self.nodes.peek(&ino)?.home?;
        self.is_private(dir, ino).then_some(dir)
    }

    /// See [`Metadata::mark_shared`](crate::metadata::Metadata::mark_shared).
    pub(in crate::metadata) fn mark_shared(&mut self, ino: Ino) {
        if let Some(node) = self.nodes.peek_mut(&ino) {
            node.home = None;
        }
    }

    /// See [`Metadata::name_early`](crate::metadata::Metadata::name_early).
    pub(in crate::metadata) fn name_early(
        &mut self,
        naming: &Naming,
        at: Timestamp,
        may: impl FnOnce(&Parent, &Attr) -> bool,
    ) -> Option<LocalChange> {
        let Naming { dir, ino, old, new } = naming;
        let (dir, ino) = (*dir, *ino);
        let free =
            self.name(dir, new) == Some(Target::Absent) && !self.unconfirmed.is_removed(dir, new);
        let moves = |name| self.name(dir, name) == Some(Target::Present(ino));
        let possible = free && old.as_ref().is_none_or(moves);
        // A link needs a private file. A rename changes only the ctime that others can see.
        let uncounted = old.is_some() || self.is_private(dir, ino);
        if !possible || !uncounted || !self.is_ours(dir) {
            return None;
        }
        let links = i32::from(old.is_none());
        let child = self.attr(ino)?.clone();
        let full = links > 0 && child.nlink >= LINK_MAX;
        if child.kind == Kind::Directory || child.nlink == 0 || full {
            return None;
        }
        if !may(&self.parent(dir)?, &child) {
            return None;
        }
        let parent = self.nodes.get_mut(&dir)?.attr.as_mut()?;
        new_inode::named_at(parent, at);
        parent.size += u64::from(old.is_none());
        let dir_ver = parent.dir_ver;
        let edit = match old {
            None => Edit::Added(new.clone(), ino, child.kind),
            Some(old) => Edit::Moved(vec![old.clone()], new.clone(), ino, child.kind),
        };
        if let Some(old) = old {
            self.set_name(dir, old, Some(Target::Absent));
            self.unconfirmed.removed.insert((dir, old.clone()));
        }
        self.set_name(dir, new, Some(Target::Present(ino)));
        self.edit_listing(true, dir, dir_ver, &edit);
        *self.unconfirmed.dirs.entry(dir).or_default() += 1;
        Some(naming.change(self.version_at_server(&child), self.link_early(ino, links, at)))
    }

    /// Changes a link count by `links` ahead of the server.
    pub(in crate::metadata) fn link_early(&mut self, ino: Ino, links: i32, at: Timestamp) -> u64 {
        self.begin_early_change(ino, Effect { links, at, ..Effect::default() })
    }

    /// Changes attributes ahead of the server. Returns the change's number.
    pub(in crate::metadata) fn begin_early_change(&mut self, ino: Ino, effect: Effect) -> u64 {
        if let Some(attr) = self.nodes.get_mut(&ino).and_then(|node| node.attr.as_mut()) {
            effect.apply(attr);
        }
        self.unconfirmed.pending.begin(ino, effect)
    }

    /// Caches a file's attributes from the reply to change `number`, with later pending changes
    /// overlaid.
    pub(in crate::metadata) fn confirm_attr(
        &mut self,
        stamp: RequestStamp,
        as_of: Seq,
        promised: bool,
        mut attr: Attr,
        number: u64,
    ) {
        let ino = attr.ino;
        self.unconfirmed.pending.end(ino, number);
        let later: Vec<Effect> = self.unconfirmed.pending.after(ino, number).collect();
        if later.is_empty() {
            return self.own_attr(stamp, as_of, promised, attr);
        }
        self.changed_here(Key::Attr(ino), as_of);
        later.into_iter().for_each(|effect| effect.apply(&mut attr));
        let known = self.nodes.get_mut(&ino).and_then(|node| node.attr.as_mut());
        if let Some(known) = known.filter(|known| known.attr_ver <= attr.attr_ver)
            && stamp.era == self.era
        {
            *known = attr;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use crate::metadata::tests::{name, promised};
    use crate::metadata::{Listing, plain_attr};
    use dfs_proto::v1;
    use std::sync::Arc;
    use std::time::Duration;

    const DIR: Ino = Ino(5);
    const FILE: Ino = Ino(101);

    fn mark(as_of: u64) -> v1::Mark {
        v1::Mark { delegated_dir: true, ..promised(as_of) }
    }

    /// A directory delegated at sequence number 1, with a locally created file `1`.
    fn with_a_file() -> Metadata {
        let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::ZERO)));
        let stamp = metadata.stamp();
        metadata.store_attr(stamp, &promised(1), plain_attr(DIR, Kind::Directory));
        metadata.store_listing(stamp, Seq(1), DIR, Listing::new(0, Arc::default()));
        metadata.delegated(stamp, Seq(1), DIR);
        metadata.defer(DIR, &name(1), |_| Some(plain_attr(FILE, Kind::File))).unwrap();
        metadata
    }

    fn naming(old: Option<u64>, new: u64) -> Naming {
        Naming { dir: DIR, ino: FILE, old: old.map(name), new: name(new) }
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, ..Timestamp::default() }
    }

    fn give(metadata: &Metadata, naming: &Naming, when: i64) -> Option<u64> {
        metadata.name_early(naming, at(when), |_, _| true)
    }

    /// The server's attributes of the file at this version.
    fn file(attr_ver: u64, nlink: u32) -> Attr {
        Attr { attr_ver, nlink, size: 77, ..plain_attr(FILE, Kind::File) }
    }

    /// The server's attributes of the directory after `changes` namespace changes.
    fn dir(changes: u64, size: u64) -> Attr {
        let attr = plain_attr(DIR, Kind::Directory);
        Attr { attr_ver: attr.attr_ver + changes, dir_ver: changes, size, ..attr }
    }

    fn names(metadata: &Metadata) -> Vec<u64> {
        let there = |n: &u64| metadata.name(DIR, &name(*n)) == Some(Target::Present(FILE));
        (1..5).filter(there).collect()
    }

    fn nlink(metadata: &Metadata) -> u32 {
        metadata.attr(FILE).unwrap().nlink
    }

    #[test]
    fn early_link_and_unlink_stay_visible_across_older_replies() {
        let metadata = with_a_file();
        let stamp = metadata.stamp();
        let link = naming(None, 2);
        let linked = give(&metadata, &link, 50).unwrap();
        let may = |_: &Attr, _: &Attr| true;
        let removed = metadata.begin_removal(DIR, &name(1), FILE, at(60), true, may).unwrap();
        let shown = |metadata: &Metadata, size| {
            let attr = metadata.attr(FILE).unwrap();
            assert_eq!((attr.nlink, attr.ctime.seconds, attr.size), (1, 60, size));
            assert_eq!(names(metadata), [2]);
            assert_eq!(metadata.listing(DIR).unwrap().items.len(), 1);
        };
        shown(&metadata, 0);
        // The replies to the create, the link and the unlink, in that order.
        metadata.confirm_create(stamp, &mark(10), dir(1, 1), &name(1), file(1, 1));
        shown(&metadata, 77);
        metadata.confirm_link(stamp, &mark(11), &link, dir(2, 2), file(2, 2), linked);
        shown(&metadata, 77);
        let gone = Attr { ctime: at(60), ..file(3, 1) };
        metadata.confirm_removal(stamp, &mark(12), dir(3, 1), &name(1), gone, removed);
        shown(&metadata, 77);
        assert_eq!(metadata.attr(DIR).unwrap().size, 1);
        // Both names have been used, and are free.
        let back = naming(Some(2), 1);
        let number = give(&metadata, &back, 70).unwrap();
        assert!(names(&metadata) == [1] && metadata.is_being_removed(DIR, &name(2)));
        metadata.confirm_link(stamp, &mark(13), &back, dir(4, 1), file(4, 1), number);
        assert!(names(&metadata) == [1] && !metadata.is_being_removed(DIR, &name(2)));
        assert_eq!(nlink(&metadata), 1);
    }

    #[test]
    fn refused_early_rename_drops_both_names_from_the_cache() {
        let metadata = with_a_file();
        metadata.confirm_create(metadata.stamp(), &mark(10), dir(1, 1), &name(1), file(1, 1));
        let naming = naming(Some(1), 2);
        let number = give(&metadata, &naming, 50).unwrap();
        metadata.undo_link(&naming, number);
        for n in [1, 2] {
            assert_eq!(metadata.name(DIR, &name(n)), None);
        }
        assert_eq!((metadata.attr(DIR), metadata.attr(FILE)), (None, None));
        metadata.store_attr(metadata.stamp(), &promised(11), file(1, 1));
        assert_eq!(nlink(&metadata), 1);
    }

    #[test]
    fn file_that_others_may_know_is_linked_by_the_server() {
        let undelegated = |metadata: &Metadata| {
            let what = v1::inval_item::What::Undelegate(DIR.0);
            let items = vec![v1::InvalItem { what: Some(what) }];
            metadata.push(&v1::Inval { seq: 20, items });
            metadata.delegated(metadata.stamp(), Seq(30), DIR);
        };
        let is_named = |before: &dyn Fn(&Metadata)| {
            let metadata = with_a_file();
            metadata.confirm_create(metadata.stamp(), &mark(10), dir(1, 1), &name(1), file(1, 1));
            before(&metadata);
            assert!(metadata.is_delegated(DIR));
            assert!(give(&metadata, &naming(None, 1), 50).is_none(), "the name is taken");
            let linked = give(&metadata, &naming(None, 2), 50).is_some();
            assert!(
                give(&metadata, &naming(Some(1), 3), 60).is_some(),
                "a rename keeps the link count"
            );
            linked
        };
        assert!(!is_named(&undelegated));
        assert!(!is_named(&|metadata| metadata.mark_shared(FILE)));
        assert!(is_named(&|_| {}));
        let metadata = with_a_file();
        assert!(metadata.name_early(&naming(None, 2), at(50), |_, _| false).is_none());
        assert_eq!((names(&metadata), nlink(&metadata)), (vec![1], 1));
    }
}
