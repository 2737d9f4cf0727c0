//! A store's record of an item, and the rule for merging records. [`merged`] takes the maximum, so
//! stores converge regardless of the order or repetition of messages.

use std::collections::BTreeMap;

/// A replica or a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaRecord {
    /// The version number, which decides how long the record is kept ([`Clock`](super::Clock)).
    pub version: u64,
    /// It was deleted.
    pub tombstone: bool,
    /// The number with which a file was written; 0 for an object, which is immutable. A tombstone
    /// deletes everything written with this number or a lower one.
    pub born: u64,
}

/// The records of an item, by store address.
pub type Holders = BTreeMap<String, ReplicaRecord>;

impl ReplicaRecord {
    /// Grows with each write and deletion, but not with a renewal.
    pub fn age(&self) -> (u64, bool) {
        (self.born, self.tombstone)
    }

    /// Whether its store's watermark applies to it. That holds for every object, and for a file
    /// from its first renewal on, so a file that the leader never accepted still expires.
    pub fn is_covered(&self) -> bool {
        !self.tombstone && self.version > self.born
    }

    /// Its version on a store with this watermark.
    pub fn version_under(&self, watermark: u64) -> u64 {
        if self.is_covered() { self.version.max(watermark) } else { self.version }
    }
}

/// The record after receiving `new`; `None` if `new` is superseded or below `minver`.
pub fn merged(
    has: Option<ReplicaRecord>,
    new: ReplicaRecord,
    minver: u64,
) -> Option<ReplicaRecord> {
    if new.version < minver {
        return None;
    }
    let Some(has) = has else { return Some(new) };
    (new.age() >= has.age())
        .then_some(ReplicaRecord { version: new.version.max(has.version), ..new })
}

/// The newer of two records of the same item.
pub fn later(a: Option<ReplicaRecord>, b: Option<ReplicaRecord>) -> Option<ReplicaRecord> {
    a.into_iter().chain(b).max_by_key(|held| (held.age(), held.version))
}

/// The newest record among an item's holders.
pub fn newest(holders: &Holders) -> Option<ReplicaRecord> {
    holders.values().fold(None, |newest, held| later(newest, Some(*held)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_held() -> impl Strategy<Value = ReplicaRecord> {
        (1..6u64, any::<bool>(), 0..4u64).prop_map(|(more, tombstone, born)| ReplicaRecord {
            version: born + more,
            tombstone,
            born,
        })
    }

    fn all(report: &[ReplicaRecord]) -> Option<ReplicaRecord> {
        report.iter().fold(None, |has, new| merged(has, *new, 0).or(has))
    }

    proptest! {
        #[test]
        fn merge_order_does_not_matter(mut told in prop::collection::vec(any_held(), 1..6)) {
            let age = |held: Option<ReplicaRecord>| held.map(|held| held.age());
            let once = all(&told);
            told.reverse();
            prop_assert_eq!(age(once), age(all(&told)));
            told.extend_from_within(..);
            prop_assert_eq!(age(once), age(all(&told)));
        }
    }

    #[test]
    fn watermark_covers_objects_and_renewed_files() {
        let under =
            |version, tombstone, born| ReplicaRecord { version, tombstone, born }.version_under(9);
        assert_eq!((under(1, false, 0), under(12, false, 0)), (9, 12), "objects");
        assert_eq!((under(4, false, 4), under(5, false, 4)), (4, 9), "files");
        assert_eq!(under(5, true, 4), 5, "a tombstone");
    }

    #[test]
    fn deletion_wins_over_what_was_written_before_it() {
        let copy = |version, born| ReplicaRecord { version, tombstone: false, born };
        let deleted = |version, born| ReplicaRecord { version, tombstone: true, born };
        let merge = |has, new| merged(Some(has), new, 3);
        assert_eq!(merge(copy(5, 5), deleted(5, 5)), Some(deleted(5, 5)));
        assert_eq!(
            merge(copy(9, 5), deleted(5, 5)),
            Some(deleted(9, 5)),
            "a renewal does not outlive a deletion"
        );
        assert_eq!(merge(deleted(5, 5), copy(9, 5)), None);
        assert_eq!(merge(deleted(5, 5), copy(6, 6)), Some(copy(6, 6)), "written again");
        assert_eq!(merge(copy(6, 6), deleted(5, 5)), None);
        assert_eq!(merge(copy(4, 0), deleted(3, 3)), Some(deleted(4, 3)), "an object");
        assert_eq!(merge(copy(4, 4), deleted(2, 9)), None, "below minver");
    }
}
