//! Calls that return the server's error code, for callers that handle specific errors.

use super::connection::{body, next_reply};
use super::{Client, Entry, entry_of, path_of};
use crate::acl::warn_of_removed_permissions;
use crate::path::{TreePath, split};
use crate::xattrs::{self, Xattrs};
use dfs_client::rpc::transaction::Transaction;
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT, Acl};
use dfs_core::attr::{Attr, SetAttr, SetTime};
use dfs_core::history::view::{Numbered, numbered};
use dfs_core::identity::Identity;
use dfs_core::new_inode::Original;
use dfs_core::sync::{EntryContent, RemoteState, SyncedAttrs};
use dfs_core::{Code, Result};
use dfs_proto::call::Reply;
use dfs_proto::convert;
use dfs_proto::v1::change::What;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::{
    ChangeReq, DeleteReq, HistoryReq, ListReq, MakeDirReq, MakeLinkReq, MoveReq, Place, TableRep,
    UserXattrsReq, WatchTableReq, Xattr, place,
};
use tonic::Streaming;

impl Client {
    /// Returns the entry at `path`, or `None` if it does not exist. As in a listing, an unlisted
    /// `.snapshots` does not count.
    pub async fn lookup(&self, path: &TreePath) -> Result<Option<Entry>> {
        match self.node(path.place()).await {
            Ok(entry) if matches!(numbered(entry.attr.ino), Numbered::Snapshots(_)) => Ok(None),
            Ok(entry) => Ok(Some(entry)),
            Err(error) if matches!(error.code, Code::NotFound | Code::NotDirectory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The identity of the file system, after a new checkpoint if one is requested, and the last
    /// checkpoint of `start`. `None` from an earlier release, which records no history.
    pub async fn identity(
        &self,
        start: u64,
        checkpoint: bool,
    ) -> Result<Option<(Identity, Option<u64>)>> {
        let request = HistoryReq { start, checkpoint };
        // A second checkpoint is harmless.
        match self.connection.read(&request, PathsClient::history).await {
            Ok(reply) => {
                let last = Some(reply.last_seq).filter(|seq| *seq != 0);
                Ok(convert::identity_from(reply.identity).map(|identity| (identity, last)))
            }
            Err(error) if error.code == Code::TooOld => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether this user may list a directory and look up its entries.
    pub async fn can_list(&self, dir: &TreePath) -> Result<bool> {
        let (user, place) = (self.connection.user(), Some(dir.place()));
        let request = ListReq { user, place, limit: 1, ..ListReq::default() };
        match self.connection.read(&request, PathsClient::list).await {
            Ok(reply) => Ok(reply.nodes.iter().all(|node| node.attr.is_some())),
            Err(error) if error.code == Code::AccessDenied => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Creates a directory whose parent exists.
    pub async fn make_single_dir(&self, path: &TreePath, mode: u32) -> Result<Entry> {
        let (user, place) = (self.connection.user(), Some(path.place()));
        let request = MakeDirReq { user, place, mode: Some(mode), parents: false };
        entry_of(self.connection.call(&request, PathsClient::make_dir).await?.node)
    }

    /// Renames `from` to `to`, which must not exist.
    pub async fn rename_no_replace(&self, from: &TreePath, to: &TreePath) -> Result<()> {
        let user = self.connection.user();
        let request =
            MoveReq { user, from: Some(from.place()), to: Some(to.place()), noreplace: true };
        self.connection.call(&request, PathsClient::r#move).await.map(drop)
    }

    /// Removes a file, symlink or empty directory. Fails with `StaleVersion` if it differs from
    /// `seen`.
    pub async fn remove(&self, path: &TreePath, seen: &RemoteState) -> Result<()> {
        let is_file = matches!(seen.state.thing, EntryContent::File { .. });
        let request = DeleteReq {
            user: self.connection.user(),
            place: Some(path.place()),
            recursive: false,
            if_version: is_file.then_some(seen.version),
            if_file_id: Some(seen.ino),
        };
        self.connection.call(&request, PathsClient::delete).await.map(drop)
    }

    /// Creates a symbolic link.
    pub async fn make_link(&self, path: &TreePath, target: &[u8]) -> Result<Entry> {
        let (user, place) = (self.connection.user(), Some(path.place()));
        let request = MakeLinkReq { user, place, target: target.to_vec().into() };
        entry_of(self.connection.call(&request, PathsClient::make_link).await?.node)
    }

    /// Returns a file's user extended attributes, after replacing them if `replace` is given.
    pub async fn user_xattrs(
        &self,
        path: &TreePath,
        replace: Option<&[(Vec<u8>, Vec<u8>)]>,
    ) -> Result<Xattrs> {
        self.xattrs_at(path.place(), replace).await
    }

    /// Returns the user extended attributes of an inode, even if it has been renamed.
    pub async fn xattrs_of(&self, attr: &Attr) -> Result<Xattrs> {
        match attr.has_xattrs {
            true => self.xattrs_at(place_of(attr), None).await,
            false => Ok(Xattrs::new()),
        }
    }

    /// Like [`xattrs_of`](Client::xattrs_of), and the ACLs. An earlier release leaves those out.
    pub(crate) async fn xattrs_and_acls_of(&self, attr: &Attr) -> Result<Xattrs> {
        match attr.has_xattrs {
            true => self.xattrs_and_acls_at(place_of(attr)).await,
            false => Ok(Xattrs::new()),
        }
    }

    /// The permissions of an inode, with its ACLs.
    pub async fn permissions_of(&self, attr: &Attr) -> Result<Original> {
        xattrs::permissions(attr, &self.xattrs_and_acls_of(attr).await?)
    }

    /// The same for the directory of `path`, if that exists.
    pub(crate) async fn permissions_of_parent(&self, path: &TreePath) -> Result<Option<Original>> {
        match self.lookup(&TreePath::new(b"", split(&path.absolute()).0)).await? {
            Some(dir) => self.permissions_of(&dir.attr).await.map(Some),
            None => Ok(None),
        }
    }

    /// Adds extended attributes, overwriting those with the same names.
    pub(crate) async fn add_xattrs(&self, attr: &Attr, more: &Xattrs) -> Result<()> {
        let mut all = self.xattrs_of(attr).await?;
        if more.iter().all(|xattr| all.contains(xattr)) {
            return Ok(());
        }
        all.retain(|(name, _)| !more.iter().any(|(new, _)| new == name));
        all.extend_from_slice(more);
        let mode = |mode| SetAttr { mode: Some(mode), ..SetAttr::default() };
        // The owner may have removed their own write permission.
        let writable = attr.mode | 0o200;
        if writable != attr.mode {
            self.set_at(place_of(attr), mode(writable)).await?;
        }
        let added = self.xattrs_at(place_of(attr), Some(&all)).await;
        if writable != attr.mode {
            self.set_at(place_of(attr), mode(attr.mode)).await?;
        }
        added.map(drop)
    }

    /// Changes the permissions.
    pub async fn set_mode(&self, path: &TreePath, mode: u32) -> Result<()> {
        self.set_at(path.place(), SetAttr { mode: Some(mode), ..SetAttr::default() }).await
    }

    /// Gives a copy the mode of its source; see [`Acl::with_copied_mode`].
    pub async fn set_copied_mode(&self, path: &TreePath, mode: u32) -> Result<()> {
        let all = self.xattrs_and_acls(path).await?;
        let Some((_, acl)) = all.iter().find(|(name, _)| name == ACL_ACCESS) else {
            return self.set_mode(path, mode).await;
        };
        let acl = Acl::decode(acl)?;
        let value = acl.with_copied_mode(mode).encode().into();
        let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
        let mut changes = Transaction::default();
        changes.change(path.place(), What::SetXattr(Xattr { name: ACL_ACCESS.into(), value }));
        changes.change(path.place(), What::Set(convert::set_attr_to(&set)));
        self.transact(changes).await?.into_result()?;
        warn_of_removed_permissions(&acl, mode, path);
        Ok(())
    }

    /// Gives the new inode `new` the group and the ACLs of `original`, and as much of `mode` as
    /// admits no further user; see [`Original::acl_for`].
    #[doc(hidden)]
    pub async fn derive_permissions(
        &self,
        new: &Attr,
        original: &Original,
        mode: u32,
    ) -> Result<()> {
        let apply = |gid: u32| {
            let (acl, mut changes) = (original.acl_for(new.uid, gid, mode), Transaction::default());
            let special = if original.is_directory { original.mode & !0o777 } else { 0 };
            let set =
                SetAttr { gid: Some(gid), mode: Some(special | acl.mode()), ..SetAttr::default() };
            changes.change(place_of(new), What::Set(convert::set_attr_to(&set)));
            for (name, acl) in
                [(ACL_ACCESS, Some(&acl)), (ACL_DEFAULT, original.default_acl.as_ref())]
            {
                let set = |acl: &Acl| Xattr { name: name.into(), value: acl.encode().into() };
                let what = acl.map(set).map_or(What::RemoveXattr(name.into()), What::SetXattr);
                changes.change(place_of(new), what);
            }
            async move { self.transact(changes).await?.into_result().map(drop) }
        };
        match apply(original.gid).await {
            // The caller is not in that group.
            Err(error) if error.code == Code::NotPermitted => apply(new.gid).await,
            applied => applied,
        }
    }

    /// Changes attributes of an inode, even if it has been renamed.
    pub async fn set_attrs(&self, attr: &Attr, set: SetAttr) -> Result<()> {
        self.set_at(place_of(attr), set).await
    }

    /// Changes the owner and group.
    pub async fn change_owner(&self, attr: &Attr, uid: u32, gid: u32) -> Result<()> {
        let set = SetAttr { uid: Some(uid), gid: Some(gid), ..SetAttr::default() };
        self.set_at(place_of(attr), set).await
    }

    async fn xattrs_at(
        &self,
        place: Place,
        replace: Option<&[(Vec<u8>, Vec<u8>)]>,
    ) -> Result<Xattrs> {
        let xattr = |(name, value): &(Vec<u8>, Vec<u8>)| Xattr {
            name: name.clone().into(),
            value: value.clone().into(),
        };
        let request = UserXattrsReq {
            user: self.connection.user(),
            place: Some(place),
            replace: replace.is_some(),
            xattrs: replace.unwrap_or_default().iter().map(xattr).collect(),
            with_acls: false,
        };
        self.ask_xattrs(request).await
    }

    /// Returns the user extended attributes and the ACLs of a file, by name. An earlier release
    /// leaves out the ACLs.
    pub async fn xattrs_and_acls(&self, path: &TreePath) -> Result<Xattrs> {
        self.xattrs_and_acls_at(path.place()).await
    }

    async fn xattrs_and_acls_at(&self, place: Place) -> Result<Xattrs> {
        let (user, place) = (self.connection.user(), Some(place));
        self.ask_xattrs(UserXattrsReq { user, place, with_acls: true, ..Default::default() }).await
    }

    async fn ask_xattrs(&self, request: UserXattrsReq) -> Result<Xattrs> {
        let reply = self.connection.read(&request, PathsClient::user_xattrs).await;
        let all = reply?.xattrs.into_iter();
        Ok(all.map(|xattr| (xattr.name.into(), xattr.value.into())).collect())
    }

    /// Sets the mode and modification time, where `to` differs from `from`.
    pub async fn change(&self, path: &TreePath, from: SyncedAttrs, to: SyncedAttrs) -> Result<()> {
        let widens_group = to.mode & !from.mode & 0o070 != 0;
        if widens_group {
            Box::pin(self.set_copied_mode(path, to.mode)).await?;
        }
        let set = SetAttr {
            mode: (from.mode != to.mode && !widens_group).then_some(to.mode),
            mtime: (from.mtime != to.mtime).then_some(SetTime::To(to.mtime)),
            ..SetAttr::default()
        };
        if set == SetAttr::default() {
            return Ok(());
        }
        self.set_at(path.place(), set).await
    }

    async fn set_at(&self, place: Place, set: SetAttr) -> Result<()> {
        let (user, place) = (self.connection.user(), Some(place));
        let request = ChangeReq { user, place, set: Some(convert::set_attr_to(&set)) };
        self.connection.read(&request, PathsClient::change).await.map(drop)
    }

    /// Starts watching a directory tree or, if `flat`, only the directory's own entries.
    pub async fn watch(&self, dir: &TreePath, flat: bool) -> Result<Watch> {
        let (user, place) = (self.connection.user(), Some(dir.place()));
        let request = WatchTableReq { user, place, flat };
        Ok(Watch { stream: body(self.connection.paths().watch_table(request).await)? })
    }
}

fn place_of(attr: &Attr) -> Place {
    Place { at: Some(place::At::FileId(attr.ino.0)) }
}

/// A stream of a directory's entries, followed by its changes.
pub struct Watch {
    stream: Streaming<TableRep>,
}

/// One message of a [`Watch`].
#[derive(Debug, Default)]
pub struct WatchUpdate {
    /// A full listing starts here; discard all earlier state.
    pub starts_listing: bool,
    /// Entries that exist, with their current attributes.
    pub found: Vec<Entry>,
    /// Paths that were removed, including everything below them.
    pub removed: Vec<Vec<u8>>,
    /// The full listing is complete; later messages are changes.
    pub complete: bool,
}

impl Watch {
    /// Receives the next message.
    pub async fn next(&mut self) -> Result<WatchUpdate> {
        let TableRep { begins: starts_listing, nodes, gone: removed, complete, .. } =
            next_reply(&mut self.stream, "the server closed the watch stream").await?;
        let found = nodes.into_iter().map(|node| entry_of(Some(node))).collect::<Result<_>>()?;
        let removed = removed.into_iter().map(path_of).collect::<Result<_>>()?;
        Ok(WatchUpdate { starts_listing, found, removed, complete })
    }
}
