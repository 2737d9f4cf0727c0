//! Remembers the pages that the kernel has received of a file that may be mapped for writing.
//!
//! A store needs no token, so another client can change the rest of its page before the write-back.
//! The token cache may have evicted the page by then.

use crate::cache::{Cache, Scratch};
use crate::content::file::merge::PAGE;
use crate::content::file::outdated::Original;
use crate::handover::{Key, Kind, Table};
use dfs_core::Ino;
use dfs_core::range::Range;
use lru::LruCache;
use siphasher::sip::SipHasher13;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most pages of a file that are kept in memory.
const COPIES_MAX: usize = 4096;

/// The pages by offset, without their unsaved stores.
pub(super) struct MappedPages {
    ino: Ino,
    table: Table,
    all: BTreeMap<u64, Page>,
    copies: LruCache<u64, Vec<u8>>,
    /// The older copies that have found room. Only those with the page's hash are valid.
    evicted: Scratch,
}

struct Page {
    /// The token epoch in which the file had these bytes, if it had.
    epoch: Option<u64>,
    /// Set once the copy is evicted.
    hash: Option<u64>,
}

impl MappedPages {
    pub(super) fn new(ino: Ino, table: &Table, cache: &Arc<Cache>) -> MappedPages {
        let inherited = table.keys(Kind::MappedPage, ino.0).into_iter();
        let all =
            inherited.map(|key| (key.2, Page { epoch: None, hash: table.get(key) })).collect();
        let (copies, evicted) = (LruCache::unbounded(), Scratch::new(cache));
        MappedPages { ino, table: table.clone(), all, copies, evicted }
    }

    /// Tells a successor that these pages may have been committed.
    pub(super) fn begin_commit(&self, offset: u64, pages: &[u8]) {
        for (at, page) in (offset..).step_by(PAGE).zip(pages.chunks(PAGE)) {
            self.table.put(Key(Kind::StoredPage, self.ino.0, at), || hash(page));
        }
    }

    /// Records what the kernel has read or written back.
    pub(super) fn record(&mut self, offset: u64, pages: &[u8], epoch: Option<u64>) {
        for (at, page) in (offset..).step_by(PAGE).zip(pages.chunks(PAGE)) {
            self.table.put(Key(Kind::MappedPage, self.ino.0, at), || hash(page));
            self.table.remove(Key(Kind::StoredPage, self.ino.0, at));
            self.all.insert(at, Page { epoch, hash: None });
            self.copies.put(at, padded(page));
            if self.copies.len() > COPIES_MAX
                && let Some((at, copy)) = self.copies.pop_lru()
            {
                self.all.entry(at).and_modify(|page| page.hash = Some(hash(&copy)));
                if let Err(error) = self.evicted.write(at, &copy) {
                    tracing::debug!(ino = %self.ino, %error, "cannot keep a mapped page");
                }
            }
        }
    }

    /// Whether another client can have changed one of these pages.
    pub(super) fn may_be_outdated(&self, offset: u64, len: u64, epoch: u64) -> bool {
        self.all.range(offset..offset + len).any(|(_, page)| page.epoch != Some(epoch))
    }

    /// The kernel's bytes where the file has `current`, in whole pages.
    pub(super) fn originals(&mut self, offset: u64, current: &[u8]) -> Vec<Original> {
        let pages = (offset..).step_by(PAGE).zip(current.chunks(PAGE));
        pages.flat_map(|(at, current)| self.original(at, current)).collect()
    }

    fn original(&mut self, at: u64, current: &[u8]) -> Vec<Original> {
        if let Some(copy) = self.copies.peek(&at) {
            return copy.iter().copied().map(Original::Outdated).collect();
        }
        let known = self.all.get(&at).and_then(|page| page.hash);
        let stored = self.table.get(Key(Kind::StoredPage, self.ino.0, at));
        if known.is_some() && ![known, stored].contains(&Some(hash(current))) {
            let copy = self.evicted.read(Range::of_len(at, PAGE as u64)).ok();
            return match copy.filter(|copy| stored.is_none() && Some(hash(copy)) == known) {
                Some(copy) => copy.into_iter().map(Original::Outdated).collect(),
                None => vec![Original::Unknown; PAGE],
            };
        }
        if stored.is_some() {
            // The next commit replaces that hash.
            self.record(at, current, None);
        }
        vec![Original::Current; PAGE]
    }
}

impl Drop for MappedPages {
    fn drop(&mut self) {
        for kind in [Kind::MappedPage, Kind::StoredPage] {
            self.table
                .keys(kind, self.ino.0)
                .into_iter()
                .for_each(|key| self.table.remove_later(key));
        }
    }
}

fn padded(page: &[u8]) -> Vec<u8> {
    [page, &[0; PAGE][page.len()..]].concat()
}

/// A CRC would miss every change of a record that ends with its own CRC.
fn hash(page: &[u8]) -> u64 {
    SipHasher13::new().hash(&padded(page))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(limit: usize) -> (tempfile::TempDir, Arc<Cache>) {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), limit as u64).unwrap();
        (dir, Arc::new(cache))
    }

    #[test]
    fn successor_accepts_a_page_with_or_without_an_interrupted_commit() {
        let (_dir, cache) = cache(PAGE);
        for (current, expected) in
            [(b"old", Original::Current), (b"own", Original::Current), (b"new", Original::Unknown)]
        {
            let table = Table::open(tempfile::tempfile().unwrap()).unwrap();
            let mut killed = MappedPages::new(Ino(2), &table, &cache);
            killed.record(0, b"old", Some(0));
            killed.begin_commit(0, b"own");
            let mut successor = MappedPages::new(Ino(2), &table, &cache);
            assert!(successor.may_be_outdated(0, 3, 0));
            assert_eq!(successor.originals(0, current)[0], expected);
        }
    }

    #[test]
    fn regression_page_that_leaves_memory_is_kept_if_the_cache_has_room() {
        for (limit, expected) in [(2 * PAGE, Original::Outdated(b'o')), (PAGE, Original::Unknown)] {
            let (_dir, cache) = cache(limit);
            let mut pages = MappedPages::new(Ino(2), &Table::default(), &cache);
            pages.record(0, b"old", Some(1));
            assert_eq!([1, 2].map(|epoch| pages.may_be_outdated(0, 3, epoch)), [false, true]);
            assert_eq!(pages.originals(0, b"new")[0], Original::Outdated(b'o'));
            pages.record(PAGE as u64, &vec![0; COPIES_MAX * PAGE], Some(1));
            assert_eq!(pages.originals(0, b"new")[0], expected);
            assert_eq!(pages.originals(0, b"old\0")[0], Original::Current);
        }
    }
}
