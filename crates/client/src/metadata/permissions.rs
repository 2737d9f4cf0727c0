//! Permission checks from cached attributes and ACLs.

use super::{Metadata, Xattrs};
use dfs_core::Result;
use dfs_core::access::{self, Acl, Credentials};
use dfs_core::attr::Attr;

/// Checks a permission from the cache. `None` if an uncached ACL may apply.
pub(crate) fn permits(
    metadata: &Metadata,
    creds: &Credentials,
    attr: &Attr,
    mask: u32,
) -> Option<bool> {
    let overrides = access::overrides(creds, attr, mask);
    let listed = attr.has_xattrs && !overrides && creds.uid != attr.uid;
    if !listed {
        return Some(access::permits(creds, attr, None, mask));
    }
    let all = metadata.xattrs(attr.ino)?;
    let acl = acl_among(&all).ok()?;
    Some(access::permits(creds, attr, acl.as_ref(), mask))
}

/// The access control list among extended attributes, if there is one.
pub(crate) fn acl_among(all: &Xattrs) -> Result<Option<Acl>> {
    let found = all.iter().find(|(name, _)| name == access::ACL_ACCESS);
    found.map(|(_, value)| Acl::decode(value)).transpose()
}
