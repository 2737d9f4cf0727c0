//! The mode, group and ACL of a local copy.
//!
//! A copy is written under a temporary name, perhaps in another directory. It must get the same
//! group and ACL as a file that was written in place.

use crate::acl::{read_acl, warn_of_removed_permissions};
use crate::copy_source::CopySource;
use crate::{local, text};
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT, Acl};
use dfs_core::attr::{S_ISGID, S_ISVTX};
use rustix::fs::{Gid, XattrFlags, lgetxattr, removexattr, setxattr};
use rustix::io::Errno;
use std::fmt::Display;
use std::fs::{Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// The ACL of a copy that gets the mode of its source; see [`Acl::with_copied_mode`]. Warns if an
/// entry loses a permission.
fn acl_with_mode(acl: &Acl, mode: u32, copy: impl Display) -> Vec<u8> {
    warn_of_removed_permissions(acl, mode, copy);
    acl.with_copied_mode(mode).encode()
}

/// Whether a file has an ACL. Does not follow links.
#[doc(hidden)]
pub fn has_acl(file: &Path, is_directory: bool) -> bool {
    let has = |name: &[u8]| lgetxattr(file, name, &mut [0_u8; 0][..]).is_ok();
    has(ACL_ACCESS) || is_directory && has(ACL_DEFAULT)
}

/// Gives an existing copy the mode of its source. A directory keeps its set-group-ID and sticky
/// bits. Follows links.
pub fn set_copied_mode(copy: &Path, mode: u32) -> io::Result<()> {
    let old = copy.metadata()?;
    let mode = if old.is_dir() { mode | old.mode() & (S_ISGID | S_ISVTX) } else { mode };
    if let Some(acl) = read_acl(copy, ACL_ACCESS)? {
        write_acl(copy, &acl_with_mode(&acl, mode, shown(copy)))?;
    }
    std::fs::set_permissions(copy, Permissions::from_mode(mode))
}

/// Gives a new copy the ACL of the regular file `target` that it is about to replace, and as much
/// of `mode` as its source permits. Without such a file, it gets the default ACL of the directory
/// of `target`.
pub(crate) fn set_first_mode(
    copy: &Path,
    (source, mode): (&CopySource, u32),
    target: &Path,
) -> io::Result<()> {
    let (replaces, meta) = (regular_file(target).is_some(), copy.metadata()?);
    let acl = match replaces {
        true => read_acl(target, ACL_ACCESS)?,
        false => read_acl(&target.with_file_name("."), ACL_DEFAULT)?,
    };
    let mode = mode & source.permitted_for((meta.uid(), meta.gid()), acl.as_ref());
    let acl = acl.map(|acl| match replaces {
        true => acl_with_mode(&acl, mode, shown(target)),
        false => acl.with_copied_mode(mode).encode(),
    });
    match acl {
        Some(acl) => write_acl(copy, &acl)?,
        None if read_acl(copy, ACL_ACCESS)?.is_some() => removexattr(copy, ACL_ACCESS)?,
        None => {}
    }
    std::fs::set_permissions(copy, Permissions::from_mode(mode))
}

/// Gives a new copy the group of the regular file `target`, or of a new file at that path, if this
/// user may set it.
pub(crate) fn set_first_group(copy: &Path, target: &Path) -> io::Result<()> {
    let inherited = |file: &Path| {
        let directory = file.with_file_name(".").metadata()?;
        io::Result::Ok((directory.mode() & S_ISGID != 0).then_some(directory.gid()))
    };
    let group = match regular_file(target) {
        Some(old) => old.gid(),
        None if copy.parent() == target.parent() => return Ok(()),
        None => match (inherited(target)?, inherited(copy)?) {
            (None, None) => return Ok(()),
            (group, _) => group.unwrap_or_else(local::group),
        },
    };
    if copy.metadata()?.gid() == group {
        return Ok(());
    }
    if try_set_group(copy, group)? {
        return Ok(());
    }
    // The mode must not apply to a group that only the temporary directory has given.
    if !try_set_group(copy, inherited(target)?.unwrap_or_else(local::group))? {
        try_set_group(copy, local::group())?;
    }
    if regular_file(target).is_some() {
        let (target, new) = (shown(target), copy.metadata()?.gid());
        eprintln!("dfs: {target}: cannot keep group {group}, so it now has group {new}");
    }
    Ok(())
}

/// Returns false if the user is not a member, the group has no ID in this user namespace, or the
/// file system has no owners.
fn try_set_group(file: &Path, group: u32) -> io::Result<bool> {
    match rustix::fs::chown(file, None, Some(Gid::from_raw(group))) {
        Err(Errno::PERM | Errno::INVAL) => Ok(false),
        changed => Ok(changed.map(|()| true)?),
    }
}

/// Both of the above, for a regular file that already has its mode.
pub fn prepare_for(copy: &Path, source: &CopySource, target: &Path) -> io::Result<()> {
    let Some(file) = regular_file(copy) else { return Ok(()) };
    set_first_group(copy, target)?;
    set_first_mode(copy, (source, file.mode() & 0o7777), target)
}

fn regular_file(path: &Path) -> Option<Metadata> {
    path.symlink_metadata().ok().filter(Metadata::is_file)
}

/// The path for messages, without `/proc/self/fd`.
fn shown(path: &Path) -> String {
    text::shown(&path.canonicalize().unwrap_or_else(|_| path.into())).to_string()
}

fn write_acl(file: &Path, acl: &[u8]) -> io::Result<()> {
    Ok(setxattr(file, ACL_ACCESS, acl, XattrFlags::empty())?)
}
