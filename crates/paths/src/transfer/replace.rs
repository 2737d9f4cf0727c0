//! Replaces an existing entry on the server with a copy.

use super::omission::Omission;
use crate::client::{Client, Entry, NewFile};
use crate::copy_source::CopySource;
use crate::failure::{Failure, Result};
use crate::path::TreePath;
use bytes::Bytes;
use dfs_core::Code;
use dfs_core::attr::{Attr, Kind, S_ISGID};
use dfs_core::sync::SyncedAttrs;
use std::hash::{BuildHasher, RandomState};

/// The permission bits that copies keep.
pub(crate) const PERMISSIONS: u32 = 0o777;
/// The bits that copies of directories keep. Without the sticky bit, users could remove each other's
/// files.
pub(crate) const DIRECTORY_BITS: u32 = 0o3777;
/// All permissions for the owner.
const OWNER_ACCESS: u32 = 0o700;
/// Read permission for the group and for others.
const READ_BY_OTHERS: u32 = 0o044;

/// The type of the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewNode {
    /// A file with these permissions; `None` keeps those of the old file.
    File(Option<u32>),
    /// A symbolic link.
    Link,
}

/// A copy in progress. The old content stays until the new content is complete.
pub(crate) struct Replacement {
    /// Where to write the copy: the target, or a temporary name next to it.
    pub path: TreePath,
    to: TreePath,
    /// For a file that is overwritten: its old, its current and its final permissions.
    modes: Option<[u32; 3]>,
}

impl Replacement {
    /// Prepares the target. A private file's data is never stored under wider read permissions.
    pub async fn begin(
        client: &Client,
        to: &TreePath,
        old: Option<&Attr>,
        new: NewNode,
    ) -> Result<Replacement> {
        let mut replacement = Replacement { path: to.clone(), to: to.clone(), modes: None };
        let Some(old) = old else { return Ok(replacement) };
        match (old.kind, new) {
            (Kind::Directory, _) => return Err(Failure::new(to, "is a directory")),
            (Kind::File, NewNode::File(None)) => {}
            (Kind::File, NewNode::File(Some(mode))) => {
                let current = old.mode & !(READ_BY_OTHERS & !mode);
                if current != old.mode {
                    let subject = format!("{to}: not copied: cannot restrict its permissions");
                    let restricted = Box::pin(client.set_mode(to, current)).await;
                    restricted.map_err(|error| Failure::of_server(subject, &error))?;
                }
                replacement.modes = Some([old.mode, current, mode]);
            }
            (Kind::File | Kind::Symlink, _) => replacement.path = to.sibling(&temporary_name()),
            _ => return Err(Failure::new(to, "is a special file, which a copy does not replace")),
        }
        Ok(replacement)
    }

    /// Makes the copy overwrite a file of this `mode`, for a writer that cannot choose the mode of a
    /// new file.
    pub(crate) async fn with_mode(mut self, client: &Client, mode: u32) -> Result<Replacement> {
        if self.modes.is_none() {
            self.path = self.to.sibling(&temporary_name());
            let attrs = SyncedAttrs { mode: mode | OWNER_ACCESS, ..SyncedAttrs::default() };
            let empty = NewFile { path: self.path.clone(), attrs, data: Bytes::new() };
            let created = Box::pin(client.transfers().store_files(vec![empty])).await;
            let created =
                created.and_then(|results| results.into_iter().try_for_each(|it| it.map(drop)));
            created.map_err(|error| Failure::of_server(&self.to, &error))?;
            self.modes = Some([mode; 3]);
        }
        Ok(self)
    }

    /// Completes the replacement if the copy was `written`, else leaves the target as it was.
    pub async fn end(self, client: &Client, written: Result<Attr>) -> Result<Attr> {
        let mut attr = match (written, self.modes) {
            (Ok(attr), _) => attr,
            // After a lost connection the new data may be there.
            (Err(failure), Some([old, current, _])) if old != current && !failure.is_fatal() => {
                // The first failure is the one to report.
                let _ = Box::pin(client.set_mode(&self.to, old)).await;
                return Err(failure);
            }
            (Err(failure), Some(_)) if self.path != self.to && !failure.is_fatal() => {
                // As above.
                let _ = Box::pin(client.delete(&self.path, false)).await;
                return Err(failure);
            }
            (Err(failure), _) => return Err(failure),
        };
        if self.path != self.to
            && let Err(failure) = Box::pin(client.rename(&self.path, &self.to)).await
        {
            // As above.
            let _ = Box::pin(client.delete(&self.path, false)).await;
            return Err(failure);
        }
        if let Some([.., mode]) = self.modes {
            set_permissions(client, &self.to, &mut attr, mode).await?;
        }
        Ok(attr)
    }
}

