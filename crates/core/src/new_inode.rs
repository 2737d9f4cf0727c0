//! Initial attributes of a new inode, and the update to its directory. Shared by the server and by
//! clients that create files locally under a delegation (`docs/internals/design/delegated-directories.md`).

use crate::Ino;
use crate::access::{ACL_ACCESS, ACL_DEFAULT, Acl, Credentials, Entry, Tag};
use crate::attr::{Attr, Kind, MODE_MASK, NewMode, S_ISGID, S_IXGRP};
use crate::time::Timestamp;
use std::collections::BTreeMap;

/// The position in a packed mode of the permissions that the umask has removed.
const UMASKED_SHIFT: u32 = 16;

#[doc(hidden)]
impl NewMode {
    /// The form that the path API carries in one number: the mode after the umask, and above it the
    /// permissions that the umask has removed. A server of an earlier release ignores those.
    pub const fn pack(self) -> u32 {
        let removed = self.mode & self.umask & 0o777;
        self.mode & MODE_MASK & !removed | removed << UMASKED_SHIFT
    }

    /// The inverse of [`pack`](NewMode::pack). A plain mode has no umask.
    pub fn unpack(packed: u32) -> NewMode {
        let umask = packed >> UMASKED_SHIFT & 0o777 & !packed;
        NewMode { mode: packed & MODE_MASK | umask, umask }
    }

    /// The request that gave a local file its `mode` under `umask`. If that is the usual mode of a
    /// new file, a default ACL may restore write permissions. It never restores read permissions,
    /// because the user may have chosen to keep the file private.
    pub fn inferred(mode: u32, umask: u32) -> NewMode {
        let is_usual = [0o666, 0o777].into_iter().any(|full| full & !umask == mode & 0o777);
        let umask = if is_usual { umask & 0o022 & mode >> 1 } else { 0 };
        NewMode { mode: mode | umask, umask }
    }
}

/// The permissions of an inode whose content continues in a new one, such as a conflict copy.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Original {
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its mode (07777).
    pub mode: u32,
    /// Whether it is a directory.
    pub is_directory: bool,
    /// Its access ACL.
    pub acl: Option<Acl>,
    /// Its default ACL.
    pub default_acl: Option<Acl>,
}

impl Original {
    /// The permissions of an inode, without its ACLs.
    pub fn of(attr: &Attr) -> Original {
        let (&Attr { uid, gid, mode, .. }, is_directory) = (attr, attr.kind == Kind::Directory);
        Original { uid, gid, mode, is_directory, acl: None, default_acl: None }
    }

    /// Whether all users but its owner have the same permissions.
    pub fn treats_all_alike(&self) -> bool {
        self.acl.is_none() && (self.mode >> 3 ^ self.mode) & 0o7 == 0
    }

    /// Whether every user may read it, and neither its group nor an ACL grants anything else.
    pub fn is_public(&self) -> bool {
        let (group, other) = (self.mode >> 3 & 0o7, self.mode & 0o7);
        self.acl.is_none() && self.default_acl.is_none() && group == other && other & 0o4 != 0
    }

    /// Whether it may exclude a user that a new entry of `dir` with the usual mode would admit, for
    /// a reason other than the mode of a file.
    pub fn is_restricted_within(&self, dir: &Original) -> bool {
        self.is_directory && dir.mode & !self.mode & 0o011 != 0 || self.has_own_readers(dir)
    }

    /// Whether its group or its ACL selects other readers than those of a new entry of `dir`.
    pub fn has_own_readers(&self, dir: &Original) -> bool {
        let entries = |acl: &Option<Acl>| {
            let all = acl.iter().filter(|acl| !acl.is_mode()).flat_map(Acl::entries);
            Vec::from_iter(all.filter(|it| (Tag::User(0)..Tag::Mask).contains(&it.tag)).copied())
        };
        let group_matters = (self.mode >> 3 ^ self.mode) & 0o5 != 0;
        group_matters && self.gid != dir.gid || entries(&self.acl) != entries(&dir.default_acl)
    }

    /// The mode that the default ACL of this directory gives to a new entry, if it has one.
    pub fn inherited_mode(&self, requested: NewMode) -> Option<u32> {
        Some(self.default_acl.as_ref()?.inherited(requested.mode).mode())
    }

    /// The part of `mode` that the new inode may have before it has its group and ACL.
    pub fn initial_mode(&self, mode: u32) -> u32 {
        let mode = self.limit(mode);
        let everybody = if self.acl.is_none() { mode >> 3 & mode & 0o7 } else { 0 };
        mode & 0o700 | (everybody * 0o011)
    }

