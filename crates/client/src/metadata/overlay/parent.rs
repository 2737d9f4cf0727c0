//! Predicts whether the server accepts a change of a name in a directory, and what a new inode
//! inherits there (`docs/internals/design/delegated-directories.md`). Does no I/O.
//!
//! All credentials are those that the server sees. The kernel's check does not suffice, because it
//! treats root as privileged.

use crate::metadata::Xattrs;
use dfs_core::access::{self, ACL_ACCESS, ACL_DEFAULT, Acl, Credentials};
use dfs_core::attr::{Attr, Kind, NewMode};
use dfs_core::limits::SYMLINK_MAX;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, new_inode};

/// A directory with its ACLs.
pub(crate) struct Parent {
    attr: Attr,
    access: Option<Acl>,
    default: Option<Acl>,
}

/// An inode as the server will create it.
pub(crate) struct NewInode {
    pub(super) attr: Attr,
    pub(super) xattrs: Xattrs,
}

impl Parent {
    /// `None` if it is not a directory, has been removed, or has a malformed ACL.
    pub(super) fn new(attr: Attr, xattrs: &[(Vec<u8>, Vec<u8>)]) -> Option<Parent> {
        let acl = |wanted: &[u8]| {
            let found = xattrs.iter().find(|(name, _)| name == wanted);
            found.map(|(_, value)| Acl::decode(value)).transpose().ok()
        };
        let (access, default) = (acl(ACL_ACCESS)?, acl(ACL_DEFAULT)?);
        (attr.kind == Kind::Directory && attr.nlink > 0).then_some(Parent { attr, access, default })
    }

    /// The attributes, unless there are extended attributes too.
    pub(super) fn plain(&self) -> Option<&Attr> {
        Some(&self.attr).filter(|attr| !attr.has_xattrs)
    }

    /// Whether the caller may add names.
    pub(crate) fn may_change(&self, who: &Credentials) -> bool {
        access::permits(who, &self.attr, self.access.as_ref(), access::WRITE | access::EXEC)
    }

    /// Whether the caller may remove or rename a name of `child`.
    pub(crate) fn may_remove(&self, who: &Credentials, child: &Attr) -> bool {
        self.may_change(who) && access::may_remove_entry(who, &self.attr, child)
    }

    /// The file or directory that the caller would create; `None` if the server would refuse it.
    /// A default ACL replaces the umask (acl(5), "object creation and default ACLs").
    pub(crate) fn new_child(
        &self,
        who: &Credentials,
        ino: Ino,
        kind: Kind,
        mode: NewMode,
        at: Timestamp,
    ) -> Option<NewInode> {
        if !self.may_change(who) || kind == Kind::Directory && self.attr.nlink == u32::MAX {
            return None;
        }
        let Some(default) = &self.default else {
            let attr = new_inode::plain_child(ino, kind, mode, &self.attr, who, at);
            return Some(NewInode { attr, xattrs: Vec::new() });
        };
        let mut attr = new_inode::child(ino, kind, mode.mode, &self.attr, who, at);
        let xattrs = new_inode::inherit_acl(&mut attr, default);
        attr.has_xattrs = !xattrs.is_empty();
        Some(NewInode { attr, xattrs })
    }

    /// Like [`new_child`](Self::new_child), for a symbolic link, which inherits no ACL.
    pub(crate) fn new_symlink(
        &self,
        who: &Credentials,
        ino: Ino,
        target: &[u8],
        at: Timestamp,
    ) -> Option<NewInode> {
        let is_valid = (1..=SYMLINK_MAX).contains(&target.len()) && !target.contains(&0);
        let attr = new_inode::child(ino, Kind::Symlink, 0o777, &self.attr, who, at);
        let attr = Attr { size: target.len() as u64, link_target: target.to_vec(), ..attr };
        (is_valid && self.may_change(who)).then_some(NewInode { attr, xattrs: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Metadata;
    use crate::metadata::overlay::tests::delegated;
    use crate::metadata::tests::{name, promised};
    use dfs_core::access::{Entry, Tag};
    use std::sync::Arc;

    /// An ACL with these permissions for user 7, and all for the owner.
    fn acl(perm: u32) -> Vec<u8> {
        let tags = [Tag::UserObj, Tag::User(7), Tag::GroupObj, Tag::Mask, Tag::Other];
        let entries = tags.into_iter().zip([7, perm, 5, 7, 7]);
        Acl::new(entries.map(|(tag, perm)| Entry { tag, perm }).collect()).unwrap().encode()
    }

    /// A delegated directory whose ACLs are not cached.
    fn with_acls() -> (Metadata, Attr) {
        let (metadata, dir) = delegated();
        let attr =
            Attr { has_xattrs: true, mode: 0o777, attr_ver: 2, ..metadata.attr(dir).unwrap() };
        metadata.store_attr(metadata.stamp(), &promised(2), attr.clone());
        (metadata, attr)
    }

    fn cache_acls(metadata: &Metadata, dir: &Attr, perm: u32) {
        let all = vec![(ACL_ACCESS.to_vec(), acl(perm)), (ACL_DEFAULT.to_vec(), acl(perm))];
        metadata.store_xattrs(metadata.stamp(), &promised(2), dir.clone(), Arc::new(all));
    }

    fn create(metadata: &Metadata, dir: Ino, uid: u32) -> Option<Attr> {
        let (who, at) = (Credentials::new(uid, uid, Vec::new()), Timestamp::default());
        let mode = NewMode { mode: 0o666, umask: 0o077 };
        let child = |dir: &Parent| dir.new_child(&who, Ino(101), Kind::File, mode, at);
        metadata.create_early(dir, &name(1), child)
    }

    #[test]
    fn early_create_needs_cached_acls_that_permit_it() {
        let (metadata, dir) = with_acls();
        assert!(metadata.needs_acls(dir.ino) && create(&metadata, dir.ino, 8).is_none());
        cache_acls(&metadata, &dir, 5);
        assert!(!metadata.needs_acls(dir.ino));
        assert!(create(&metadata, dir.ino, 7).is_none(), "the mode alone would permit it");
        let file = create(&metadata, dir.ino, 8).unwrap();
        assert_eq!((file.mode, file.uid, file.has_xattrs), (0o666, 8, true));
    }

    #[test]
    fn acls_stay_cached_across_changes_of_names_only() {
        let (metadata, dir) = with_acls();
        cache_acls(&metadata, &dir, 7);
        let file = create(&metadata, dir.ino, 7).unwrap();
        let inherited = metadata.xattrs(file.ino).unwrap();
        let (dir, file) = (Attr { attr_ver: 3, dir_ver: 1, ..dir }, Attr { attr_ver: 2, ..file });
        metadata.confirm_create(metadata.stamp(), &promised(3), dir.clone(), &name(1), file);
        assert_eq!(metadata.xattrs(Ino(101)), Some(inherited));
        assert!(!metadata.needs_acls(dir.ino));
        // The reply to a later change of a name has overtaken that to a chmod.
        let later = Attr { attr_ver: 5, dir_ver: 2, ..dir };
        metadata.own_attr(metadata.stamp(), &promised(5), later);
        assert!(metadata.needs_acls(dir.ino));
    }
}
