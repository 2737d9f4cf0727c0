//! The supported namespaces of extended attributes (xattr(7)).

use crate::access::is_acl;
use crate::{Code, FsError, Result};

/// Longest name in bytes (XATTR_NAME_MAX).
const NAME_MAX: usize = 255;

/// File capabilities (capabilities(7)). The first write removes them.
pub const CAPABILITY: &[u8] = b"security.capability";

/// The part of the name before the first dot, which determines the access rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    /// Follows the data permissions. Only on files and directories.
    User,
    /// Only the superuser may read and write.
    Trusted,
    /// The superuser may write; everyone may read.
    Security,
    /// An access control list. The owner may write.
    Acl,
}

/// The namespace of a name. Fails with `OutOfRange` (name too long or empty), `Invalid` (nothing
/// after the dot) or `NotSupported` (unknown namespace).
pub fn namespace(name: &[u8]) -> Result<Namespace> {
    if name.is_empty() || name.len() > NAME_MAX {
        let text = format!("invalid attribute name length: {} bytes", name.len());
        return Err(FsError::new(Code::OutOfRange, text));
    }
    let known = [
        (&b"user."[..], Namespace::User),
        (b"trusted.", Namespace::Trusted),
        (b"security.", Namespace::Security),
    ];
    for (prefix, namespace) in known {
        match name.strip_prefix(prefix) {
            Some(b"") => return Err(FsError::new(Code::Invalid, "empty attribute name")),
            Some(rest) if rest.contains(&0) => {
                return Err(FsError::new(Code::Invalid, "attribute name contains NUL"));
            }
            Some(_) => return Ok(namespace),
            None => {}
        }
    }
    if is_acl(name) {
        return Ok(Namespace::Acl);
    }
    let text = format!("unsupported attribute namespace in {}", name.escape_ascii());
    Err(FsError::new(Code::NotSupported, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{ACL_ACCESS, ACL_DEFAULT};

    #[test]
    fn namespace_is_derived_from_the_name() {
        let long = [&b"user."[..], &[b'x'; 251]].concat();
        for (name, wanted) in [
            (&b"user.a"[..], Ok(Namespace::User)),
            (b"trusted.a", Ok(Namespace::Trusted)),
            (b"security.a", Ok(Namespace::Security)),
            (ACL_ACCESS, Ok(Namespace::Acl)),
            (ACL_DEFAULT, Ok(Namespace::Acl)),
            (&long[..255], Ok(Namespace::User)),
            (&long, Err(Code::OutOfRange)),
            (b"", Err(Code::OutOfRange)),
            (b"user.", Err(Code::Invalid)),
            (b"user.a\0", Err(Code::Invalid)),
            (b"user", Err(Code::NotSupported)),
            (b"system.posix_acl", Err(Code::NotSupported)),
        ] {
            assert_eq!(namespace(name).map_err(|e| e.code), wanted, "{}", name.escape_ascii());
        }
    }
}
