//! Marks the groups of inodes whose copy in the file stores is outdated.
//!
//! A mark is a record in the batch of the first change of its group, so the next leader knows
//! exactly what to copy. Marks belong to a round. The writer of the copy ends a round, copies its
//! groups and deletes its marks, and so never deletes the mark of a later change.

use crate::storage::metadata::Batch;
use crate::storage::metadata::records::Table;
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The number of inodes in a group.
pub const GROUP: u64 = 64;
/// The group whose copy also holds the member list.
pub const MEMBERS_GROUP: u64 = 0;

/// The marks of the current round. It marks nothing until it is started.
#[derive(Debug, Default)]
pub struct ChangedGroups(Mutex<Option<Round>>);

#[derive(Debug)]
struct Round {
    /// Its upper half is the leader epoch.
    number: u64,
    /// The keys of the committed marks.
    marks: BTreeSet<Vec<u8>>,
}

impl ChangedGroups {
    /// Begins the first round of a leader.
    pub fn start(&self, epoch: u16) {
        *self.0.lock() = Some(Round { number: u64::from(epoch) << 32, marks: BTreeSet::new() });
    }

    /// Whether the current round has no mark.
    pub fn is_empty(&self) -> bool {
        self.0.lock().as_ref().is_none_or(|round| round.marks.is_empty())
    }

    /// Begins the next round. Returns the key before which all marks of earlier rounds sort. A
    /// batch that is being committed may still add to those.
    pub fn end_round(&self) -> Vec<u8> {
        let mut round = self.0.lock();
        let number = round.as_ref().map_or(0, |round| round.number + 1);
        *round = Some(Round { number, marks: BTreeSet::new() });
        Table::ChangedGroup.key(&[number])
    }

    /// Adds the marks that a batch needs.
    pub(super) fn mark(&self, batch: &mut Batch) {
        let Some(round) = &*self.0.lock() else { return };
        let keys = groups_of(batch).into_iter();
        let keys = keys.map(|group| Table::ChangedGroup.key(&[round.number, group]));
        let new = keys.filter(|key| !round.marks.contains(key));
        batch.records.extend(new.map(|key| (key, Some(Vec::new()))));
    }

    pub(super) fn committed(&self, batch: &Batch) {
        let Some(round) = &mut *self.0.lock() else { return };
        let marks = batch.records.iter();
        let marks = marks.filter(|(key, value)| Table::ChangedGroup.has(key) && value.is_some());
        round.marks.extend(marks.map(|(key, _)| key.clone()));
    }
}

/// An entry belongs to the group of the inode that it names. Its removal changes that inode too.
fn groups_of(batch: &Batch) -> BTreeSet<u64> {
    let inos = (batch.inodes.keys())
        .chain(batch.dentries.values().flatten().map(|entry| &entry.ino))
        .chain(batch.xattrs.keys().map(|(ino, _)| ino))
        .chain(batch.stripes.keys().map(|(ino, _)| ino));
    let has_members = batch.records.keys().any(|key| Table::Member.has(key));
    inos.map(|ino| ino.0 / GROUP).chain(has_members.then_some(MEMBERS_GROUP)).collect()
}

#[test]
fn group_is_marked_until_a_batch_of_the_round_has_been_committed() {
    let groups = ChangedGroups::default();
    let change = || {
        let inodes = [(dfs_core::Ino(3 * GROUP), None)].into();
        let mut batch = Batch { inodes, ..Batch::default() };
        groups.mark(&mut batch);
        batch
    };
    assert!(change().records.is_empty(), "a single server marks nothing");
    groups.start(1);
    let (failed, first) = (change(), change());
    assert_eq!((failed.records.len(), &failed.records), (1, &first.records));
    groups.committed(&first);
    assert!(change().records.is_empty() && !groups.is_empty());
    let end = groups.end_round();
    let is_earlier = |batch: Batch| Vec::from_iter(batch.records.into_keys().map(|key| key < end));
    assert_eq!((is_earlier(first), is_earlier(change())), (vec![true], vec![false]));
}
