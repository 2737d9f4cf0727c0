//! Confirms or undoes a change that was applied ahead of the server.

use crate::metadata::cache::Cache;
use crate::metadata::unconfirmed::Effect;
use crate::metadata::{Key, Metadata, RequestStamp, Stale, Target};
use dfs_core::attr::{Attr, Kind};
use dfs_core::name::Name;
use dfs_core::{BootTime, Ino, Seq};
use dfs_proto::v1;

/// A change that the cache shows. Replies about its inode and directory are ignored until it is
/// confirmed or undone.
#[derive(Clone, Debug)]
pub(crate) struct LocalChange {
    /// The inode that it creates, changes or removes.
    pub(crate) ino: Ino,
    /// The directory of its names; `None` for a change of attributes.
    pub(crate) dir: Option<Ino>,
    pub(crate) removed: Option<Name>,
    pub(crate) added: Option<Name>,
    pub(crate) is_new_directory: bool,
    /// The inode's own version at the server before it; 0 for a new inode.
    pub(crate) version: u64,
    /// The number of its effect on the inode's attributes, or 0.
    pub(super) number: u64,
}

impl LocalChange {
    pub(super) fn of(ino: Ino, version: u64, number: u64) -> LocalChange {
        let (dir, removed, added, is_new_directory) = Default::default();
        LocalChange { ino, dir, removed, added, is_new_directory, version, number }
    }

    pub(super) fn with_names(self, dir: Ino, removed: Option<&Name>, added: Option<&Name>) -> Self {
        LocalChange { dir: Some(dir), removed: removed.cloned(), added: added.cloned(), ..self }
    }

    /// The change that [`Metadata::create_early`] has applied.
    pub(crate) fn creation(dir: Ino, name: &Name, ino: Ino, kind: Kind) -> LocalChange {
        let change = LocalChange::of(ino, 0, 0).with_names(dir, None, Some(name));
        LocalChange { is_new_directory: kind == Kind::Directory, ..change }
    }

    fn names(&self) -> impl Iterator<Item = &Name> {
        self.removed.iter().chain(&self.added)
    }

    /// What is wrong in the kernel's caches if it is undone.
    pub(crate) fn keys(&self) -> Vec<Key> {
        let of_dir = |dir| self.names().flat_map(move |name| Key::touched_by(dir, name));
        self.dir.into_iter().flat_map(of_dir).chain([Key::Attr(self.ino)]).collect()
    }
}

impl Metadata {
    /// Confirms a change with the attributes of its directory and inode. Returns what the kernel
    /// must invalidate.
    pub(crate) fn confirm(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        change: &LocalChange,
        dir: Option<Attr>,
        attr: Attr,
    ) -> Stale {
        let (now, mut stale, mut cache) = (self.clock.now(), Stale::default(), self.cache());
        match dir {
            Some(dir) => cache.confirm_names(stamp, mark, change, dir, attr),
            None => cache.confirm_attributes(stamp, mark, change, attr),
        }
        let is_delegated =
            mark.promised_attr && mark.delegated_made && cache.are_current(stamp, change.ino);
        if change.is_new_directory && !is_delegated {
            cache.drop_inode(change.ino, now, &mut stale);
        }
        stale
    }

    /// Undoes a change that the server refused. Returns what the kernel must invalidate besides its
    /// [keys](LocalChange::keys).
    pub(crate) fn undo(&self, change: &LocalChange) -> Stale {
        if let (Some(dir), Some(old), Some(_)) = (change.dir, &change.removed, &change.added) {
            self.record_location(dir, old, Target::Present(change.ino));
        }
        let (now, mut stale, mut cache) = (self.clock.now(), Stale::default(), self.cache());
        cache.end_local_change(change);
        cache.unconfirmed.pending.end(change.ino, change.number);
        if change.number == 0 {
            cache.drop_inode(change.ino, now, &mut stale);
        }
        if let Some(dir) = change.dir {
            change.names().for_each(|name| cache.forget(&Key::Name(dir, name.clone())));
            cache.forget(&Key::Attr(dir));
        }
        cache.forget(&Key::Attr(change.ino));
        cache.restore_deferred(change.ino);
        stale
    }
}

impl Cache {
    fn confirm_names(
        &mut self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        change: &LocalChange,
        dir: Attr,
        attr: Attr,
    ) {
        let (as_of, ino) = (Seq(mark.as_of), change.ino);
        if attr.kind == Kind::Directory && change.added.is_none() {
            self.forget(&Key::Dir(ino));
        }
        // The first commit of a file leaves the ACL that it has inherited.
        let is_new = self.unconfirmed.files.contains_key(&ino);
        let inherited = self.nodes.peek(&ino).filter(|_| is_new).and_then(|n| n.xattrs.clone());
        self.end_local_change(change);
        self.confirm_attr(stamp, as_of, mark.promised_attr, attr, change.number);
        if let Some(node) = self.nodes.peek_mut(&ino).filter(|node| node.attr.is_some()) {
            node.xattrs = node.xattrs.take().or(inherited);
        }
        self.changed_here(Key::Listing(dir.ino), as_of);
        for name in change.names() {
            self.changed_here(Key::Name(dir.ino, name.clone()), as_of);
            if !mark.promised_dir && self.dirs.contains(&dir.ino) {
                self.set_name(dir.ino, name, None);
            }
        }
        match self.has_unconfirmed(&Key::Attr(dir.ino)) {
            // The local state is newer.
            true => self.changed_here(Key::Attr(dir.ino), as_of),
            false => self.own_dir(stamp, as_of, mark.promised_dir_attr, dir),
        }
    }

    fn confirm_attributes(
        &mut self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        change: &LocalChange,
        attr: Attr,
    ) {
        let (as_of, ino) = (Seq(mark.as_of), change.ino);
        self.unconfirmed.pending.end(ino, change.number);
        self.end_local_change(change);
        match self.has_unconfirmed(&Key::Attr(ino)) {
            // The local state is newer.
            true => self.changed_here(Key::Attr(ino), as_of),
            // The cached extended attributes stay, because the version was predicted.
            false => self.own_attr(stamp, as_of, mark.promised_attr, attr),
        }
    }

    /// Lets replies about the change's directory and names into the cache again.
    fn end_local_change(&mut self, change: &LocalChange) {
        let counted = change.dir.unwrap_or(change.ino);
        if let Some(name) = &change.removed {
            self.unconfirmed.removed.remove(&(counted, name.clone()));
        }
        if change.number == 0 {
            self.unconfirmed.files.remove(&change.ino);
            self.unconfirmed.first_commits.remove(&change.ino);
        }
        if let Some(count) = self.unconfirmed.dirs.get_mut(&counted) {
            *count -= 1;
            if *count == 0 {
                self.unconfirmed.dirs.remove(&counted);
            }
        }
    }

    /// Drops an inode's cached state, promise and delegation.
    fn drop_inode(&mut self, ino: Ino, now: BootTime, stale: &mut Stale) {
        self.nodes.pop(&ino).iter().for_each(|node| stale.attr(ino, node, now));
        self.pop_dir(ino, now, stale);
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
