//! Owners and extended attributes of copies. If they cannot be set, the copy stays and an error is
//! reported. The calls are boxed: few copies need them, but they would enlarge every future.
//!
//! ACLs are not copied, because a later copy could not tell them from those of the destination.

use super::exposure::Owner;
use super::omission::Omission;
use super::origin;
use crate::client::Client;
use crate::copy_source::{CopySource, SHARED};
use crate::failure::{Failure, Result};
use crate::path::TreePath;
use crate::xattrs::{self, Xattrs};
use crate::{local, text};
use dfs_core::access::is_acl;
use dfs_core::attr::Attr;
use dfs_core::new_inode::Original;
use dfs_core::{Code, FsError, errno};
use std::fmt::Display;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

const XATTRS: &str = "extended attributes";
const OWNER: &str = "owner";

/// The attributes of a copy other than its mode and modification time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The original's user extended attributes (`user.*`).
    xattrs: Xattrs,
    owner: Option<Owner>,
    /// The limits that the original's group and ACL set.
    pub(super) source: CopySource,
    /// Further bits of the original's mode that would admit users who cannot access the original.
    withheld: u32,
    /// The bits that a local original lacks only because it is a download; see [`origin`].
    pub(super) restored: u32,
}

/// The owner for a copy of a file with this owner. `None` keeps the creator as the owner, because
/// only root may change it.
pub fn owner(uid: u32, gid: u32) -> Option<Owner> {
    local::is_root().then_some((uid, gid))
}

impl Attributes {
    fn new(mut xattrs: Xattrs, owner: Option<Owner>, source: CopySource) -> Attributes {
        xattrs.retain(|(name, _)| name.starts_with(xattrs::USER) && name != origin::NAME);
        Attributes { xattrs, owner, source, withheld: 0, restored: 0 }
    }

    /// The widest mode of a copy, given that of the original.
    pub(super) fn mode(&self, original: u32) -> u32 {
        (original | self.restored) & !self.withheld
    }

    /// Also withholds these permissions from the copy.
    pub(super) fn without_permissions(self, withheld: u32) -> Attributes {
        Attributes { withheld: self.withheld | withheld, ..self }
    }

    /// Only these extended attributes, and no owner.
    #[cfg(test)]
    pub(crate) fn of_users(xattrs: Xattrs) -> Attributes {
        Attributes::new(xattrs, None, CopySource::default())
    }

    /// Reads the attributes of a local file.
    pub fn read_local(path: &Path, local: &Metadata) -> Result<Attributes> {
        let is_wanted = |name: &[u8]| name.starts_with(xattrs::USER) || is_acl(name);
        let failure = |error| Failure::of_local(path, &attribute_error(XATTRS, &error));
        let xattrs = xattrs::read_matching(path, is_wanted).map_err(failure)?;
        report_acl(&xattrs, text::shown(path));
        let (restored, source) = match origin::recorded(&xattrs, local) {
            Some(original) => (original.mode & SHARED, CopySource::remote(original, None)),
            None => (0, CopySource::local(path, local).map_err(failure)?),
        };
        let owner = owner(local.uid(), local.gid());
        Ok(Attributes { restored, ..Attributes::new(xattrs, owner, source) })
    }

    /// Reads the attributes of a server file in a tree with the directory `top`. Returns what could
    /// be read, and any error.
    pub(crate) async fn read_remote(
        client: &Client,
        path: &TreePath,
        attr: &Attr,
        top: Option<&Original>,
    ) -> (Attributes, Result<()>) {
        let owner = owner(attr.uid, attr.gid);
        let all = Box::pin(client.xattrs_and_acls_of(attr)).await;
        match all.and_then(|all| Ok((xattrs::permissions(attr, &all)?, all))) {
            Ok((original, all)) => {
                report_acl(&all, path);
                (Attributes::new(all, owner, CopySource::remote(original, top)), Ok(()))
            }
            Err(error) => (Attributes::unknown(owner), Err(refused(path, XATTRS, &error))),
        }
    }

    /// For an original whose extended attributes cannot be read. It may have an ACL.
    pub(super) fn unknown(owner: Option<Owner>) -> Attributes {
        Attributes { owner, withheld: SHARED, ..Attributes::default() }
    }

    /// Whether the server's file may lack any of these attributes.
    pub(crate) fn may_lack(&self, there: &Attr) -> bool {
        !self.xattrs.is_empty() || self.owner != owner(there.uid, there.gid)
    }

    /// Drops the extended attributes that a local file already has.
    pub(crate) fn without_existing(mut self, path: &Path) -> io::Result<Attributes> {
        if !self.xattrs.is_empty() {
            let has = xattrs::read(path)?;
            self.xattrs.retain(|xattr| !has.contains(xattr));
        }
        Ok(self)
    }

    /// Applies the attributes to a local file.
    pub(crate) fn apply_local(&self, to: &File) -> io::Result<()> {
        let path = format!("/proc/self/fd/{}", to.as_raw_fd());
        let added = match self.xattrs.is_empty() {
            true => Ok(()),
            false => xattrs::add(path.as_ref(), &self.xattrs),
        };
        let has = to.metadata()?;
        let other = self.owner.filter(|owner| *owner != (has.uid(), has.gid()));
        let owned = match other.map(|(uid, gid)| chown(&path, Some(uid), Some(gid))) {
            // Root may lack the privilege, for example in a container.
            Some(Err(error)) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
            _ => Ok(()),
        };
        added.map_err(|error| attribute_error(XATTRS, &error))?;
        owned.map_err(|error| attribute_error(OWNER, &error))
    }

    /// Applies the attributes to a server file, and updates its owner in `there`.
    pub(crate) async fn apply_remote(
        &self,
        client: &Client,
        path: &TreePath,
        there: &mut Attr,
    ) -> Result<()> {
        let added = match self.xattrs.is_empty() {
            true => Ok(()),
            false => Box::pin(client.add_xattrs(there, &self.xattrs)).await,
        };
        let owned = match self.owner.filter(|owner| *owner != (there.uid, there.gid)) {
            Some((uid, gid)) => {
                let changed = Box::pin(client.change_owner(there, uid, gid)).await;
                changed.map(|()| (there.uid, there.gid) = (uid, gid))
            }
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

/// Reports an ACL among the attributes of a source.
fn report_acl(xattrs: &Xattrs, source: impl Display) {
    if xattrs.iter().any(|(name, _)| is_acl(name)) {
        Omission::Acl.report(source);
    }
}

/// The copy exists. `ENOSPC` may concern only these attributes, so the error is not fatal.
fn attribute_error(what: &str, error: &io::Error) -> io::Error {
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
