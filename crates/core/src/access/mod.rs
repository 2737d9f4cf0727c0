//! Permission checks on inodes (POSIX.1-2017, 4.5 File Access Permissions; Linux inode(7),
//! capabilities(7), acl(5)).
//!
//! The server derives [`Credentials`] from the identity that a request claims and the trust level
//! of its connection. The checks are pure functions of credentials, attributes and ACL.

mod acl;
mod openers;
mod owner_map;
mod privilege;
mod scope;
mod trust_level;

pub use acl::{Acl, Entry, Tag};
pub use openers::Openers;
pub use owner_map::OwnerMap;
#[doc(hidden)]
pub use privilege::UserNamespace as Realm;
pub use privilege::{Privilege, Privileges, UserNamespace};
pub use scope::AccessScope;
pub use trust_level::TrustLevel;

use crate::attr::{Attr, Kind, S_ISVTX};

/// Name of the extended attribute that holds the access control list of an inode.
pub const ACL_ACCESS: &[u8] = b"system.posix_acl_access";
/// Name of the extended attribute that holds the default ACL, which new entries inherit.
pub const ACL_DEFAULT: &[u8] = b"system.posix_acl_default";

/// Whether an extended attribute of this name holds an ACL.
pub fn is_acl(name: &[u8]) -> bool {
    name == ACL_ACCESS || name == ACL_DEFAULT
}

/// Permission bits of the group class. They hold the mask if the inode has an ACL.
const GROUP_CLASS: u32 = 0o070;

/// Read permission.
pub const READ: u32 = 4;
/// Write permission.
pub const WRITE: u32 = 2;
/// Execute or search permission.
pub const EXEC: u32 = 1;

/// User and group that squashed callers get (`nobody`, exports(5)).
const NOBODY: u32 = 65_534;

/// The calling process as the server knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// Effective user id.
    pub uid: u32,
    /// Effective group id.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// Capabilities that override permission checks.
    pub privileges: Privileges,
    /// The access scope.
    pub reach: AccessScope,
    /// The other users on whose behalf the caller's client acts.
    pub openers: Openers,
}

impl Credentials {
    /// A user with default privileges: all for the superuser, none for other users.
    pub fn new(uid: u32, gid: u32, groups: Vec<u32>) -> Credentials {
        let privileges = Privileges::of_user(uid);
        Credentials {
            uid,
            gid,
            groups,
            privileges,
            reach: AccessScope::default(),
            openers: Openers::Anybody,
        }
    }

    /// The superuser.
    pub fn root() -> Credentials {
        Credentials::new(0, 0, Vec::new())
    }

    /// The unprivileged user `nobody`.
    pub fn nobody() -> Credentials {
        Credentials::new(NOBODY, NOBODY, Vec::new())
    }

    /// Applies root squashing: the superuser becomes `nobody`, and other users lose their
    /// privileges.
    pub fn squashed(self) -> Credentials {
        let who = match self.uid {
            0 => Credentials::nobody(),
            uid => Credentials::new(uid, self.gid, self.groups),
        };
        Credentials { reach: self.reach, openers: self.openers, ..who }
    }

    /// Whether the caller's client may read the data of every file.
    pub fn reads_all(&self) -> bool {
        self.reach.is_whole() && self.openers == Openers::Anybody
    }

    /// Whether the caller has a privilege system-wide.
    pub fn may(&self, privilege: Privilege) -> bool {
        self.privileges.applies_globally(privilege)
    }

    /// Whether the caller has a privilege on an inode.
    pub fn has_privilege_on(&self, privilege: Privilege, attr: &Attr) -> bool {
        self.privileges.applies_to(privilege, attr)
    }

    /// Whether the caller owns an inode or has the privilege to act as its owner.
    pub fn owns(&self, attr: &Attr) -> bool {
        self.uid == attr.uid || self.privileges.applies_as_owner(attr)
    }

    /// Whether set-group-id stays on an inode that the caller changes: it is in the group or
    /// privileged (Linux `in_group_or_capable`).
    pub fn keeps_set_gid(&self, attr: &Attr) -> bool {
        self.in_group(attr.gid) || self.has_privilege_on(Privilege::SetId, attr)
    }

    /// Whether the caller is in `gid`.
    pub fn in_group(&self, gid: u32) -> bool {
        self.gid == gid || self.groups.contains(&gid)
    }
}

