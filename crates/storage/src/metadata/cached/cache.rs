//! An LRU cache that refuses the results of reads that a commit has overtaken.

use lru::LruCache;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Keys share this many records of their last change. A collision only costs a store read.
const SLOTS: usize = 4096;

/// The cached rows of one table, bounded by their total weight.
pub(super) struct Cache<K, V> {
    rows: LruCache<K, V>,
    weigh: fn(&V) -> usize,
    weight: usize,
    weight_max: usize,
    /// For each slot, the number of the last commit that began to change one of its keys.
    changed: Vec<u64>,
}

impl<K: Eq + Hash, V> Cache<K, V> {
    pub fn new(weight_max: usize, weigh: fn(&V) -> usize) -> Cache<K, V> {
        Cache { rows: LruCache::unbounded(), weigh, weight: 0, weight_max, changed: vec![0; SLOTS] }
    }

    pub fn get(&mut self, key: &K) -> Option<&V> {
        self.rows.get(key)
    }

    /// Removes a row that commit number `commit` is about to change.
    pub fn evict(&mut self, key: &K, commit: u64) -> Option<V> {
        self.changed[slot(key)] = commit;
        let old = self.rows.pop(key);
        self.weight -= old.as_ref().map_or(0, self.weigh);
        old
    }

    /// Caches the current value of a row.
    pub fn put(&mut self, key: K, value: V) {
        self.weight += (self.weigh)(&value);
        self.weight -= self.rows.put(key, value).as_ref().map_or(0, self.weigh);
        while self.weight > self.weight_max
            && let Some((_, oldest)) = self.rows.pop_lru()
        {
            self.weight -= (self.weigh)(&oldest);
        }
    }

    /// Caches the result of a read that began when `ended` commits had ended, unless a later commit
    /// may have changed the row.
    pub fn put_read(&mut self, key: K, value: V, ended: u64) {
        if self.changed[slot(&key)] <= ended {
            self.put(key, value);
        }
    }
}

fn slot(key: &impl Hash) -> usize {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish() as usize % SLOTS
}

#[test]
fn cache_drops_the_oldest_rows_beyond_its_weight() {
    let mut cache = Cache::new(10, |weight: &usize| *weight);
    for (key, weight) in [(1, 4), (2, 9), (2, 3), (3, 3), (4, 4)] {
        cache.put(key, weight);
    }
    assert_eq!([1, 2, 3, 4].map(|key| cache.get(&key).is_some()), [false, true, true, true]);
    assert_eq!((cache.evict(&4, 1), cache.weight), (Some(4), 6));
}
