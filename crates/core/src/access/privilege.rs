//! Privileges that override modes and ownership: the file-related Linux capabilities
//! (capabilities(7)) and their confinement to a user namespace (user_namespaces(7)).

use crate::attr::Attr;
use crate::range::Range;

/// A privilege. The discriminant is the Linux capability number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Changes file ownership (CAP_CHOWN).
    Chown = 0,
    /// Reads and writes every file, searches every directory, and executes files that have any
    /// execute bit (CAP_DAC_OVERRIDE).
    Override = 1,
    /// Reads everything and searches every directory (CAP_DAC_READ_SEARCH).
    ReadSearch = 2,
    /// Performs operations reserved for the owner (CAP_FOWNER).
    Owner = 3,
    /// Keeps and sets set-id bits (CAP_FSETID).
    SetId = 4,
    /// Sees and changes `trusted.` and `security.` attributes (CAP_SYS_ADMIN).
    Admin = 21,
    /// Creates device nodes (CAP_MKNOD).
    MakeDevice = 27,
    /// Sets file capabilities (CAP_SETFCAP).
    SetCapability = 31,
}

impl Privilege {
    const ALL: [Privilege; 8] = [
        Privilege::Chown,
        Privilege::Override,
        Privilege::ReadSearch,
        Privilege::Owner,
        Privilege::SetId,
        Privilege::Admin,
        Privilege::MakeDevice,
        Privilege::SetCapability,
    ];

    fn bit(self) -> u64 {
        1 << self as u64
    }
}

/// A set of privileges that applies system-wide or within one user namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Privileges {
    bits: u64,
    realm: Option<UserNamespace>,
}

/// The users and groups mapped in a user namespace. Privileges held only in that namespace apply to
/// inodes owned by these IDs (Linux `privileged_wrt_inode_uidgid`), and never system-wide.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserNamespace {
    /// Users, as ranges.
    pub uids: Vec<Range>,
    /// Groups, as ranges.
    pub gids: Vec<Range>,
}

impl UserNamespace {
    fn maps_user(&self, uid: u32) -> bool {
        maps(&self.uids, uid)
    }

    fn maps_group(&self, gid: u32) -> bool {
        maps(&self.gids, gid)
    }
}

fn maps(ranges: &[Range], id: u32) -> bool {
    ranges.iter().any(|range| range.covers(Range::of_len(id.into(), 1)))
}

impl Privileges {
    /// The default privileges of a user: all for the superuser, none for others.
    pub fn of_user(uid: u32) -> Privileges {
        match uid {
            0 => Privileges::of_capabilities(u64::MAX),
            _ => Privileges::default(),
        }
    }

    /// Selects the file-related privileges from a capability bit mask.
    pub fn of_capabilities(capabilities: u64) -> Privileges {
        let known: u64 = Privilege::ALL.iter().map(|privilege| privilege.bit()).sum();
        Privileges { bits: capabilities & known, realm: None }
    }

    /// Confines these privileges to a user namespace.
    pub fn within(self, realm: UserNamespace) -> Privileges {
        Privileges { realm: Some(realm), ..self }
    }

    /// Removes one privilege.
    pub fn without(self, privilege: Privilege) -> Privileges {
        Privileges { bits: self.bits & !privilege.bit(), ..self }
    }

    /// The privileges as a capability bit mask.
    pub fn capabilities(&self) -> u64 {
        self.bits
    }

    /// The user namespace in which they apply; `None` means system-wide.
    pub fn realm(&self) -> Option<&UserNamespace> {
        self.realm.as_ref()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.bits == 0
    }

    /// Whether the set contains `privilege`, regardless of namespace.
    pub fn has(&self, privilege: Privilege) -> bool {
        self.bits & privilege.bit() != 0
    }

    /// Whether `privilege` applies system-wide.
    pub(super) fn applies_globally(&self, privilege: Privilege) -> bool {
        self.has(privilege) && self.realm.is_none()
    }

    /// Whether `privilege` applies to an inode. The namespace must map both its owner and group.
    pub(super) fn applies_to(&self, privilege: Privilege, attr: &Attr) -> bool {
        let known = |realm: &UserNamespace| realm.maps_user(attr.uid) && realm.maps_group(attr.gid);
        self.has(privilege) && self.realm.as_ref().is_none_or(known)
    }

    /// Whether the caller counts as owner: here the group does not matter (Linux
    /// `inode_owner_or_capable`).
    pub(super) fn applies_as_owner(&self, attr: &Attr) -> bool {
        let known = |realm: &UserNamespace| realm.maps_user(attr.uid);
        self.has(Privilege::Owner) && self.realm.as_ref().is_none_or(known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attr::Kind;
    use crate::attr::tests::attr;

    #[test]
    fn privileges_of_users_are_all_or_none() {
        let root = Privileges::of_user(0);
        for privilege in Privilege::ALL {
            assert!(root.applies_globally(privilege));
            assert!(!Privileges::of_user(1).applies_globally(privilege));
            assert!(!root.clone().without(privilege).applies_globally(privilege));
            assert_eq!(
                Privileges::of_capabilities(1 << privilege as u64).capabilities(),
                privilege.bit()
            );
        }
        assert_eq!(root.capabilities(), 0x8820_001f, "other capabilities are not kept");
        assert!(Privileges::of_capabilities(1 << 24).is_empty());
    }

    #[test]
    fn namespace_privileges_apply_only_to_mapped_ids() {
        let realm =
            UserNamespace { uids: vec![Range::new(100, 200)], gids: vec![Range::new(300, 301)] };
        let inside = Privileges::of_user(0).within(realm);
        let mut file = attr(Kind::File);
        for (uid, gid, on, own) in [
            (100, 300, true, true),
            (199, 300, true, true),
            (200, 300, false, false),
            (100, 301, false, true),
            (0, 0, false, false),
        ] {
            (file.uid, file.gid) = (uid, gid);
            assert_eq!(inside.applies_to(Privilege::Override, &file), on, "{uid}:{gid}");
            assert_eq!(inside.applies_as_owner(&file), own, "{uid}:{gid}");
        }
        assert!(!inside.applies_globally(Privilege::MakeDevice));
    }
}
