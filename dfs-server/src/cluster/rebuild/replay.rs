//! Decides what a segment of the log contributes, when records and segments are applied in the
//! order of their versions.

use crate::cluster::log::{PREVIOUS, START};
use crate::nameserver::committer::changed_groups::{GROUP, MEMBERS_GROUP};
use crate::storage::metadata::Batch;
use dfs_core::Ino;
use std::collections::BTreeMap;

pub struct Replay {
    /// The version of each group's record.
    records: BTreeMap<u64, u64>,
    /// The version of each segment's predecessor.
    previous: BTreeMap<u64, u64>,
    /// The version below which the newest segment says that no segment is needed.
    start: u64,
}

impl Replay {
    pub fn new(records: BTreeMap<u64, u64>) -> Replay {
        Replay { records, previous: BTreeMap::new(), start: 0 }
    }

    /// Leaves out the rows of groups with a later record, which may no longer have them.
    pub fn segment(&mut self, version: u64, mut rows: Batch) -> Batch {
        let number = |name| rows.numbers.get(name).copied().unwrap_or(0);
        self.previous.insert(version, number(PREVIOUS));
        self.start = number(START);
        let is_newest = |group| self.records.get(&group).is_none_or(|record| *record < version);
        let applies = |ino: &Ino| is_newest(ino.0 / GROUP);
        rows.inodes.retain(|ino, _| applies(ino));
        rows.xattrs.retain(|(ino, _), _| applies(ino));
        rows.stripes.retain(|(ino, _), _| applies(ino));
        rows.records.retain(|_, _| is_newest(MEMBERS_GROUP));
        // Such an entry has still replaced what had its name.
        for entry in rows.dentries.values_mut() {
            entry.take_if(|entry| !applies(&entry.ino));
        }
        rows
    }

    /// Whether a segment that is needed was not applied.
    pub fn has_gap(&self) -> bool {
        let is_needed = |version: &&u64| **version >= self.start.max(1);
        self.previous.values().filter(is_needed).any(|version| !self.previous.contains_key(version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::metadata::suite;

    fn segment(previous: u64, start: u64) -> Batch {
        let numbers = [(PREVIOUS.into(), previous), (START.into(), start)].into();
        Batch { numbers, ..suite::whole_tree() }
    }

    #[test]
    fn segment_changes_only_groups_whose_record_is_older() {
        let mut replay = Replay::new([(0, 20)].into());
        let (earlier, later) =
            (replay.segment(10, segment(0, 5)), replay.segment(30, segment(10, 5)));
        assert!(
            earlier.inodes.is_empty() && earlier.stripes.is_empty() && earlier.xattrs.is_empty()
        );
        assert!(!earlier.dentries.is_empty() && earlier.dentries.values().all(Option::is_none));
        let whole = suite::whole_tree();
        assert_eq!((later.inodes, later.dentries), (whole.inodes, whole.dentries));
    }

    #[test]
    fn missing_segment_is_a_gap_until_the_records_replace_it() {
        let mut replay = Replay::new(BTreeMap::new());
        replay.segment(10, segment(0, 5));
        assert!(!replay.has_gap());
        replay.segment(30, segment(20, 5));
        assert!(replay.has_gap());
        replay.segment(40, segment(30, 25));
        assert!(!replay.has_gap());
    }
}
