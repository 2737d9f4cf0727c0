//! User extended attributes (`user.*`) of local files.

use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT, Acl};
use dfs_core::attr::Attr;
use dfs_core::new_inode::Original;
use rustix::fs::{XattrFlags, lgetxattr, listxattr, llistxattr, removexattr, setxattr};
use rustix::io::Errno;
use siphasher::sip128::{Hasher128, SipHasher13};
use std::ffi::OsStr;
use std::fs::Permissions;
use std::hash::Hasher;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Names, each with its namespace, and values.
pub type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// The namespace prefix.
pub(crate) const USER: &[u8] = b"user.";
/// Size limit of a file's name list, and of one value (Linux `XATTR_LIST_MAX`, `XATTR_SIZE_MAX`).
const BYTES_MAX: usize = 65_536;

/// Reads a file's attributes, sorted by name. Empty if the file system does not support them.
pub fn read(file: &Path) -> io::Result<Xattrs> {
    read_matching(file, |name| name.starts_with(USER))
}

/// Like [`read`], for the names of any namespace that `wanted` accepts.
pub fn read_matching(file: &Path, wanted: impl Fn(&[u8]) -> bool) -> io::Result<Xattrs> {
    let mut names = vec![0; BYTES_MAX];
    let len = match llistxattr(file, &mut names[..]) {
        Err(Errno::NOTSUP) => 0,
        len => len?,
    };
    let mut all = Vec::new();
    for name in names[..len].split(|byte| *byte == 0).filter(|name| wanted(name)) {
        let mut value = vec![0; BYTES_MAX];
        match lgetxattr(file, OsStr::from_bytes(name), &mut value[..]) {
            // Removed just now, which changes the file's ctime.
            Err(Errno::NODATA) => continue,
            len => value.truncate(len?),
        }
        all.push((name.to_vec(), value));
    }
    all.sort();
    Ok(all)
}

/// Replaces all attributes of a file. Follows links, so that `/proc/self/fd` paths work.
pub fn write(file: &Path, wanted: &Xattrs) -> io::Result<()> {
    while_writable(file, || {
        remove_others(file, wanted)?;
        set(file, wanted)
    })
}

/// Adds as many of the attributes as possible, and returns the first error. Follows links.
pub fn add(file: &Path, more: &Xattrs) -> io::Result<()> {
    while_writable(file, || set(file, more))
}

fn while_writable(file: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let permissions = file.metadata()?.permissions();
    if permissions.mode() & 0o200 != 0 {
        return change();
    }
    // The owner has removed their own write permission.
    std::fs::set_permissions(file, Permissions::from_mode(permissions.mode() | 0o200))?;
    let changed = change();
    std::fs::set_permissions(file, permissions)?;
    changed
}

fn remove_others(file: &Path, wanted: &Xattrs) -> io::Result<()> {
    let mut names = vec![0; BYTES_MAX];
    let len = listxattr(file, &mut names[..])?;
    for name in names[..len].split(|byte| *byte == 0).filter(|name| name.starts_with(USER)) {
        if !wanted.iter().any(|(other, _)| other == name) {
            removexattr(file, OsStr::from_bytes(name))?;
        }
    }
    Ok(())
}

/// Sets attributes of any namespace. Follows links.
pub(crate) fn set(file: &Path, wanted: &Xattrs) -> io::Result<()> {
    let set = |(name, value): &(Vec<u8>, Vec<u8>)| {
        Ok(setxattr(file, OsStr::from_bytes(name), value, XattrFlags::empty())?)
    };
    // Try all of them, even after an error.
    wanted.iter().map(set).fold(Ok(()), io::Result::and)
}

/// The permissions of an inode on the server that has these attributes.
pub fn permissions(attr: &Attr, all: &Xattrs) -> dfs_core::Result<Original> {
    let acl = |wanted: &[u8]| {
        all.iter().find(|(name, _)| name == wanted).map(|(_, acl)| Acl::decode(acl)).transpose()
    };
    Ok(Original { acl: acl(ACL_ACCESS)?, default_acl: acl(ACL_DEFAULT)?, ..Original::of(attr) })
}

/// A checksum of a set of attributes; 0 for the empty set.
pub fn checksum(all: &Xattrs) -> u128 {
    let mut sum = SipHasher13::new();
    for part in all.iter().flat_map(|(name, value)| [name, value]) {
        sum.write_u64(part.len() as u64);
        sum.write(part);
    }
    if all.is_empty() { 0 } else { sum.finish128().as_u128() }
}
