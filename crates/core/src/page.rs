//! Splits a sorted list that keeps changing into pages of bounded size.
//!
//! A page starts at a sort key, not at an index, so an entry that exists throughout a listing
//! appears exactly once.

use crate::limits::ADMIN_PAGE_BYTES;

/// The sort key of an entry. Entries with the same key are on the same page.
pub type Key = (u64, u64);

/// Selects a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// Entries with a lower key are skipped.
    pub start: Key,
    /// The page ends at the first new key after it has reached this size.
    pub max_bytes: usize,
}

/// A part of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// In the order of their keys.
    pub entries: Vec<T>,
    /// The start of the next page; `None` on the last page.
    pub next: Option<Key>,
}

impl PageRequest {
    /// A page of the usual size.
    pub fn at(start: Key) -> PageRequest {
        PageRequest { start, max_bytes: ADMIN_PAGE_BYTES }
    }

    /// Takes the page from entries that are sorted by key.
    pub fn select<T>(
        self,
        sorted: impl Iterator<Item = (Key, T)>,
        size: impl Fn(&T) -> usize,
    ) -> Page<T> {
        let (mut entries, mut bytes, mut last) = (Vec::new(), 0, None);
        for (key, entry) in sorted.skip_while(|(key, _)| *key < self.start) {
            if bytes >= self.max_bytes && last.is_some_and(|last| last != key) {
                return Page { entries, next: Some(key) };
            }
            bytes += size(&entry);
            last = Some(key);
            entries.push(entry);
        }
        Page { entries, next: None }
    }
}

#[test]
fn pages_keep_equal_keys_together_and_survive_removals() {
    let page = |start, list: &[u64]| {
        let sorted = list.iter().map(|&n| ((n, 0), n));
        let page = PageRequest { start, max_bytes: 20 }.select(sorted, |_| 10);
        (page.entries, page.next)
    };
    assert_eq!(page((0, 0), &[1, 2, 2, 3, 4, 5]), (vec![1, 2, 2], Some((3, 0))));
    assert_eq!(page((3, 0), &[2, 4, 5]), (vec![4, 5], None));
    assert_eq!(page((6, 0), &[2, 4, 5]), (vec![], None));
}
