//! Remembers where the store has no past rows. Reading an old tree asks for the past of every inode
//! on every path, and most have none.

use crate::metadata::past::{PAST_KEYS, is_past};
use crate::metadata::{Batch, Record};
use std::collections::BTreeMap;

/// Beyond this many gaps, all are forgotten.
const GAPS_MAX: usize = 32 * 1024;
/// The largest value that is remembered.
const VALUE_MAX: usize = 512;

/// Ranges of keys without records, by the key that follows them.
#[derive(Default)]
pub(super) struct Gaps {
    by_end: BTreeMap<Vec<u8>, Gap>,
    /// The number of the last commit that began to change past rows.
    changed: u64,
}

struct Gap {
    start: Vec<u8>,
    /// The value of the record that follows, if it is known.
    next: Option<Vec<u8>>,
}

impl Gaps {
    /// The result of a read, if it is known.
    pub fn get(&self, from: &[u8], to: &[u8], limit: usize) -> Option<Vec<Record>> {
        let (end, gap) = self.around(from)?;
        if &end[..] >= to {
            return Some(Vec::new());
        }
        gap.next.clone().filter(|_| limit == 1).map(|value| vec![(end.clone(), value)])
    }

    fn around(&self, key: &[u8]) -> Option<(&Vec<u8>, &Gap)> {
        self.by_end.range(key.to_vec()..).next().filter(|(_, gap)| &gap.start[..] <= key)
    }

    /// Remembers the first past row from `start` on, which was read after `ended` commits.
    pub fn put(&mut self, start: &[u8], next: Option<&Record>, ended: u64) {
        if self.changed > ended {
            return;
        }
        if self.by_end.len() == GAPS_MAX {
            self.by_end.clear();
        }
        let end = next.map_or(PAST_KEYS.end, |(key, _)| key);
        let next = next.map(|(_, value)| value).filter(|value| value.len() <= VALUE_MAX).cloned();
        let gap = Gap { start: start.to_vec(), next };
        let known = &mut self.by_end.entry(end.to_vec()).or_insert(gap).start;
        if start < &known[..] {
            *known = start.to_vec();
        }
    }

    /// Forgets what commit number `commit` is about to change.
    pub fn evict(&mut self, batch: &Batch, commit: u64) {
        for key in batch.records.keys().filter(|key| is_past(key)) {
            self.changed = commit;
            if let Some(end) = self.around(key).map(|(end, _)| end.clone()) {
                self.by_end.remove(&end);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::metadata::cached::CachedStore;
    use crate::metadata::{Batch, Durability, MemoryStore, MetaStore, Read};
    use dfs_core::Seq;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn cached_reads_equal_those_of_the_store(
            steps in prop::collection::vec((0..4_usize, 0..12_u8, 0..12_u8), 1..200)
        ) {
            let cached = CachedStore::new(MemoryStore::new());
            for (seq, (verb, a, b)) in (1..).zip(steps) {
                if verb == 0 {
                    let mut batch = Batch::default();
                    let value = (b % 2 == 0).then(|| vec![b; usize::from(b) * 100]);
                    batch.records.insert(vec![b'h', a], value);
                    cached.commit(0, Seq(seq), &batch, Durability::Strict).unwrap();
                    continue;
                }
                let (from, to, limit) = ([b'h', a.min(b)], [b'h', a.max(b)], verb.div_ceil(2));
                let expected = cached.store.records(&from, &to, limit).unwrap();
                prop_assert_eq!(cached.records(&from, &to, limit).unwrap(), expected);
            }
        }
    }

    #[test]
    fn one_read_shows_that_no_later_inode_has_a_past() {
        let cached = CachedStore::new(MemoryStore::new());
        assert_eq!(cached.records(b"h1", b"h2", 1).unwrap(), []);
        assert_eq!(cached.rows().gaps.get(b"h7", b"h8", 64), Some(Vec::new()));
    }
}
