//! Reconciles a name server's copy of the member list with the list in the metadata.
//!
//! The record with the later [`Position`] wins. Earlier releases write records without a position
//! and revoke by removing the file. Their changes are found by comparing the copy with its state
//! after the last merge, so that a copy that is merely old changes nothing. If both sides have
//! changed a record since then, their order is unknown, and a revocation wins.
//!
//! A record without a position admits a member only in the first merge after an earlier release
//! has led. Otherwise it is from before the upgrade, and may be of a member who was revoked then.

use super::record::{Member, Position};
use std::collections::BTreeMap;

/// Records by member name, including revoked ones.
pub(crate) type List = BTreeMap<String, Member>;
/// The position of each record of a copy after its last merge.
pub(super) type Base = BTreeMap<String, Position>;

pub(super) fn base_of(list: &List) -> Base {
    list.iter().map(|(name, member)| (name.clone(), member.position())).collect()
}

pub(super) fn is_unchanged(copy: &BTreeMap<String, Option<Member>>, base: &Base) -> bool {
    let positions = copy.iter().map(|(name, member)| (name, member.as_ref().map(Member::position)));
    positions.eq(base.iter().map(|(name, position)| (name, Some(*position))))
}

/// The revocation of a member of the last merge whose file is missing.
pub(super) fn removed(name: &str, base: &Base) -> Option<Member> {
    let (enrollment, _, revision) = *base.get(name)?;
    Some(Member { name: name.into(), enrollment, revision, revoked: true, ..Member::default() })
}

/// The record that applies until the next merge, given the `known` one and that of the copy.
pub(super) fn newer(known: Member, copy: Member) -> Member {
    match copy.revision {
        0 if !copy.revoked || is_former(&copy, &known) => known,
        0 => numbered(Member { retired: known.retired.clone(), ..copy }, known.position()),
        _ if copy.position() < known.position() => known,
        _ => copy,
    }
}

/// The list that results from the `stored` one and a `copy`, in which `None` is a corrupt record.
/// It `adopts` the members that an earlier release has added or changed. `pending` has the
/// revocations that commands have written to the copy since its last merge.
pub(super) fn merge(
    stored: &List,
    copy: &BTreeMap<String, Option<Member>>,
    base: Option<&Base>,
    pending: &List,
    adopts: bool,
) -> List {
    let mut merged = stored.clone();
    if let Some(base) = base {
        suspend_missing(&mut merged, copy, base, pending);
    }
    for member in copy.values().flatten().cloned() {
        let known = stored.get(&member.name);
        let had = base.map(|base| base.get(&member.name).copied().unwrap_or_default());
        // An older copy can have a revocation that its base lacks, although it was merged later.
        let is_merged =
            member.revoked && member.revision > 0 && !pending.contains_key(&member.name);
        let member = match (member.revision, had) {
            (1.., _) => member,
            (0, Some(had))
                if let Some(known) = known
                    && (is_former(&member, known) || !(adopts || member.revoked)) =>
            {
                if had.0 != known.enrollment || !may_replace(&member, known) {
                    continue;
                }
                Member { revision: known.revision + 1, ..known.clone().tombstone() }
            }
            (0, Some(had)) if adopts || member.revoked => {
                let retired = known.map(|known| known.retired.clone()).unwrap_or_default();
                numbered(Member { retired, ..member }, had)
            }
            // The first merge after an upgrade.
            (0, None) if adopts && stored.is_empty() => Member { revision: 1, ..member },
            // A copy from before the upgrade, with a member that has been revoked since.
            (0, _) if known.is_none() => Member { revision: 1, ..member.tombstone() },
            (0, _) => continue,
        };
        let member = match known.zip(had) {
            Some((known, had)) if !is_merged && had < known.position().min(member.position()) => {
                resolve_conflict(known, member)
            }
            _ => member,
        };
        if known.is_none_or(|known| known.position() < member.position()) {
            merged.insert(member.name.clone(), member);
        }
    }
    merged
}

/// Suspends the members of `base` that have no file. An earlier release may have revoked them, or
/// the files may be lost.
pub(super) fn suspend_missing(
    list: &mut List,
    copy: &BTreeMap<String, Option<Member>>,
    base: &Base,
    pending: &List,
) {
    for (name, member) in list {
        // A later member of that name is not affected.
        let is_same =
            base.get(name).is_some_and(|had| (had.0, had.1) == (member.enrollment, false));
        if is_same && !member.revoked && !copy.contains_key(name) {
            *member = member.suspension();
            member.suspended.take_if(|_| pending.contains_key(name));
        }
    }
}

/// Applies the revocations that no later record has replaced. `adopted` is the copy, if an earlier
/// release may have changed it.
pub(super) fn add_revocations(
    list: &mut List,
    revoked: &List,
    adopted: Option<&BTreeMap<String, Option<Member>>>,
) {
    for (name, member) in revoked {
        let unnumbered =
            adopted.and_then(|copy| copy.get(name)?.as_ref()).filter(|it| it.revision == 0);
        // An earlier release drops the position of a new invitation.
        let is_invited_again = unnumbered.is_some_and(|it| !is_former(it, member));
        let is_later = list.get(name).is_none_or(|known| known.position() < member.position());
        if is_later && !is_invited_again {
            list.insert(name.clone(), member.clone());
        }
    }
}

/// The members that only a record without a position in the `copy` would admit.
pub(super) fn not_admitted<'a>(
    copy: &'a BTreeMap<String, Option<Member>>,
    merged: &'a List,
) -> impl Iterator<Item = &'a String> {
    let unnumbered = copy.values().flatten().filter(|it| it.revision == 0 && !it.revoked);
    unnumbered.map(|it| &it.name).filter(|name| merged.get(*name).is_some_and(|it| it.revoked))
}

