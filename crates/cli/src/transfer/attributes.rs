//! Owners and extended attributes of copies. What cannot have them is there without, and that is said.
//! Calls for them are on the heap: few copies need any, and each copy under way would have the room.

use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::local;
use crate::path::TreePath;
use crate::xattrs::{self, Xattrs};
use dfs_core::attr::Attr;
use dfs_core::{Code, FsError, errno};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

const XATTRS: &str = "extended attributes";
const OWNER: &str = "owner";

/// What a copy gets beside content, permissions and time of change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// What users gave the original (`user.*`).
    xattrs: Xattrs,
    owner: Option<Owner>,
}

/// User and group.
type Owner = (u32, u32);

/// Who has a copy of something that this user and this group have. `None`: whoever makes it, as only root may
/// give files away.
pub fn owner(uid: u32, gid: u32) -> Option<Owner> {
    local::is_root().then_some((uid, gid))
}

impl Attributes {
    /// These extended attributes alone.
    #[cfg(test)]
    pub fn of_users(xattrs: Xattrs) -> Attributes {
        Attributes { xattrs, owner: None }
    }

    /// Those of something here.
    pub fn here(path: &Path, local: &Metadata) -> Result<Attributes> {
        let xattrs = xattrs::read(path)
            .map_err(|error| Failure::of_local(path, &without(XATTRS, &error)))?;
        Ok(Attributes { xattrs, owner: owner(local.uid(), local.gid()) })
    }

    /// Those of something at the server, as far as there is no failure.
    pub async fn there(client: &Client, path: &TreePath, attr: &Attr) -> (Attributes, Result<()>) {
        let (xattrs, read) = match Box::pin(client.xattrs_of(attr)).await {
            Ok(xattrs) => (xattrs, Ok(())),
            Err(error) => (Xattrs::new(), Err(refused(path, XATTRS, &error))),
        };
        (Attributes { xattrs, owner: owner(attr.uid, attr.gid) }, read)
    }

    /// Whether something at the server may lack any of them.
    pub fn may_lack(&self, there: &Attr) -> bool {
        !self.xattrs.is_empty() || self.owner != owner(there.uid, there.gid)
    }

    /// The same but for what a local file has already.
    pub fn beyond(mut self, path: &Path) -> io::Result<Attributes> {
        if !self.xattrs.is_empty() {
            let has = xattrs::read(path)?;
            self.xattrs.retain(|xattr| !has.contains(xattr));
        }
        Ok(self)
    }

    /// Gives them to something here.
    pub fn give(&self, to: &File) -> io::Result<()> {
        let path = format!("/proc/self/fd/{}", to.as_raw_fd());
        let added = match self.xattrs.is_empty() {
            true => Ok(()),
            false => xattrs::add(path.as_ref(), &self.xattrs),
        };
        let has = to.metadata()?;
        let other = self.owner.filter(|owner| *owner != (has.uid(), has.gid()));
        let owned = match other.map(|(uid, gid)| chown(&path, Some(uid), Some(gid))) {
            // Not every root may: that of a container, for instance.
            Some(Err(error)) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
            _ => Ok(()),
        };
        added.map_err(|error| without(XATTRS, &error))?;
        owned.map_err(|error| without(OWNER, &error))
    }

    /// Gives them to something at the server, which has these attributes.
    pub async fn store(&self, client: &Client, path: &TreePath, there: &Attr) -> Result<()> {
        let added = match self.xattrs.is_empty() {
            true => Ok(()),
            false => Box::pin(client.add_xattrs(there, &self.xattrs)).await,
        };
        let owned = match self.owner.filter(|owner| *owner != (there.uid, there.gid)) {
            Some(other) => Box::pin(client.change_owner(there, other)).await,
            None => Ok(()),
        };
        added.map_err(|error| refused(path, XATTRS, &error))?;
        match owned {
            // Nor where the server takes root for nobody.
            Err(error) if error.code == Code::NotPermitted => Ok(()),
            owned => owned.map_err(|error| refused(path, OWNER, &error)),
        }
    }
}

/// The copy is there. That there is no room may be said of these attributes alone, so others are tried.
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
