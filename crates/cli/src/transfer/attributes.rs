//! Owners, ACLs and extended attributes of copies. If one cannot be set, the copy stays and an error
//! is reported. The calls are boxed: few copies need them, but they would enlarge every future.

use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::local;
use crate::path::TreePath;
use crate::xattrs::{self, Xattrs};
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT};
use dfs_core::attr::Attr;
use dfs_core::{Code, FsError, errno};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

const XATTRS: &str = "extended attributes";
const OWNER: &str = "owner";
const ACLS: &str = "ACL and owner";

/// The attributes of a copy other than its mode and modification time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The original's user extended attributes (`user.*`).
    xattrs: Xattrs,
    /// They are copied with the owner and before it: without them, the group would get the
    /// permissions of their mask.
    acls: Xattrs,
    owner: Option<Owner>,
}

/// User and group.
type Owner = (u32, u32);

/// The owner for a copy of a file with this owner. `None` keeps the creator as the owner, because
/// only root may change it.
pub fn owner(uid: u32, gid: u32) -> Option<Owner> {
    local::is_root().then_some((uid, gid))
}

fn is_acl(name: &[u8]) -> bool {
    name == ACL_ACCESS || name == ACL_DEFAULT
}

impl Attributes {
    fn new(all: Xattrs, owner: Option<Owner>) -> Attributes {
        let (acls, xattrs): (Xattrs, _) = all.into_iter().partition(|(name, _)| is_acl(name));
        Attributes { xattrs, acls: if owner.is_some() { acls } else { Xattrs::new() }, owner }
    }

    /// Splits off the default ACL, if there is one. It must be set after the directory is filled,
    /// or it would apply to entries that have no ACL.
    pub fn take_default_acl(&mut self) -> Option<Attributes> {
        let default = self.acls.iter().position(|(name, _)| name == ACL_DEFAULT)?;
        Some(Attributes { acls: vec![self.acls.remove(default)], ..Attributes::default() })
    }

    /// Whether the copy gets an ACL.
    pub fn has_acl(&self) -> bool {
        !self.acls.is_empty()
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
        let (all, read) = match Box::pin(client.xattrs_and_acls_of(attr)).await {
            Ok(all) => (all, Ok(())),
            Err(error) => (Xattrs::new(), Err(refused(path, XATTRS, &error))),
        };
        (Attributes::new(all, owner(attr.uid, attr.gid)), read)
    }

    /// Whether the server's file may lack any of these attributes.
    pub fn may_lack(&self, there: &Attr) -> bool {
        !self.xattrs.is_empty() || self.has_acl() || self.owner != owner(there.uid, there.gid)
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
        let path = format!("/proc/self/fd/{}", to.as_raw_fd());
        let added = match self.xattrs.is_empty() {
            true => Ok(()),
            false => xattrs::add(path.as_ref(), &self.xattrs),
        };
        xattrs::set(path.as_ref(), &self.acls).map_err(|error| without(ACLS, &error))?;
        let has = to.metadata()?;
        let other = self.owner.filter(|owner| *owner != (has.uid(), has.gid()));
        let owned = match other.map(|(uid, gid)| chown(&path, Some(uid), Some(gid))) {
            // Root may lack the privilege, for example in a container.
            Some(Err(error)) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
            _ => Ok(()),
        };
        added.map_err(|error| without(XATTRS, &error))?;
        owned.map_err(|error| without(OWNER, &error))
    }

    /// Applies the attributes to a server file, whose current attributes are `there`.
    pub async fn apply_remote(&self, client: &Client, path: &TreePath, there: &Attr) -> Result<()> {
        let added = match self.xattrs.is_empty() {
            true => Ok(()),
            false => Box::pin(client.add_xattrs(there, &self.xattrs)).await,
        };
        if self.has_acl() {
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
