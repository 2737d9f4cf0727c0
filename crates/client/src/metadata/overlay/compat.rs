//! Compatibility: the public methods that apply, confirm and undo one kind of change each.

use super::{AttrChange, LinkOrRename, LocalChange, NewInode, Parent};
use crate::metadata::{Metadata, RequestStamp, Stale};
use dfs_core::Ino;
use dfs_core::attr::{Attr, Kind, SetAttr};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_proto::v1;

impl Metadata {
    /// Creates an inode ahead of the server, if `dir` is delegated and has no extended
    /// attributes, and the name is free. `child` derives the attributes from the directory's, or
    /// declines. Replies about it are ignored until [`Self::confirm_create`] or
    /// [`Self::undo_create`], or their counterparts for directories.
    pub fn defer(
        &self,
        dir: Ino,
        name: &Name,
        child: impl FnOnce(&Attr) -> Option<Attr>,
    ) -> Option<Attr> {
        let child =
            |dir: &Parent| Some(NewInode { attr: child(dir.plain()?)?, xattrs: Vec::new() });
        self.create_early(dir, name, child)
    }

    /// Removes a name ahead of the server, if `dir` is delegated and has no extended attributes,
    /// `name` leads to `victim`, and `may` accepts the attributes of both. The victim must be an
    /// empty directory, a file with one link that is not `open`, or a private file with several
    /// links. Returns the change's number, or 0 for a file's last link. Replies about it are
    /// ignored until [`Self::confirm_removal`] or [`Self::undo_removal`].
    pub fn begin_removal(
        &self,
        dir: Ino,
        name: &Name,
        victim: Ino,
        at: Timestamp,
        open: bool,
        may: impl FnOnce(&Attr, &Attr) -> bool,
    ) -> Option<u64> {
        let may = |dir: &Parent, child: &Attr| dir.plain().is_some_and(|dir| may(dir, child));
        self.remove_name_early(dir, name, victim, at, open, may).map(|change| change.number)
    }

    /// Links or renames a non-directory ahead of the server, if the directory has no extended
    /// attributes, the new name is free and `may` accepts the attributes of directory and file.
    /// Returns the change's number. Replies about it are ignored until
    /// [`confirm_link`](Self::confirm_link) or [`undo_link`](Self::undo_link).
    pub fn name_early(
        &self,
        naming: &LinkOrRename,
        at: Timestamp,
        may: impl FnOnce(&Attr, &Attr) -> bool,
    ) -> Option<u64> {
        let may = |dir: &Parent, child: &Attr| dir.plain().is_some_and(|dir| may(dir, child));
        self.add_name_early(naming, at, may).map(|change| change.number)
    }

    /// Changes an inode's attributes ahead of the server, if no other client can observe them and
    /// `may` accepts the current ones. Returns the change's number. Replies about it are ignored
    /// until [`confirm_set_attr`](Self::confirm_set_attr) or [`undo_set_attr`](Self::undo_set_attr).
    pub fn change_early(
        &self,
        ino: Ino,
        set: SetAttr,
        at: Timestamp,
        may: impl FnOnce(&Attr) -> bool,
    ) -> Option<u64> {
        self.apply_early(ino, at, |attr, _| may(attr).then_some(AttrChange { set, xattrs: None }))
            .map(|change| change.number)
    }

    /// Confirms a deferred create with the attributes of the file and its directory.
    pub fn confirm_create(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        dir: Attr,
        name: &Name,
        attr: Attr,
    ) {
        let change = LocalChange::creation(dir.ino, name, attr.ino, Kind::File);
        self.confirm(stamp, mark, &change, Some(dir), attr);
    }

    /// Undoes a deferred create that the server refused permanently.
    pub fn undo_create(&self, dir: Ino, name: &Name, ino: Ino) {
        self.undo_mkdir(dir, name, ino);
    }

    /// Confirms a mkdir with the attributes of the directory and its parent. If the server did not
    /// delegate it, it is dropped from the cache. Returns what the kernel must invalidate.
    pub fn confirm_mkdir(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        dir: Attr,
        name: &Name,
        attr: Attr,
    ) -> Stale {
        let change = LocalChange::creation(dir.ino, name, attr.ino, Kind::Directory);
        self.confirm(stamp, mark, &change, Some(dir), attr)
    }

    /// Undoes a refused mkdir or symlink. Returns what the kernel must invalidate.
    pub fn undo_mkdir(&self, dir: Ino, name: &Name, ino: Ino) -> Stale {
        self.undo(&LocalChange::creation(dir, name, ino, Kind::Directory))
    }

    /// Confirms a removal with the attributes of the directory and victim, and the change's number.
    pub fn confirm_removal(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        dir: Attr,
        name: &Name,
        gone: Attr,
        number: u64,
    ) {
        let change = LocalChange::of(gone.ino, 0, number).with_names(dir.ino, Some(name), None);
        self.confirm(stamp, mark, &change, Some(dir), gone);
    }

    /// Undoes removal `number`, which the server refused.
    pub fn undo_removal(&self, dir: Ino, name: &Name, victim: Ino, number: u64) {
        self.undo(&LocalChange::of(victim, 0, number).with_names(dir, Some(name), None));
    }

    /// Confirms the change with the attributes of the directory and file, and the change's number.
    pub fn confirm_link(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        naming: &LinkOrRename,
        dir: Attr,
        attr: Attr,
        number: u64,
    ) {
        self.confirm(stamp, mark, &naming.change(0, number), Some(dir), attr);
    }

    /// Undoes change `number`, which the server refused.
    pub fn undo_link(&self, naming: &LinkOrRename, number: u64) {
        self.undo(&naming.change(0, number));
    }

    /// Confirms change `number` with the attributes from the reply.
    pub fn confirm_set_attr(&self, stamp: RequestStamp, mark: &v1::Mark, attr: Attr, number: u64) {
        self.confirm(stamp, mark, &LocalChange::of(attr.ino, 0, number), None, attr);
    }

    /// Undoes change `number`, which the server refused.
    pub fn undo_set_attr(&self, ino: Ino, number: u64) {
        self.undo(&LocalChange::of(ino, 0, number));
    }
}
