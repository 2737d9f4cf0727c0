//! Predicts the effect of a change of an extended attribute. Does no I/O.
//!
//! Only changes that the server will clearly accept are predicted: those by the owner, of ACLs and
//! small `user.` attributes, on inodes without set-ID bits or other kinds of attributes.

use super::attr::SET_ID;
use crate::metadata::{AttrChange, Xattrs};
use dfs_core::access::{self, ACL_ACCESS, ACL_DEFAULT, Acl, Credentials};
use dfs_core::attr::{Attr, Kind, SetAttr};
use dfs_core::xattr::{Namespace, namespace};

/// Bytes of names and values up to which no limit of the server can be reached.
const BYTES_MAX: usize = 8192;

/// Attributes that configure dfs.
const RESERVED_PREFIX: &[u8] = b"user.dfs.";

fn is_plain(name: &[u8]) -> bool {
    matches!(namespace(name), Ok(Namespace::User | Namespace::Acl))
        && !name.starts_with(RESERVED_PREFIX)
}

/// The mode, if setting this attribute is nothing but a chmod(2).
pub(super) fn as_mode(attr: &Attr, name: &[u8], value: &[u8]) -> Option<u32> {
    let is_possible = name == ACL_ACCESS && !attr.has_xattrs && attr.mode & SET_ID == 0;
    let acl = is_possible.then(|| Acl::decode(value).ok()).flatten().filter(Acl::is_mode)?;
    Some(attr.mode & !0o777 | acl.mode())
}

/// The effect of setting `name`, or of removing it if `value` is `None`.
pub(super) fn predict(
    creds: &Credentials,
    attr: &Attr,
    before: &Xattrs,
    name: &[u8],
    value: Option<&[u8]>,
) -> Option<AttrChange> {
    let is_clear = matches!(attr.kind, Kind::File | Kind::Directory)
        && creds.owns(attr)
        && attr.mode & SET_ID == 0
        && is_plain(name)
        && before.iter().all(|(name, _)| is_plain(name));
    let mut all: Xattrs = before.iter().filter(|(other, _)| other != name).cloned().collect();
    if !is_clear || value.is_none() && all.len() == before.len() {
        return None;
    }
    let mut set = SetAttr::default();
    let stored = match (name, value) {
        (ACL_ACCESS, Some(value)) => {
            let acl = Acl::decode(value).ok()?;
            set.mode = Some(attr.mode & !0o777 | acl.mode());
            (!acl.is_mode()).then(|| acl.encode())
        }
        (ACL_DEFAULT, Some(value)) => {
            Acl::decode(value).ok().filter(|_| attr.kind == Kind::Directory)?;
            Some(value.to_vec())
        }
        (ACL_ACCESS | ACL_DEFAULT, None) => None,
        // An ACL does not apply to the owner.
        _ if creds.uid != attr.uid && !access::overrides(creds, attr, access::WRITE) => {
            return None;
        }
        _ if !access::permits(creds, attr, None, access::WRITE) => return None,
        _ => value.map(<[u8]>::to_vec),
    };
    all.extend(stored.map(|value| (name.to_vec(), value)));
    all.sort_unstable();
    let bytes: usize = all.iter().map(|(name, value)| name.len() + 1 + value.len()).sum();
    (bytes <= BYTES_MAX).then_some(AttrChange { set, xattrs: Some(all) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::plain_attr;
    use dfs_core::Ino;
    use dfs_core::access::{Entry, Tag};

    fn acl(named: &[(Tag, u32)]) -> Vec<u8> {
        let mut all = [&[(Tag::UserObj, 6), (Tag::GroupObj, 4), (Tag::Other, 0)], named].concat();
        all.sort_unstable();
        Acl::new(all.into_iter().map(|(tag, perm)| Entry { tag, perm }).collect()).unwrap().encode()
    }

    fn file(mode: u32) -> Attr {
        Attr { uid: 5, mode, ..plain_attr(Ino(9), Kind::File) }
    }

    fn one(name: &[u8], value: &[u8]) -> Xattrs {
        vec![(name.to_vec(), value.to_vec())]
    }

    #[test]
    fn acl_changes_the_mode_and_is_stored_only_if_it_says_more() {
        let owner = Credentials::new(5, 5, Vec::new());
        let (short, long) = (acl(&[]), acl(&[(Tag::User(7), 6), (Tag::Mask, 6)]));
        assert_eq!(as_mode(&file(0o1600), ACL_ACCESS, &short), Some(0o1640));
        assert_eq!(as_mode(&file(0o600), ACL_ACCESS, &long), None);
        assert_eq!(as_mode(&file(0o2600), ACL_ACCESS, &short), None);
        let stored = one(ACL_ACCESS, &long);
        let change = predict(&owner, &file(0o600), &Vec::new(), ACL_ACCESS, Some(&long)).unwrap();
        assert_eq!((change.set.mode, change.xattrs.as_ref()), (Some(0o660), Some(&stored)));
        let change = predict(&owner, &file(0o660), &stored, ACL_ACCESS, Some(&short)).unwrap();
        assert_eq!((change.set.mode, change.xattrs), (Some(0o640), Some(Vec::new())));
    }

    #[test]
    fn changes_that_the_server_might_refuse_are_not_predicted() {
        let [owner, other] = [5, 6].map(|uid| Credentials::new(uid, 5, Vec::new()));
        let (none, large, list) = (Vec::new(), vec![0; BYTES_MAX], acl(&[]));
        let set = |who, mode, before: &Xattrs, name: &[u8], value: &[u8]| {
            predict(who, &file(mode), before, name, Some(value)).and_then(|change| change.xattrs)
        };
        assert_eq!(set(&owner, 0o600, &none, b"user.a", b"1"), Some(one(b"user.a", b"1")));
        assert_eq!(set(&owner, 0o400, &none, b"user.a", b"1"), None);
        assert_eq!(set(&other, 0o666, &none, b"user.a", b"1"), None);
        assert_eq!(set(&owner, 0o600, &none, b"user.a", &large), None);
        assert_eq!(set(&owner, 0o600, &none, b"trusted.a", b"1"), None);
        assert_eq!(set(&owner, 0o600, &none, b"user.dfs.mode", b"strict"), None);
        assert_eq!(set(&owner, 0o600, &none, ACL_ACCESS, b"malformed"), None);
        assert_eq!(set(&owner, 0o600, &none, ACL_DEFAULT, &list), None);
        assert_eq!(set(&owner, 0o600, &one(b"security.capability", b""), b"user.a", b"1"), None);
        assert_eq!(predict(&owner, &file(0o600), &none, b"user.a", None), None);
    }
}
