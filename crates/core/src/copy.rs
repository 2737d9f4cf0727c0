//! The rule for the permissions of every copy: it admits no user that its source excludes.
//!
//! A copy keeps neither the group nor the ACL of its source, so its mode applies to other users.
//! Group memberships are unknown, so any user may be in any group.

use crate::access::{Acl, Tag};
use crate::new_inode::Original;
use std::collections::BTreeMap;

/// The owning group of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyGroup {
    /// The group with this ID.
    Id(u32),
    /// Any group.
    Unknown,
    /// A group whose only member is the owner of the copy.
    Private,
}

/// The group and the ACL that a copy has where it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// Its group.
    pub group: CopyGroup,
    /// Its access ACL.
    pub acl: Option<Acl>,
}

impl Destination {
    /// A mode that is safe for this destination is safe for every other.
    pub const UNKNOWN: Destination = Destination { group: CopyGroup::Unknown, acl: None };

    /// An existing inode that is about to get `mode`; see [`Acl::with_copied_mode`].
    pub fn existing(group: CopyGroup, acl: Option<&Acl>, mode: u32) -> Destination {
        Destination { group, acl: acl.map(|acl| acl.with_copied_mode(mode)) }
    }

    /// An inode that is created with `mode` in `dir`, by a user whose primary group is `creator`.
    pub fn new_in(dir: &Original, creator: CopyGroup, mode: u32) -> Destination {
        let inherits = dir.mode & crate::attr::S_ISGID != 0;
        let group = if inherits { CopyGroup::Id(dir.gid) } else { creator };
        Destination { group, acl: dir.default_acl.as_ref().map(|acl| acl.inherited(mode)) }
    }

    /// The entries that the group bits of the mode limit, with their own permissions.
    fn entries(&self) -> Vec<(Subject, u32)> {
        let owning = match self.group {
            CopyGroup::Id(gid) => Some(Subject::Group(gid)),
            CopyGroup::Unknown => Some(Subject::AnyGroup),
            CopyGroup::Private => None,
        };
        group_class(self.acl.as_ref(), owning)
    }
}

/// The users that an entry of the group class applies to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    User(u32),
    Group(u32),
    AnyGroup,
}

fn group_class(acl: Option<&Acl>, owning: Option<Subject>) -> Vec<(Subject, u32)> {
    let Some(acl) = acl.filter(|acl| !acl.is_mode()) else {
        return Vec::from_iter(owning.map(|owning| (owning, 0o7)));
    };
    let subject = |tag| match tag {
        Tag::User(uid) => Some(Subject::User(uid)),
        Tag::GroupObj => owning,
        Tag::Group(gid) => Some(Subject::Group(gid)),
        Tag::UserObj | Tag::Mask | Tag::Other => None,
    };
    // The owning group may also have a named entry.
    let mut all = BTreeMap::new();
    for (subject, perm) in acl.entries().iter().filter_map(|it| Some((subject(it.tag)?, it.perm))) {
        *all.entry(subject).or_default() |= perm;
    }
    all.into_iter().collect()
}

