//! Calls for a program that does one thing after one error and another after the next.

use super::path_of;
use super::{Client, Entry, entry_of};
use crate::path::TreePath;
use crate::xattrs::Xattrs;
use dfs_core::attr::{Attr, SetAttr, SetTime};
use dfs_core::sync::{Kept, Stored, Thing};
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::Reply;
use dfs_proto::v1::{
    ChangeReq, DeleteReq, MakeDirReq, MakeLinkReq, MoveReq, Place, TableRep, UserXattrsReq,
    WatchTableReq, Xattr, place,
};
use dfs_proto::{convert, status};
use tonic::Streaming;

impl Client {
    /// What is there, if anything is.
    pub async fn look(&self, path: &TreePath) -> Result<Option<Entry>> {
        match self.node(path.place()).await {
            Ok(entry) => Ok(Some(entry)),
            Err(error) if matches!(error.code, Code::NotFound | Code::NotDirectory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes a directory in one that is there.
    pub async fn make_one(&self, path: &TreePath, mode: u32) -> Result<Entry> {
        let (user, place) = (Some(self.user.clone()), Some(path.place()));
        let request = MakeDirReq { user, place, mode: Some(mode), parents: false };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.make_dir(request).await }
        });
        entry_of(reply.await?.node)
    }

    /// Gives `from` the name `to`, which nothing else may have.
    pub async fn move_aside(&self, from: &TreePath, to: &TreePath) -> Result<()> {
        let request = MoveReq {
            user: Some(self.user.clone()),
            from: Some(from.place()),
            to: Some(to.place()),
            noreplace: true,
        };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.r#move(request).await }
        });
        reply.await.map(drop)
    }

    /// Removes a file, a link or an empty directory, if it is still this one: `StaleVersion` if not.
    pub async fn remove(&self, path: &TreePath, seen: &Stored) -> Result<()> {
        let is_file = matches!(seen.state.thing, Thing::File { .. });
        let request = DeleteReq {
            user: Some(self.user.clone()),
            place: Some(path.place()),
            recursive: false,
            if_version: is_file.then_some(seen.version),
            if_file_id: Some(seen.ino),
        };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.delete(request).await }
        });
        reply.await.map(drop)
    }

    /// Makes a symbolic link.
    pub async fn make_link(&self, path: &TreePath, target: &[u8]) -> Result<Entry> {
        let (user, place) = (Some(self.user.clone()), Some(path.place()));
        let request = MakeLinkReq { user, place, target: target.to_vec().into() };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.make_link(request).await }
        });
        entry_of(reply.await?.node)
    }

    /// The extended attributes that users gave a file; first others, if `replace` has some.
    pub async fn user_xattrs(
        &self,
        path: &TreePath,
        replace: Option<&[(Vec<u8>, Vec<u8>)]>,
    ) -> Result<Xattrs> {
        self.xattrs_at(path.place(), replace).await
    }

    /// The extended attributes that users gave what has these attributes, whatever its name is by now.
    pub async fn xattrs_of(&self, attr: &Attr) -> Result<Xattrs> {
        match attr.has_xattrs {
            true => self.xattrs_at(place_of(attr), None).await,
            false => Ok(Xattrs::new()),
        }
    }

    /// Gives it these, too.
    pub async fn add_xattrs(&self, attr: &Attr, more: &Xattrs) -> Result<()> {
        let mut all = self.xattrs_of(attr).await?;
        if more.iter().all(|xattr| all.contains(xattr)) {
            return Ok(());
        }
        all.retain(|(name, _)| !more.iter().any(|(new, _)| new == name));
        all.extend_from_slice(more);
        let mode = |mode| SetAttr { mode: Some(mode), ..SetAttr::default() };
        // Its owner may have taken the permission to write from himself.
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

    /// Gives it to a user and a group.
    pub async fn change_owner(&self, attr: &Attr, (uid, gid): (u32, u32)) -> Result<()> {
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
            user: Some(self.user.clone()),
            place: Some(place),
            replace: replace.is_some(),
            xattrs: replace.unwrap_or_default().iter().map(xattr).collect(),
        };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.user_xattrs(request).await }
        });
        let all = reply.await?.xattrs.into_iter();
        Ok(all.map(|xattr| (xattr.name.into(), xattr.value.into())).collect())
    }

    /// Gives something other permissions and another time, where they differ from those that it has.
    pub async fn change(&self, path: &TreePath, from: Kept, to: Kept) -> Result<()> {
        if (from.mode, from.mtime) == (to.mode, to.mtime) {
            return Ok(());
        }
        let set = SetAttr {
            mode: (from.mode != to.mode).then_some(to.mode),
            mtime: (from.mtime != to.mtime).then_some(SetTime::To(to.mtime)),
            ..SetAttr::default()
        };
        self.set_at(path.place(), set).await
    }

    async fn set_at(&self, place: Place, set: SetAttr) -> Result<()> {
        let (user, place) = (Some(self.user.clone()), Some(place));
        let request = ChangeReq { user, place, set: Some(convert::set_attr_to(&set)) };
        let reply = self.ask(|mut paths| {
            let request = request.clone();
            async move { paths.change(request).await }
        });
        reply.await.map(drop)
    }

    /// Begins to tell of all below a directory; if `flat`, only of what is in it.
    pub async fn watch(&self, dir: &TreePath, flat: bool) -> Result<Watch> {
        let (user, place) = (Some(self.user.clone()), Some(dir.place()));
        let request = WatchTableReq { user, place, flat };
        let reply = self.paths.clone().watch_table(request).await;
        Ok(Watch { stream: reply.map_err(|s| status::to_error(&s))?.into_inner() })
    }
}

fn place_of(attr: &Attr) -> Place {
    Place { at: Some(place::At::FileId(attr.ino.0)) }
}

/// What the server tells of a directory.
pub struct Watch {
    stream: Streaming<TableRep>,
}

/// A part of it.
#[derive(Debug, Default)]
pub struct Told {
    /// What was told before does not count: the table begins.
    pub begins: bool,
    /// What is there now.
    pub found: Vec<Entry>,
    /// Paths that lead nowhere any more, nor does what was below them.
    pub gone: Vec<Vec<u8>>,
    /// All that is there was told; what follows are changes.
    pub complete: bool,
}

impl Watch {
    /// The next part.
    pub async fn next(&mut self) -> Result<Told> {
        let message = self.stream.message().await.map_err(|s| status::to_error(&s))?;
        let cut = || FsError::new(Code::Unavailable, "the server has stopped telling");
        let TableRep { begins, nodes, gone, complete, .. } =
            message.ok_or_else(cut)?.into_result()?;
        let found = nodes.into_iter().map(|node| entry_of(Some(node))).collect::<Result<_>>()?;
        let gone = gone.into_iter().map(path_of).collect::<Result<_>>()?;
        Ok(Told { begins, found, gone, complete })
    }
}