/// The copy's record, or a revocation that supersedes both if one of them revokes an earlier member
/// of the name than the other has admitted.
fn resolve_conflict(known: &Member, copy: Member) -> Member {
    let (earlier, later) =
        if known.position() < copy.position() { (known, &copy) } else { (&copy, known) };
    if earlier.revoked && !later.revoked {
        return Member { revision: later.revision + 1, ..later.clone().tombstone() };
    }
    copy
}

/// Whether a record without a position is that of a member who was revoked or replaced since. One
/// without a credential of its own cannot be told from a new one, so the revocation wins.
fn is_former(member: &Member, known: &Member) -> bool {
    member.credential().map_or(known.revoked || !known.is_external(), |credential| {
        known.retired.contains(credential)
    })
}

/// Whether an earlier release may have revoked the `known` member and invited this one. The new
/// invitation cannot be told from one before the upgrade, so only the revocation counts.
fn may_replace(member: &Member, known: &Member) -> bool {
    let is_retired = member.credential().is_some_and(|it| known.retired.contains(it));
    let is_same = member.credential() == known.credential() && member.rights == known.rights;
    let is_new = member.is_invited() && !member.revoked && !is_retired && !is_same;
    is_new && !known.revoked && !known.is_name_server
}

/// A change by an earlier release, as the successor of the record that it has replaced.
fn numbered(member: Member, (enrollment, was_revoked, revision): Position) -> Member {
    let enrollment = enrollment + u64::from(was_revoked && !member.revoked);
    Member { enrollment, revision: revision + 1, ..member }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The position of the record "a" after a merge, given its positions in the three inputs.
    fn merged(
        stored: Option<Position>,
        copy: Option<Position>,
        base: Option<Position>,
    ) -> Position {
        let member = |(enrollment, revoked, revision)| {
            (
                "a".to_owned(),
                Member { name: "a".into(), enrollment, revoked, revision, ..Member::default() },
            )
        };
        let pending = List::from_iter(copy.map(member).filter(|(_, it)| it.revoked));
        let copy = copy.map(member).map(|(name, member)| (name, Some(member)));
        let base = base.map(|position| Base::from([("a".to_owned(), position)]));
        let stored = List::from_iter(stored.map(member));
        merge(&stored, &BTreeMap::from_iter(copy), base.as_ref(), &pending, true)["a"].position()
    }

    #[test]
    fn revocation_wins_over_renewals_but_not_over_a_new_invitation() {
        let (renewed, revoked, invited) = ((0, false, 9), (0, true, 2), (1, false, 1));
        for (earlier, later) in [((0, false, 1), renewed), (renewed, revoked), (revoked, invited)] {
            assert_eq!(merged(Some(earlier), Some(later), None), later);
            assert_eq!(merged(Some(later), Some(earlier), Some(earlier)), later);
        }
    }

    #[test]
    fn regression_revocation_wins_over_an_invitation_that_did_not_know_of_it() {
        let (member, revoked, invited) = ((0, false, 3), (0, true, 4), (1, false, 1));
        assert_eq!(merged(Some(invited), Some(revoked), Some(member)), (1, true, 2));
        assert_eq!(merged(Some(revoked), Some(invited), Some(member)), (1, true, 2));
        assert_eq!(merged(Some(revoked), Some(invited), Some(revoked)), invited);
        assert_eq!(merged(Some((0, false, 9)), Some(invited), Some(member)), invited);
    }

    #[test]
    fn copy_that_is_merely_old_changes_nothing() {
        let (member, revoked, unnumbered) = ((0, false, 3), (0, true, 4), (0, false, 0));
        assert_eq!(merged(Some(member), None, None), member);
        assert_eq!(merged(Some(member), None, Some((0, true, 1))), member);
        assert_eq!(merged(Some(revoked), Some(unnumbered), None), revoked);
        assert_eq!(merged(Some(revoked), Some(unnumbered), Some(member)), revoked);
    }

    #[test]
    fn changes_by_an_earlier_release_are_adopted() {
        let (member, revoked, unnumbered) = ((0, false, 3), (0, true, 4), (0, false, 0));
        assert_eq!(merged(None, Some(unnumbered), None), (0, false, 1));
        assert_eq!(merged(Some(member), Some(unnumbered), Some(member)), (0, false, 4));
        assert_eq!(merged(Some(member), None, Some(member)), revoked);
    }

    /// The record "a" of an earlier release.
    fn with_token(token: &str) -> Member {
        Member { name: "a".into(), token: Some(token.into()), ..Member::default() }
    }

    /// The result of writing `copy` over a merged copy of `stored`.
    fn overwritten(stored: &Member, copy: Member) -> Member {
        let stored = List::from([("a".to_owned(), stored.clone())]);
        let copy = BTreeMap::from([("a".to_owned(), Some(copy))]);
        merge(&stored, &copy, Some(&base_of(&stored)), &List::new(), true)["a"].clone()
    }

    #[test]
    fn regression_old_record_of_an_earlier_release_readmits_no_revoked_member() {
        let revoked = Member { revision: 4, ..with_token("first").tombstone() };
        assert_eq!(overwritten(&revoked, with_token("first")), revoked);
        let external = Member { name: "a".into(), ..Member::default() };
        assert_eq!(overwritten(&revoked, external), revoked);
        let invited_again = overwritten(&revoked, with_token("second"));
        assert_eq!(invited_again.position(), (1, false, 5));
        assert_eq!(overwritten(&invited_again, with_token("first")), invited_again);
    }
}
