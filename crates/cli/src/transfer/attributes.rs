//! Owners, ACLs and extended attributes of copies. If one cannot be set, the copy stays and an error
//! is reported. The calls are boxed: few copies need them, but they would enlarge every future.

use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::local;
use crate::path::TreePath;
use crate::xattrs::{self, Xattrs};
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT, Acl, is_acl};
use dfs_core::attr::Attr;
use dfs_core::{Code, FsError, errno};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

const XATTRS: &str = "extended attributes";
const OWNER: &str = "owner";
const ACLS: &str = "ACL and owner";
/// The permissions of the group and of others.
const SHARED: u32 = 0o077;

/// The attributes of a copy other than its mode and modification time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The original's user extended attributes (`user.*`).
    xattrs: Xattrs,
    /// They are copied with the owner and before it: without them, the group would get the
    /// permissions of their mask. An empty one removes the ACL of the copy.
    acls: Xattrs,
    /// The ACLs should be copied, but could not be read.
    has_unknown_acls: bool,
    owner: Option<Owner>,
}

/// User and group.
type Owner = (u32, u32);

/// The owner for a copy of a file with this owner. `None` keeps the creator as the owner, because
/// only root may change it.
pub fn owner(uid: u32, gid: u32) -> Option<Owner> {
    local::is_root().then_some((uid, gid))
}

/// `mode` without any permission for other users than the owner.
pub(super) fn private(mode: u32) -> u32 {
    mode & !SHARED
}

/// The outcome of applying attributes to a local file.
pub(super) struct Applied {
    /// Whether its mode could admit users that the original's ACL excludes.
    pub(super) lacks_acl: bool,
    /// The first error.
    pub(super) result: io::Result<()>,
}

impl Attributes {
    fn new(all: Xattrs, owner: Option<Owner>) -> Attributes {
        let (acls, xattrs): (Xattrs, _) = all.into_iter().partition(|(name, _)| is_acl(name));
        let acls = if owner.is_some() { acls } else { Xattrs::new() };
        Attributes { xattrs, acls, has_unknown_acls: false, owner }
    }

    /// Makes the copy drop the ACLs that it inherits. That is for entries below a default ACL that
    /// is itself a copy: the originals have inherited what they should have.
    pub(super) fn drop_inherited_acls(&mut self, mode: u32, is_dir: bool) {
        if !self.has(ACL_ACCESS) {
            self.acls.push((ACL_ACCESS.to_vec(), Acl::of_mode(mode).encode()));
        }
        if is_dir && !self.has(ACL_DEFAULT) {
            self.acls.push((ACL_DEFAULT.to_vec(), Vec::new()));
        }
    }

    fn has(&self, acl: &[u8]) -> bool {
        self.acls.iter().any(|(name, value)| name == acl && !value.is_empty())
    }

    /// Whether the copy gets an access ACL, which also sets its permissions.
    pub(super) fn has_acl(&self) -> bool {
        self.has(ACL_ACCESS)
    }

    /// Whether the copy gets a default ACL, or should.
    pub(super) fn has_default_acl(&self) -> bool {
        self.has(ACL_DEFAULT) || self.has_unknown_acls
    }

    /// Only these extended attributes, and no owner.
    #[cfg(test)]
    pub fn of_users(xattrs: Xattrs) -> Attributes {
        Attributes { xattrs, ..Attributes::default() }
    }

    /// Reads the attributes of a local file.
    pub fn read_local(path: &Path, local: &Metadata) -> Result<Attributes> {
        let all =
            xattrs::read_matching(path, |name| name.starts_with(xattrs::USER) || is_acl(name))
                .map_err(|error| Failure::of_local(path, &without(XATTRS, &error)))?;
        Ok(Attributes::new(all, owner(local.uid(), local.gid())))
    }

    /// Reads the attributes of a server file. Returns what could be read, and any error.
    pub async fn read_remote(
        client: &Client,
        path: &TreePath,
        attr: &Attr,
    ) -> (Attributes, Result<()>) {
        let owner = owner(attr.uid, attr.gid);
        match Box::pin(client.xattrs_and_acls_of(attr)).await {
            Ok(all) => (Attributes::new(all, owner), Ok(())),
            Err(error) => {
                let has_unknown_acls = owner.is_some();
                let none = Attributes { has_unknown_acls, ..Attributes::default() };
                (none, Err(refused(path, XATTRS, &error)))
            }
        }
    }

