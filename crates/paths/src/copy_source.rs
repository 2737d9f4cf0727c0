//! Applies the rule for copies, [`copy_mode`], to local files and to those on the server.
//!
//! A local file without an ACL that has the user's primary group is *plain*: nobody has chosen its
//! readers, so its group permissions are meant for the group of its place on the server. A download
//! therefore gets group permissions in that group only if its source has the usual readers there.
//! Otherwise a local copy of the download could be uploaded to further users.

use crate::acl::read_acl;
use crate::client::Client;
use crate::local;
use crate::path::TreePath;
use dfs_core::Code;
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT, Acl};
use dfs_core::attr::{Attr, Kind, MODE_MASK};
use dfs_core::copy::{CopyGroup, Destination, copy_mode};
use dfs_core::new_inode::Original;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The permissions of the group and of others.
pub(crate) const SHARED: u32 = 0o077;

/// The limits that a source sets for the mode of its copies. The default sets none.
///
/// The methods named `permitted` return the bits of a mode that a copy may have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopySource {
    /// `None` if its mode is safe everywhere.
    original: Option<Original>,
    /// It is on the server, and has the readers of a new entry of the copied tree.
    is_usual: bool,
}

/// The permissions of a local file or directory. Follows links.
pub fn local_permissions(path: &Path, meta: &Metadata) -> io::Result<Original> {
    let (is_directory, acl) = (meta.is_dir(), read_acl(path, ACL_ACCESS)?);
    let default_acl = if is_directory { read_acl(path, ACL_DEFAULT)? } else { None };
    let (uid, gid, mode) = (meta.uid(), meta.gid(), meta.mode() & MODE_MASK);
    Ok(Original { uid, gid, mode, is_directory, acl, default_acl })
}

impl CopySource {
    /// A local entry.
    pub fn local(path: &Path, meta: &Metadata) -> io::Result<CopySource> {
        if meta.is_symlink() {
            return Ok(CopySource::default());
        }
        let is_plain = |it: &Original| it.acl.is_none() && it.gid == local::group();
        let original = Some(local_permissions(path, meta)?);
        let original = original.filter(|it| !is_plain(it) && !it.treats_all_alike());
        Ok(CopySource { original, is_usual: false })
    }

    /// An entry on the server, in a tree with the directory `top`.
    pub fn remote(original: Original, top: Option<&Original>) -> CopySource {
        let is_usual = top.is_some_and(|top| !original.has_own_readers(top));
        CopySource { original: Some(original).filter(|it| !it.treats_all_alike()), is_usual }
    }

    /// Its permissions, unless its mode is safe for every copy.
    pub(crate) fn original(&self) -> Option<&Original> {
        self.original.as_ref()
    }

    /// Whether its mode is safe for every copy.
    pub fn is_unrestricted(&self) -> bool {
        self.original.is_none()
    }

    /// Whether a plain local copy with its mode could pass its data on to further users.
    pub fn has_own_readers(&self) -> bool {
        !self.is_unrestricted() && !self.is_usual
    }

    /// For a copy with this group, whose ACL is about to get the mode of the source.
    pub fn permitted(&self, group: CopyGroup, acl: Option<&Acl>) -> u32 {
        self.permitted_at(|mode| Destination::existing(group, acl, mode))
    }

    fn permitted_at(&self, destination: impl FnOnce(u32) -> Destination) -> u32 {
        self.original.as_ref().map_or(!0, |it| copy_mode(it, &destination(it.mode)) | !SHARED)
    }

    /// For a local copy with this owner, group and ACL.
    pub fn permitted_for(&self, (uid, gid): (u32, u32), acl: Option<&Acl>) -> u32 {
        let Some(original) = &self.original else { return !0 };
        let is_private = || local::has_private_group() && uid == local::user();
        let is_same = || (original.uid, original.gid) == (uid, gid);
        let group = match gid == local::group() {
            true if self.is_usual && gid != original.gid && is_private() => CopyGroup::Private,
            true if self.is_usual || is_same() && local::has_private_group() => CopyGroup::Id(gid),
            true => CopyGroup::Unknown,
            false => CopyGroup::Id(gid),
        };
        self.permitted(group, acl)
    }

    /// For an existing local copy. Follows links.
    pub fn permitted_locally(&self, copy: &Path) -> io::Result<u32> {
        if self.is_unrestricted() {
            return Ok(!0);
        }
        let meta = copy.metadata()?;
        Ok(self.permitted_for((meta.uid(), meta.gid()), read_acl(copy, ACL_ACCESS)?.as_ref()))
    }

    /// For a copy on the server: the inode `old` at `to`, or else a new one.
    pub async fn permitted_remotely(
        &self,
        client: &Client,
        to: &TreePath,
        old: Option<&Attr>,
    ) -> dfs_core::Result<u32> {
        let Some(&Original { is_directory, mode, .. }) = self.original.as_ref() else {
            return Ok(!0);
        };
        let kind = if is_directory { Kind::Directory } else { Kind::File };
        let destination = match old.filter(|old| old.kind == kind) {
            Some(old) => Box::pin(client.permissions_of(old)).await.map(|old| {
                Some(Destination::existing(CopyGroup::Id(old.gid), old.acl.as_ref(), mode))
            }),
            None => Box::pin(client.permissions_of_parent(to))
                .await
                .map(|dir| dir.map(|dir| Destination::new_in(&dir, CopyGroup::Unknown, mode))),
        };
        let destination = match destination {
            Err(error) if error.code == Code::AccessDenied => None,
            destination => destination?,
        };
        Ok(self.permitted_at(|_| destination.unwrap_or(Destination::UNKNOWN)))
    }
}
