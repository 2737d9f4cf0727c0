//! A map of inodes in LRU order that knows the memory of its values.

use dfs_core::Ino;
use lru::LruCache;
use std::sync::atomic::{AtomicU64, Ordering};

/// The list links, the hash table slot and the allocator's rounding of one entry, in bytes.
const OVERHEAD: usize = 96;

/// Orders the uses of entries across tables.
static USES: AtomicU64 = AtomicU64::new(1);

/// A value that owns further memory.
pub(super) trait HeapSize {
    /// An estimate of that memory. It is computed after each change.
    fn heap_bytes(&self) -> usize;
}

struct Slot<V> {
    value: V,
    last_use: u64,
}

/// `get` counts as a use, and `peek` does not.
pub(super) struct Table<V> {
    slots: LruCache<Ino, Slot<V>>,
    heap_bytes: usize,
    /// The value that was last borrowed mutably, and its share of `heap_bytes`.
    borrowed: Option<(Ino, usize)>,
}

impl<V> Default for Table<V> {
    fn default() -> Table<V> {
        Table { slots: LruCache::unbounded(), heap_bytes: 0, borrowed: None }
    }
}

impl<V: HeapSize + Default> Table<V> {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// The estimated memory of all entries.
    pub(super) fn bytes(&mut self) -> usize {
        self.measure_borrowed();
        self.heap_bytes + self.len() * (size_of::<Slot<V>>() + OVERHEAD)
    }

    pub(super) fn contains(&self, ino: &Ino) -> bool {
        self.slots.contains(ino)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Ino, &V)> {
        self.slots.iter().map(|(ino, slot)| (ino, &slot.value))
    }

    /// The least recently used entry: the number of its last use, and its inode.
    pub(super) fn oldest(&self) -> Option<(u64, Ino)> {
        self.slots.peek_lru().map(|(ino, slot)| (slot.last_use, *ino))
    }

    pub(super) fn peek(&self, ino: &Ino) -> Option<&V> {
        Some(&self.slots.peek(ino)?.value)
    }

    pub(super) fn get(&mut self, ino: &Ino) -> Option<&V> {
        Some(self.slots.get_mut(ino)?.touch())
    }

    pub(super) fn peek_mut(&mut self, ino: &Ino) -> Option<&mut V> {
        self.measure_borrowed();
        let value = &mut self.slots.peek_mut(ino)?.value;
        self.borrowed = Some((*ino, value.heap_bytes()));
        Some(value)
    }

    pub(super) fn get_mut(&mut self, ino: &Ino) -> Option<&mut V> {
        self.measure_borrowed();
        let value = self.slots.get_mut(ino)?.touch();
        self.borrowed = Some((*ino, value.heap_bytes()));
        Some(value)
    }

    /// Inserts a default value, which must own no memory, if there is none.
    pub(super) fn get_or_default(&mut self, ino: Ino) -> &mut V {
        self.measure_borrowed();
        let new = || Slot { value: V::default(), last_use: 0 };
        let value = self.slots.get_or_insert_mut(ino, new).touch();
        self.borrowed = Some((ino, value.heap_bytes()));
        value
    }

    pub(super) fn pop(&mut self, ino: &Ino) -> Option<V> {
        self.measure_borrowed();
        let value = self.slots.pop(ino)?.value;
        self.heap_bytes -= value.heap_bytes();
        Some(value)
    }

    /// Makes an entry the most recently used.
    pub(super) fn promote(&mut self, ino: &Ino) {
        self.get(ino);
    }

    /// Makes an entry the least recently used.
    pub(super) fn demote(&mut self, ino: &Ino) {
        if let Some(slot) = self.slots.peek_mut(ino) {
            slot.last_use = 0;
            self.slots.demote(ino);
        }
    }

    fn measure_borrowed(&mut self) {
        if let Some((ino, before)) = self.borrowed.take() {
            self.heap_bytes = self.heap_bytes - before + self.peek(&ino).map_or(0, V::heap_bytes);
        }
    }

    /// Whether the running total equals a recount.
    #[cfg(test)]
    pub(super) fn is_consistent(&mut self) -> bool {
        self.measure_borrowed();
        self.heap_bytes == self.iter().map(|(_, value)| value.heap_bytes()).sum::<usize>()
    }
}

impl<V> Slot<V> {
    fn touch(&mut self) -> &mut V {
        self.last_use = USES.fetch_add(1, Ordering::Relaxed);
        &mut self.value
    }
}