    /// Whether the server's file may lack any of these attributes.
    pub fn may_lack(&self, there: &Attr) -> bool {
        let has_any = !self.xattrs.is_empty() || !self.acls.is_empty();
        has_any || self.owner != owner(there.uid, there.gid)
    }

    /// Drops the extended attributes that a local file already has.
    pub fn without_existing(mut self, path: &Path) -> io::Result<Attributes> {
        if !self.xattrs.is_empty() {
            let has = xattrs::read(path)?;
            self.xattrs.retain(|xattr| !has.contains(xattr));
        }
        Ok(self)
    }

    /// Applies the attributes to a local file.
    pub fn apply_local(&self, to: &File) -> io::Result<()> {
        self.apply(to).result
    }

    /// Like [`apply_local`](Self::apply_local), for a caller that sets the mode next.
    pub(super) fn apply(&self, to: &File) -> Applied {
        let path = PathBuf::from(format!("/proc/self/fd/{}", to.as_raw_fd()));
        let added = match self.xattrs.is_empty() {
            true => Ok(()),
            false => xattrs::add(&path, &self.xattrs).map_err(|error| without(XATTRS, &error)),
        };
        match xattrs::set(&path, &self.acls) {
            Ok(()) => {
                let owned = self.set_owner(to, &path).map_err(|error| without(OWNER, &error));
                Applied { lacks_acl: self.has_unknown_acls, result: added.and(owned) }
            }
            Err(error) => Applied { lacks_acl: true, result: Err(without(ACLS, &error)) },
        }
    }

    fn set_owner(&self, to: &File, path: &Path) -> io::Result<()> {
        let has = to.metadata()?;
        let other = self.owner.filter(|owner| *owner != (has.uid(), has.gid()));
        match other.map(|(uid, gid)| chown(path, Some(uid), Some(gid))) {
            // Root may lack the privilege, for example in a container.
            Some(Err(error)) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
            _ => Ok(()),
        }
    }

    /// Applies the attributes to a server file, whose current attributes are `there`.
    pub async fn apply_remote(&self, client: &Client, path: &TreePath, there: &Attr) -> Result<()> {
        let added = match self.xattrs.is_empty() {
            true => Ok(()),
            false => Box::pin(client.add_xattrs(there, &self.xattrs)).await,
        };
        if !self.acls.is_empty() {
            let set = Box::pin(client.set_acls(there, &self.acls)).await;
            set.map_err(|error| refused(path, ACLS, &error))?;
        }
        let owned = match self.owner.filter(|owner| *owner != (there.uid, there.gid)) {
            Some(other) => Box::pin(client.change_owner(there, other)).await,
            None => Ok(()),
        };
        added.map_err(|error| refused(path, XATTRS, &error))?;
        match owned {
            // A server with root squashing refuses this.
            Err(error) if error.code == Code::NotPermitted => Ok(()),
            owned => owned.map_err(|error| refused(path, OWNER, &error)),
        }
    }
}

/// The copy exists. `ENOSPC` may concern only these attributes, so the error is not fatal.
fn without(what: &str, error: &io::Error) -> io::Error {
    io::Error::other(Failure::of_system(missing(what), error).brief().to_owned())
}

fn refused(path: &TreePath, what: &str, error: &FsError) -> Failure {
    let subject = format!("{path}: {}", missing(what));
    match error.code {
        Code::NoSpace => Failure::new(subject, errno::text(error.code)),
        _ => Failure::of_server(subject, error),
    }
}

fn missing(what: &str) -> String {
    format!("copied without its {what}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Piece;
    use crate::transfer::partial;
    use dfs_core::sync::SyncedAttrs;

    #[test]
    fn regression_download_whose_acl_is_unknown_or_refused_stays_private() {
        let unknown = Attributes { has_unknown_acls: true, ..Attributes::default() };
        let acls = vec![(ACL_ACCESS.to_vec(), b"not an ACL".to_vec())];
        let refused = Attributes { acls, ..Attributes::default() };
        for (others, is_written) in [(unknown, true), (refused, false)] {
            let dir = tempfile::tempdir().unwrap();
            let (target, mut end) = (dir.path().join("f"), Some(Piece::End));
            let kept = SyncedAttrs { mode: 0o764, mtime: Default::default(), xattrs: 0 };
            let written = partial::write(&target, (kept, &others), || end.take());
            assert_eq!(written.is_ok(), is_written);
            assert_eq!(target.metadata().unwrap().mode() & 0o777, 0o700);
        }
    }
}