/// Whether `who` has all of `want` (`READ | WRITE | EXEC`) on an inode with an optional ACL.
///
/// The first matching class is final: owner, then group, then others. A privileged caller may read
/// and write every inode, search every directory, and execute files that have any execute bit. An
/// ACL with an empty mask is ignored (Linux `acl_permission_check`), so its named users fall under
/// the group or other bits of the mode.
pub fn permits(who: &Credentials, attr: &Attr, acl: Option<&Acl>, want: u32) -> bool {
    if overrides(who, attr, want) {
        return true;
    }
    if let Some(acl) = acl.filter(|_| who.uid != attr.uid && attr.mode & GROUP_CLASS != 0) {
        return acl.permits(who, attr.gid, want);
    }
    let shift = if who.uid == attr.uid {
        6
    } else if who.in_group(attr.gid) {
        3
    } else {
        0
    };
    (attr.mode >> shift) & want == want
}

/// Whether a privilege grants `who` all of `want` regardless of mode and ACL (Linux
/// `generic_permission`).
pub fn overrides(who: &Credentials, attr: &Attr, want: u32) -> bool {
    let is_dir = attr.kind == Kind::Directory;
    let reads = if is_dir { want & WRITE == 0 } else { want == READ };
    let runs = is_dir || want & EXEC == 0 || attr.mode & 0o111 != 0;
    (reads && who.has_privilege_on(Privilege::ReadSearch, attr))
        || (runs && who.has_privilege_on(Privilege::Override, attr))
}

/// Whether the caller may make `uid` the owner of an inode (chown(2)).
pub fn may_set_owner(who: &Credentials, attr: &Attr, uid: u32) -> bool {
    who.has_privilege_on(Privilege::Chown, attr) || who.uid == attr.uid && uid == attr.uid
}

/// Whether the caller may make `gid` the group of an inode (chown(2)).
pub fn may_set_group(who: &Credentials, attr: &Attr, gid: u32) -> bool {
    let joins = || gid == attr.gid || who.in_group(gid);
    who.has_privilege_on(Privilege::Chown, attr) || who.uid == attr.uid && joins()
}

/// Whether `who`, which has write permission on `dir`, may remove or rename its entry `child`. A
/// sticky directory requires privilege or ownership of either inode (POSIX unlink(), EPERM/EACCES;
/// Linux `__check_sticky`).
pub fn may_remove_entry(who: &Credentials, dir: &Attr, child: &Attr) -> bool {
    let privileged = who.has_privilege_on(Privilege::Owner, child);
    dir.mode & S_ISVTX == 0 || privileged || who.uid == dir.uid || who.uid == child.uid
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::{AccessScope as Reach, OwnerMap as Owners, TrustLevel as Speaker};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attr::tests::attr;

    fn user(uid: u32, gid: u32, groups: &[u32]) -> Credentials {
        Credentials::new(uid, gid, groups.to_vec())
    }

    #[test]
    fn permits_first_matching_class_decides() {
        let mut file = attr(Kind::File);
        (file.uid, file.gid, file.mode) = (10, 20, 0o074);
        assert!(!permits(&user(10, 20, &[]), &file, None, READ), "owner without bits");
        assert!(permits(&user(11, 20, &[]), &file, None, READ | WRITE | EXEC));
        assert!(permits(&user(11, 1, &[5, 20]), &file, None, WRITE), "supplementary group");
        assert!(permits(&user(11, 21, &[]), &file, None, READ));
        assert!(!permits(&user(11, 21, &[]), &file, None, WRITE));
    }

    #[test]
    fn permits_root_executes_only_files_with_an_execute_bit() {
        let mut file = attr(Kind::File);
        file.mode = 0o600;
        assert!(permits(&Credentials::root(), &file, None, READ | WRITE));
        assert!(!permits(&Credentials::root(), &file, None, EXEC));
        file.mode = 0o001;
        assert!(permits(&Credentials::root(), &file, None, EXEC));
        let mut dir = attr(Kind::Directory);
        dir.mode = 0;
        assert!(permits(&Credentials::root(), &dir, None, EXEC));
    }

    #[test]
    fn sticky_directory_protects_entries_of_others() {
        let (mut dir, mut child) = (attr(Kind::Directory), attr(Kind::File));
        (dir.uid, dir.mode, child.uid) = (1, 0o1777, 2);
        assert!(may_remove_entry(&user(1, 0, &[]), &dir, &child));
        assert!(may_remove_entry(&user(2, 0, &[]), &dir, &child));
        assert!(!may_remove_entry(&user(3, 0, &[]), &dir, &child));
        dir.mode = 0o777;
        assert!(may_remove_entry(&user(3, 0, &[]), &dir, &child));
    }
}
