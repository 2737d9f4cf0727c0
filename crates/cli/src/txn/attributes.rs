//! The attributes that a commit takes from the upper layer.

use super::upper;
use dfs_core::attr::{MODE_MASK, SetAttr, SetTime};
use dfs_paths::failure::{Context, Result};
use dfs_paths::local;
use dfs_paths::transfer::mtime;
use dfs_paths::xattrs::{self, Xattrs};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Permission bits of the owner.
pub const OWNER_ALL: u32 = 0o700;
pub const OWNER_WRITE: u32 = 0o200;

pub const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
pub const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
/// Labels that security modules give to the local copies. They do not belong on the server.
const LOCAL_LABELS: [&[u8]; 4] =
    [b"security.selinux", b"security.SMACK64", b"security.ima", b"security.evm"];

/// The extended attributes of a path that the overlay preserves, except the default ACL. Only
/// overlayfs preserves ACLs, and only for root the privileged namespaces.
pub fn committed_xattrs(path: &Path, is_overlayfs: bool) -> Result<Xattrs> {
    let is_privileged = |name: &[u8]| {
        (name.starts_with(b"trusted.") || name.starts_with(b"security."))
            && !name.starts_with(b"trusted.overlay.")
            && !LOCAL_LABELS.iter().any(|label| name.starts_with(label))
    };
    let is_committed = |name: &[u8]| {
        name.starts_with(b"user.") && !upper::is_mark(name)
            || is_overlayfs && name == ACCESS_ACL
            || local::is_root() && is_privileged(name)
    };
    xattrs::read_matching(path, is_committed).at_path(path)
}

/// The extended attribute `name` of a path, as a list of at most one entry.
pub fn xattr(path: &Path, name: &[u8]) -> Result<Xattrs> {
    xattrs::read_matching(path, |other| other == name).at_path(path)
}

/// The mode that lets the caller change a directory; `None` if it is unnecessary or cannot be set.
pub fn unprotected_mode(dir: &Metadata) -> Option<u32> {
    let is_protected = !local::is_root() && dir.mode() & OWNER_ALL != OWNER_ALL;
    (is_protected && dir.uid() == local::user()).then_some(dir.mode() & MODE_MASK | OWNER_ALL)
}

pub fn is_read_only(file: &Metadata) -> bool {
    !local::is_root() && file.mode() & OWNER_WRITE == 0
}

pub fn with_mtime(new: &Metadata, set: SetAttr) -> SetAttr {
    SetAttr { mtime: Some(SetTime::To(mtime(new))), ..set }
}

/// The mode and owner to set, where they differ. Something new belongs to the caller.
pub fn changed_attrs(new: &Metadata, old: Option<&Metadata>) -> SetAttr {
    let caller = (local::user(), local::group());
    let (uid, gid) = old.map_or(caller, |old| (old.uid(), old.gid()));
    SetAttr {
        mode: old.filter(|old| old.mode() != new.mode()).map(|_| new.mode() & MODE_MASK),
        uid: (new.uid() != uid).then(|| new.uid()),
        gid: (new.gid() != gid).then(|| new.gid()),
        ..SetAttr::default()
    }
}