/// The mode of `source` without the permissions of the group class and of others that would, at
/// `destination`, give a user more than the source does. The owners of both do not count.
pub fn copy_mode(source: &Original, destination: &Destination) -> u32 {
    let (mask, other) = (source.mode >> 3 & 0o7, source.mode & 0o7);
    let granted = group_class(source.acl.as_ref(), Some(Subject::Group(source.gid)));
    let entries = destination.entries();
    let is_user = |subject| matches!(subject, Subject::User(_));
    let has_entry = |subject| entries.iter().any(|(it, _)| *it == subject);
    // The permissions that all selected entries of the source grant.
    let least = |selects: &dyn Fn(Subject) -> bool| {
        granted.iter().filter(|(it, _)| selects(*it)).fold(0o7, |all, (_, perm)| all & perm & mask)
    };
    let unnamed = other & least(&|it| !is_user(it));
    // A user whose entry the copy lacks may be in any of its groups.
    let displaced = least(&|it| is_user(it) && !has_entry(it));
    let limit = |subject| {
        let is_named = granted.iter().any(|(it, _)| *it == subject);
        let own = if is_named { least(&|it| it == subject) } else { unnamed };
        match subject {
            Subject::User(uid) if uid == source.uid => 0o7,
            Subject::User(_) => own,
            Subject::Group(_) | Subject::AnyGroup => own & displaced,
        }
    };
    let group = entries.iter().fold(mask, |all, (subject, perm)| all & (limit(*subject) | !perm));
    // An empty mask disables the ACL, and then all but the owning group count as others.
    let is_enabled = destination.acl.as_ref().is_none_or(|acl| acl.mode() >> 3 & group != 0);
    let is_covered = |subject| match subject {
        Subject::Group(gid) if destination.group == CopyGroup::Id(gid) => true,
        _ => is_enabled && has_entry(subject),
    };
    source.mode & !0o077 | group << 3 | other & least(&|it| !is_covered(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Credentials, EXEC, Entry, READ, WRITE, permits};
    use crate::attr::tests::attr;
    use crate::attr::{Attr, Kind};
    use proptest::prelude::*;

    fn acl(named: &[(Tag, u32)], mode: u32) -> Option<Acl> {
        let base = [Tag::UserObj, Tag::Mask, Tag::Other].map(|tag| (tag, 0));
        let mut entries = Vec::from_iter(named.iter().copied().chain(base));
        entries.sort();
        let entries = entries.into_iter().map(|(tag, perm)| Entry { tag, perm });
        let mut acl = Acl::new(entries.collect()).ok()?;
        acl.set_mode(mode);
        Some(acl)
    }

    fn source(mode: u32, named: &[(Tag, u32)]) -> Original {
        let file = Attr { uid: 1, gid: 10, mode, ..attr(Kind::File) };
        Original { acl: acl(named, mode), ..Original::of(&file) }
    }

    #[test]
    fn copy_keeps_the_permissions_that_admit_no_further_user() {
        use CopyGroup::{Id, Private, Unknown};
        let none: &[(Tag, u32)] = &[];
        let guest: &[_] = &[(Tag::User(3), 6), (Tag::GroupObj, 6)];
        let only: &[_] = &[(Tag::User(3), 4), (Tag::GroupObj, 0)];
        let except: &[_] = &[(Tag::User(3), 0), (Tag::GroupObj, 4)];
        let twice: &[_] = &[(Tag::GroupObj, 0), (Tag::Group(10), 6)];
        for (mode, from, group, to, expected) in [
            (0o2640, none, Id(10), none, 0o2640),
            (0o640, none, Id(11), none, 0o600),
            (0o640, none, Private, none, 0o640),
            (0o640, none, Id(10), guest, 0o600),
            (0o664, none, Unknown, guest, 0o644),
            (0o604, none, Id(10), none, 0o604),
            (0o604, none, Id(11), none, 0o600),
            (0o660, guest, Id(10), guest, 0o660),
            (0o660, guest, Id(10), none, 0o660),
            (0o660, twice, Id(10), twice, 0o660),
            (0o640, only, Id(10), none, 0o600),
            (0o644, except, Id(10), none, 0o600),
            (0o644, except, Id(11), except, 0o644),
        ] {
            let found = copy_mode(&source(mode, from), &Destination { group, acl: acl(to, mode) });
            assert_eq!(found, expected, "{mode:o} {from:?} to {group:?} {to:?}: {found:o}");
        }
    }

    fn any_entries() -> impl Strategy<Value = Vec<(Tag, u32)>> {
        let tags = vec![Tag::User(3), Tag::User(4), Tag::Group(10), Tag::Group(11), Tag::Group(12)];
        let named = (prop::sample::subsequence(tags, 0..4), prop::collection::vec(0..8u32, 4));
        let all = named.prop_map(|(tags, perms)| {
            Vec::from_iter([Tag::GroupObj].into_iter().chain(tags).zip(perms))
        });
        prop::option::of(all).prop_map(Option::unwrap_or_default)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn copy_admits_no_user_that_its_source_excludes(
            (from, to) in (any_entries(), any_entries()),
            (mode, default_mode) in (0..0o1000u32, 0..0o1000u32),
            (gid, is_known) in (10..13u32, any::<bool>()),
        ) {
            let source = source(mode, &from);
            let inherited = acl(&to, default_mode).map(|acl| acl.inherited(mode));
            let known = Destination { group: CopyGroup::Id(gid), acl: inherited.clone() };
            let copied = copy_mode(&source, if is_known { &known } else { &Destination::UNKNOWN });
            let acl = inherited.map(|acl| acl.inherited(copied));
            let old = Attr { uid: 1, gid: 10, mode, ..attr(Kind::File) };
            let mode = acl.as_ref().map_or(copied, Acl::mode);
            let new = Attr { uid: 2, gid, mode, ..old.clone() };
            for (user, set) in (3..6).flat_map(|user| (0..8).map(move |set| (user, set))) {
                let groups = (0..3).filter(|bit| set >> bit & 1 == 1).map(|bit| 10 + bit);
                let who = Credentials::new(user, 99, groups.collect());
                for want in [READ, WRITE, EXEC] {
                    let could = permits(&who, &old, source.acl.as_ref(), want);
                    prop_assert!(could || !permits(&who, &new, acl.as_ref(), want));
                }
            }
        }
    }
}