/// The part of `mode` that `source` permits for a copy at `to`, which is `old` or else new.
pub(crate) async fn permitted(
    client: &Client,
    (source, mode): (&CopySource, u32),
    to: &TreePath,
    old: Option<&Attr>,
) -> Result<u32> {
    let permitted = source.permitted_remotely(client, to, old).await;
    Ok(mode & permitted.map_err(|error| Failure::of_server(to, &error))?)
}

/// Gives a copy as much of `mode` as its source permits with the group and ACL that it now has.
pub(crate) async fn set_permitted(
    client: &Client,
    (source, mode): (&CopySource, u32),
    to: &TreePath,
    copy: &mut Attr,
) -> Result<()> {
    let mode = if copy.kind == Kind::Directory { mode | OWNER_ACCESS } else { mode };
    let mode = permitted(client, (source, mode & PERMISSIONS), to, Some(copy)).await?;
    set_permissions(client, to, copy, mode).await
}

/// Gives a file these permissions, unless it has them or belongs to another user. It gains none
/// that a default ACL denies to a new copy.
async fn set_permissions(
    client: &Client,
    path: &TreePath,
    attr: &mut Attr,
    mode: u32,
) -> Result<()> {
    let mode = match mode & !attr.mode {
        0 => mode,
        _ => mode & (attr.mode | Box::pin(inheritable_permissions(client, path)).await),
    };
    if attr.mode & PERMISSIONS == mode {
        return Ok(());
    }
    let mode = if attr.kind == Kind::Directory { mode | attr.mode & !PERMISSIONS } else { mode };
    match Box::pin(client.set_copied_mode(path, mode)).await {
        Ok(()) => attr.mode = mode,
        Err(error) if error.code == Code::NotPermitted => Omission::OwnerOnly.report(path),
        Err(error) => {
            let subject = format!("{path}: copied without its permissions");
            return Err(Failure::of_server(subject, &error));
        }
    }
    Ok(())
}

/// The permissions that the default ACL of its directory leaves a new file at `path`.
async fn inheritable_permissions(client: &Client, path: &TreePath) -> u32 {
    // The caller need not be able to read the directory.
    let directory = client.permissions_of_parent(path).await.ok().flatten();
    directory.and_then(|it| it.default_acl).map_or(PERMISSIONS, |acl| acl.mode())
}

/// Creates the copy of a directory, with as much of `mode` as its source permits. Its owner may
/// always fill it.
pub(crate) async fn create_dir(
    client: &Client,
    mode: (&CopySource, u32),
    path: &TreePath,
) -> Result<Attr> {
    let mode = permitted(client, mode, path, None).await? & DIRECTORY_BITS | OWNER_ACCESS;
    let made = match client.make_single_dir(path, mode).await {
        Ok(made) => made.attr,
        // The directory may exist already. One that is more open is not the result of this call.
        Err(error) if error.code == Code::Unavailable => {
            let made = Box::pin(client.make_dir(path, Some(mode), true)).await?.attr;
            if made.mode & !mode & PERMISSIONS != 0 {
                return Err(Failure::of_server(path, &Code::Exists.into()));
            }
            made
        }
        Err(error) if error.code == Code::NotFound => {
            return Err(Failure::of_server(path, &error).hint(crate::client::MAKE_PARENTS));
        }
        Err(error) => return Err(Failure::of_server(path, &error)),
    };
    // As mkdir(2) does, the server ignores this bit.
    if mode & !made.mode & S_ISGID != 0 {
        let set = Box::pin(client.set_mode(path, made.mode | S_ISGID)).await;
        set.map_err(|error| Failure::of_server(path, &error))?;
        return Ok(Attr { mode: made.mode | S_ISGID, ..made });
    }
    Ok(made)
}

/// Creates a symbolic link. After a lost reply, the same link may exist already.
pub(crate) async fn create_link(
    client: &Client,
    path: &TreePath,
    target: &[u8],
) -> dfs_core::Result<Entry> {
    match client.make_link(path, target).await {
        Err(error) if error.code == Code::Unavailable => {}
        made => return made,
    }
    match client.make_link(path, target).await {
        Err(error) if error.code == Code::Exists => {
            let is_same =
                |it: &Entry| it.attr.kind == Kind::Symlink && it.attr.link_target == target;
            client.lookup(path).await?.filter(is_same).ok_or(error)
        }
        made => made,
    }
}

/// Fails if the target that the user names is a symbolic link: cp(1) would write through it.
pub(crate) fn refuse_link(to: &TreePath, there: Option<&Entry>) -> Result<()> {
    match there.is_some_and(|entry| entry.attr.kind == Kind::Symlink) {
        true => Err(Failure::new(to, "is a symbolic link, which is not followed")
            .hint("name the path that it points to, or remove the link first")),
        false => Ok(()),
    }
}

/// A random name that no other client uses.
pub fn temporary_name() -> Vec<u8> {
    format!(".dfs-tmp-{:016x}", RandomState::new().hash_one(())).into_bytes()
}
