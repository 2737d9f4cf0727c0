//! Reads the ACLs of local files, and reports what a copy loses of one.

use dfs_core::access::Acl;
use rustix::fs::getxattr;
use rustix::io::Errno;
use std::fmt::Display;
use std::io;
use std::path::Path;

/// The longest ACL that the kernel passes on, in bytes.
const ACL_MAX: usize = 65_536;

/// `None` if the file has no such ACL. Follows links.
pub(crate) fn read_acl(file: &Path, name: &[u8]) -> io::Result<Option<Acl>> {
    let mut value = vec![0; ACL_MAX];
    match getxattr(file, name, &mut value[..]) {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        len => Acl::decode(&value[..len?]).map(Some).map_err(io::Error::other),
    }
}

/// Warns if an entry of `acl` loses a permission when a copy gets `mode`.
pub(crate) fn warn_of_removed_permissions(acl: &Acl, mode: u32, copy: impl Display) {
    let (copied, mut plain) = (acl.with_copied_mode(mode), acl.clone());
    plain.set_mode(mode);
    if copied != plain {
        eprintln!("dfs: {copy}: removed the permissions from its ACL that the mask had disabled");
    }
}