    /// The ACL of a new inode of this owner and group, whose creator wants `mode`. It admits no
    /// user that the original excludes. If the owner or the group differs, entries for the former
    /// ones keep their access. It equals a plain mode if the original does and the group is kept.
    pub fn acl_for(&self, uid: u32, gid: u32, mode: u32) -> Acl {
        let class = |shift: u32| self.mode >> shift & 0o7;
        let base = [(Tag::UserObj, class(6)), (Tag::GroupObj, class(3)), (Tag::Other, class(0))];
        let (mut entries, mut mode) = (BTreeMap::from(base), self.limit(mode));
        entries.extend(self.acl.iter().flat_map(Acl::entries).map(|it| (it.tag, it.perm)));
        if gid != self.gid {
            // A member of the new group may be in any of the original's groups, or in none.
            let groups = entries.range(Tag::GroupObj..).map(|(_, perm)| *perm);
            let least = groups.fold(0o7, |least, perm| least & perm);
            let former = entries.insert(Tag::GroupObj, least).unwrap_or_default();
            *entries.entry(Tag::Group(self.gid)).or_default() |= former;
        }
        if entries.len() > base.len() {
            entries.insert(Tag::Mask, 0);
            entries.extend((uid != self.uid).then_some((Tag::User(self.uid), class(6))));
            // An empty mask disables the ACL, so the users that it excludes would count as others.
            mode &= if mode & 0o070 == 0 { 0o700 } else { 0o777 };
        }
        let entries = entries.into_iter().map(|(tag, perm)| Entry { tag, perm }).collect();
        let mut acl = Acl::new(entries).expect("the entries are sorted, complete and masked");
        acl.set_mode(mode);
        acl
    }

    /// The permissions of `mode` that the original grants too. A reader may also execute a file.
    fn limit(&self, mode: u32) -> u32 {
        let execute = if self.is_directory { 0 } else { (self.mode & 0o044) >> 2 };
        mode & (0o700 | self.mode & 0o077 | execute)
    }
}

/// Attributes of an inode without an owner yet, with the initial link count of its type.
pub fn blank(ino: Ino, kind: Kind, now: Timestamp) -> Attr {
    Attr {
        ino,
        kind,
        mode: 0,
        uid: 0,
        gid: 0,
        nlink: if kind == Kind::Directory { 2 } else { 1 },
        rdev: 0,
        size: 0,
        blocks: 0,
        atime: now,
        mtime: now,
        ctime: now,
        btime: now,
        attr_ver: 1,
        content_ver: 0,
        has_xattrs: false,
        link_target: Vec::new(),
        dir_ver: 0,
        parent: Ino(0),
    }
}

/// A new inode in a directory. Mode and group follow Linux `inode_init_owner` and
/// `mode_strip_sgid`: a set-group-id directory passes on its group, and to subdirectories also the
/// bit. Neither the umask nor a default ACL is applied yet.
pub fn child(
    ino: Ino,
    kind: Kind,
    mode: u32,
    dir: &Attr,
    who: &Credentials,
    now: Timestamp,
) -> Attr {
    let mut attr = blank(ino, kind, now);
    attr.uid = who.uid;
    attr.mode = mode & MODE_MASK;
    attr.gid = who.gid;
    if kind == Kind::Directory {
        attr.parent = dir.ino;
    }
    if dir.mode & S_ISGID == 0 {
        return attr;
    }
    attr.gid = dir.gid;
    if kind == Kind::Directory {
        attr.mode |= S_ISGID;
    } else if mode & S_IXGRP != 0 && !who.keeps_set_gid(dir) {
        // Otherwise anyone could create programs that run as the directory's group.
        attr.mode &= !S_ISGID;
    }
    attr
}

/// Like [`child`], for a directory without a default ACL, where the umask applies.
pub fn plain_child(
    ino: Ino,
    kind: Kind,
    mode: NewMode,
    dir: &Attr,
    who: &Credentials,
    now: Timestamp,
) -> Attr {
    let attr = child(ino, kind, mode.mode, dir, who, now);
    Attr { mode: NewMode { mode: attr.mode, ..mode }.masked(), ..attr }
}

/// Applies a directory's default ACL to the mode of a new [`child`], and returns the child's ACLs
/// by attribute name (acl(5), "object creation and default ACLs"). An access ACL that is equivalent
/// to the mode is left out.
pub fn inherit_acl(attr: &mut Attr, default: &Acl) -> Vec<(Vec<u8>, Vec<u8>)> {
    let acl = default.inherited(attr.mode);
    attr.mode = attr.mode & !0o777 | acl.mode();
    let access = (!acl.is_mode()).then(|| (ACL_ACCESS.to_vec(), acl.encode()));
    let default = (attr.kind == Kind::Directory).then(|| (ACL_DEFAULT.to_vec(), default.encode()));
    access.into_iter().chain(default).collect()
}

