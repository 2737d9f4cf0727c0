//! Which clients have recently changed the content, entries or names of each inode. Does no I/O.

use dfs_core::{Fence, Ino, Seq};
use lru::LruCache;

const RECORDS_MAX: usize = 65_536;

/// The ID of a mount, which outlasts its sessions; `None` for any other client.
pub(crate) type Author = Option<[u8; 16]>;

#[derive(Clone, Copy, Default)]
struct Record {
    author: Author,
    /// The last change by `author`.
    own: Seq,
    /// The last change by anybody else.
    others: Seq,
    /// `author` has proven that it knows the changes before this record.
    is_complete: bool,
}

/// The changes since the server's start, for a bounded number of inodes.
pub(crate) struct Authors {
    records: LruCache<Ino, Record>,
    /// All later changes are recorded.
    horizon: Seq,
}

impl Authors {
    pub(crate) fn new(now: Seq) -> Authors {
        Authors { records: LruCache::unbounded(), horizon: now }
    }

    /// Records a change. `now` is the last sequence number that was issued.
    pub(crate) fn changed(&mut self, ino: Ino, author: Author, now: Seq) {
        let record = self.record(ino, Record::default());
        if record.author != author {
            *record = Record { author, others: record.own, ..Record::default() };
        }
        record.own = now;
    }

    /// Records that a mount's copy of the file has turned out to be current.
    pub(crate) fn rescued(&mut self, ino: Ino, author: Author) {
        let record = self.record(ino, Record { author, ..Record::default() });
        record.is_complete |= record.author == author;
    }

    fn record(&mut self, ino: Ino, new: Record) -> &mut Record {
        if self.records.len() >= RECORDS_MAX
            && !self.records.contains(&ino)
            && let Some((_, oldest)) = self.records.pop_lru()
        {
            self.horizon = self.horizon.max(oldest.own);
        }
        self.records.get_or_insert_mut(ino, || new)
    }

    /// Whether the last change of the inode is known to be mine, and later than `fence`.
    pub(crate) fn is_last(&self, ino: Ino, me: Author, fence: Fence) -> bool {
        self.records.peek(&ino).is_some_and(|it| it.author == me && it.own.0 >= fence.0.max(1))
    }

    /// Whether another client has changed the inode since `fence` was issued, if that is known.
    pub(crate) fn has_other(&self, ino: Ino, me: Author, fence: Fence, now: Seq) -> Option<bool> {
        // A restored server can be behind the one that has issued the fence.
        let since = Seq(if fence.0 <= now.0 { fence.0.max(1) } else { 1 });
        let (other, is_complete) = match self.records.peek(&ino) {
            Some(record) if record.author == me => (record.others, record.is_complete),
            Some(record) => (record.own, false),
            None => (Seq(0), false),
        };
        (other >= since || is_complete || since > self.horizon).then_some(other >= since)
    }

    /// The inodes that other clients have changed since `since`, if all of them are known.
    pub(crate) fn changed_by_others(&self, me: Author, since: Seq, now: Seq) -> Option<Vec<Ino>> {
        let last_other = |it: &Record| if it.author == me { it.others } else { it.own };
        let changed = self.records.iter().filter(|(_, record)| last_other(record) >= since);
        (self.horizon < since && since <= now).then(|| changed.map(|(ino, _)| *ino).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Author = Some([1; 16]);
    const B: Author = Some([2; 16]);
    const FILE: Ino = Ino(1);

    fn has_other(all: &Authors, fence: u64) -> Option<bool> {
        all.has_other(FILE, A, Fence(fence), Seq(100))
    }

    #[test]
    fn own_changes_neither_count_nor_hide_those_of_others() {
        let mut all = Authors::new(Seq(10));
        all.changed(FILE, A, Seq(30));
        assert_eq!(has_other(&all, 20), Some(false));
        for (author, now) in [(B, 40), (None, 40), (A, 50), (A, 60)] {
            all.changed(FILE, author, Seq(now));
            all.rescued(FILE, A);
            assert_eq!([5, 40, 200].map(|fence| has_other(&all, fence)), [Some(true); 3]);
            assert_eq!(has_other(&all, 41), Some(false));
            assert_eq!(
                [now, now + 1].map(|at| all.is_last(FILE, A, Fence(at))),
                [author == A, false]
            );
        }
    }

    #[test]
    fn changes_of_others_are_listed_only_if_none_can_be_missing() {
        let mut all = Authors::new(Seq(10));
        for (ino, author, now) in [(1, B, 15), (2, A, 30), (3, B, 30), (3, A, 40)] {
            all.changed(Ino(ino), author, Seq(now));
        }
        let since = |seq| all.changed_by_others(A, Seq(seq), Seq(100));
        assert_eq!([10, 20, 31, 200].map(since), [None, Some(vec![Ino(3)]), Some(vec![]), None]);
    }

    #[test]
    fn changes_before_a_start_or_an_eviction_are_unknown_until_a_rescue() {
        let mut all = Authors::new(Seq(10));
        assert_eq!([5, 20, 200].map(|fence| has_other(&all, fence)), [None, Some(false), None]);
        (0..10 * RECORDS_MAX as u64).for_each(|n| all.changed(Ino(FILE.0 + n), B, Seq(30)));
        assert_eq!([30, 31].map(|fence| has_other(&all, fence)), [None, Some(false)]);
        all.rescued(FILE, A);
        all.changed(FILE, A, Seq(40));
        assert_eq!((has_other(&all, 5), all.records.len()), (Some(false), RECORDS_MAX));
    }
}