/// Updates a directory's times and versions after a change to an entry. Concurrent changes may be
/// reported in any order, so the time never moves before that of an earlier change.
pub fn named_at(dir: &mut Attr, at: Timestamp) {
    let at = at.max(dir.ctime);
    (dir.mtime, dir.ctime) = (at, at);
    dir.attr_ver += 1;
    dir.dir_ver += 1;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{READ, WRITE, permits};
    use crate::attr::tests::attr;
    use proptest::prelude::*;

    #[test]
    fn restriction_is_what_a_new_entry_would_not_inherit() {
        let entry = |gid, mode, is_directory| Original {
            uid: 1,
            gid,
            mode,
            is_directory,
            acl: None,
            default_acl: None,
        };
        let dir = entry(10, 0o2770, true);
        for (gid, mode, is_directory, expected) in [
            (10, 0o660, false, false),
            (10, 0o600, false, false),
            (11, 0o664, false, false),
            (11, 0o660, false, true),
            (10, 0o2750, true, false),
            (10, 0o700, true, true),
            (11, 0o2770, true, true),
        ] {
            let found = entry(gid, mode, is_directory).is_restricted_within(&dir);
            assert_eq!(found, expected, "{gid} {mode:o}");
        }
        let acl = Some(entry(11, 0o660, false).acl_for(1, 10, 0o660));
        let listed = Original { acl: acl.clone(), ..entry(10, 0o660, false) };
        assert!(listed.is_restricted_within(&dir));
        assert!(!listed.is_restricted_within(&Original { default_acl: acl, ..dir }));
    }

    #[test]
    fn packed_mode_is_the_masked_mode_to_an_earlier_release() {
        let packed = NewMode { mode: 0o1666, umask: 0o027 }.pack();
        assert_eq!(packed & MODE_MASK, 0o1640);
        assert_eq!(NewMode::unpack(packed), NewMode { mode: 0o1666, umask: 0o026 });
        assert_eq!(NewMode::unpack(0o644), 0o644.into());
    }

    #[test]
    fn inferred_mode_restores_only_the_write_permissions_of_a_usual_mode() {
        for (mode, umask, requested) in [
            (0o644, 0o022, 0o666),
            (0o755, 0o022, 0o777),
            (0o640, 0o027, 0o660),
            (0o600, 0o077, 0o600),
            (0o444, 0o022, 0o444),
            (0o644, 0o002, 0o644),
        ] {
            let inferred = NewMode::inferred(mode, umask);
            assert_eq!((inferred.mode, inferred.masked()), (requested, mode));
        }
    }

    proptest! {
        #[test]
        fn inode_derived_from_another_admits_no_further_user(
            named in prop::option::of([0..8u32, 0..8, 0..8, 0..8]),
            (old_mode, mode) in (0..0o1000u32, 0..0o1000u32),
            (uid, gid) in (1..3u32, 10..13u32),
        ) {
            let acl = named.map(|[user, owning, one, other]| {
                let entries = [
                    (Tag::UserObj, 0), (Tag::User(3), user), (Tag::GroupObj, owning),
                    (Tag::Group(11), one), (Tag::Group(13), other), (Tag::Mask, 0), (Tag::Other, 0),
                ];
                let entries = entries.map(|(tag, perm)| Entry { tag, perm });
                let mut acl = Acl::new(entries.into()).unwrap();
                acl.set_mode(old_mode);
                acl
            });
            let (is_directory, default_acl) = (false, None);
            let original =
                Original { uid: 1, gid: 10, mode: old_mode, is_directory, acl, default_acl };
            let old = Attr { uid: 1, gid: 10, mode: old_mode, ..attr(Kind::File) };
            let acl = original.acl_for(uid, gid, mode);
            let new = Attr { uid, gid, mode: acl.mode(), ..old.clone() };
            let initial = Attr { mode: original.initial_mode(mode), ..new.clone() };
            for (user, set) in (3..5).flat_map(|user| (0..16).map(move |set| (user, set))) {
                let groups = (0..4).filter(|bit| set >> bit & 1 == 1).map(|bit| 10 + bit);
                let who = Credentials::new(user, 99, groups.collect());
                for want in [READ, WRITE] {
                    let could = permits(&who, &old, original.acl.as_ref(), want);
                    prop_assert!(could || !permits(&who, &initial, None, want));
                    let can = permits(&who, &new, Some(&acl), want);
                    prop_assert!(could || !can);
                    let is_same = gid == 10 && mode == old_mode && mode & 0o070 != 0;
                    prop_assert!(!is_same || can == could);
                }
            }
        }
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, ..Timestamp::default() }
    }

    #[test]
    fn set_group_id_directory_passes_on_group_and_bit() {
        let dir = Attr { mode: 0o2775, gid: 7, ..attr(Kind::Directory) };
        let who = Credentials::new(5, 5, vec![7]);
        let file = child(Ino(9), Kind::File, 0o2750, &dir, &who, at(1));
        assert_eq!((file.uid, file.gid, file.mode), (5, 7, 0o2750));
        let stranger = Credentials::new(5, 5, Vec::new());
        assert_eq!(child(Ino(9), Kind::File, 0o2750, &dir, &stranger, at(1)).mode, 0o750);
        let sub = child(Ino(9), Kind::Directory, 0o700, &dir, &stranger, at(1));
        assert_eq!((sub.mode, sub.parent, sub.nlink), (0o2700, dir.ino, 2));
    }

    #[test]
    fn directory_time_goes_forward_in_any_order() {
        let mut dir = Attr { mtime: at(90), ctime: at(10), ..attr(Kind::Directory) };
        named_at(&mut dir, at(20));
        assert_eq!(dir.mtime, at(20), "an explicitly set mtime is not a lower bound");
        named_at(&mut dir, at(15));
        assert_eq!((dir.mtime, dir.ctime), (at(20), at(20)));
    }
}
