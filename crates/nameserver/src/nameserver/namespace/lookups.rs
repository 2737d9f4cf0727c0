//! Which inodes each session has looked up (`docs/admin/security.md`).
//!
//! A descriptor stays usable when its path becomes inaccessible or is removed, even across a
//! restart, so the record is durable. It is a bitmap per session, in pages that are stored among
//! the session's replies and deleted with them. Memory holds a bounded write-back cache of the
//! pages. Modified pages are committed with the next change, which may be the one that blocks a
//! path, or at the next session renewal. No request waits for them.
//!
//! Lock order: the machines, then this lock.

use crate::nameserver::state::machines::Machines;
use crate::storage::metadata::{Batch, Read};
use dfs_core::{Ino, OpId, Result, SessionId};
use lru::LruCache;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard};

/// Page `n` is stored under this operation number plus `n`. Clients may not use these numbers.
pub(super) const FIRST_PAGE: OpId = OpId(1 << 62);
const PAGE_BYTES: usize = 128;
const PAGE_INODES: u64 = 8 * PAGE_BYTES as u64;
/// Cached pages of all sessions: about 13 MiB.
const CACHED_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not 0");
/// This many modified pages are committed without waiting for a change or a renewal.
const SAVE_AT: usize = 1024;
/// Modified pages while the store fails. Lookups on further pages are only cached.
const MODIFIED_MAX: usize = 65_536;

type Key = (SessionId, OpId);
type Page = [u8; PAGE_BYTES];

/// The cache of pages.
#[derive(Clone)]
pub(super) struct Lookups(Arc<Mutex<Pages>>);

struct Pages {
    cached: LruCache<Key, Page>,
    /// Newer than the store; never evicted.
    modified: BTreeMap<Key, Page>,
    /// Modified since they were last queued for a commit.
    unqueued: BTreeSet<Key>,
}

/// Pages that are queued for a commit.
pub(super) struct PendingPages {
    lookups: Lookups,
    pages: Vec<(Key, Page)>,
}

/// The page, byte and bit of an inode.
fn position(sid: SessionId, ino: Ino) -> (Key, usize, u8) {
    let (page, bit) = (ino.0 / PAGE_INODES, ino.0 % PAGE_INODES);
    ((sid, OpId(FIRST_PAGE.0 + page)), bit as usize / 8, 1 << (bit % 8))
}

impl Default for Lookups {
    fn default() -> Lookups {
        let (modified, unqueued) = Default::default();
        // `new` would allocate the whole table, also on a server that never needs it.
        let mut cached = LruCache::unbounded();
        cached.resize(CACHED_MAX);
        Lookups(Arc::new(Mutex::new(Pages { cached, modified, unqueued })))
    }
}

impl Pages {
    fn get(&mut self, key: Key) -> Option<Page> {
        self.modified.get(&key).or_else(|| self.cached.get(&key)).copied()
    }
}

impl Lookups {
    fn pages(&self) -> MutexGuard<'_, Pages> {
        self.0.lock().expect("no panic under this lock")
    }

    /// The current page, and the lock that keeps it current.
    fn load(&self, store: &dyn Read, key: Key) -> Result<(Page, MutexGuard<'_, Pages>)> {
        let mut pages = self.pages();
        if let Some(page) = pages.get(key) {
            return Ok((page, pages));
        }
        drop(pages);
        let stored = store.answer(key.0, key.1)?.and_then(|row| Page::try_from(row).ok());
        let mut pages = self.pages();
        let page = pages.get(key).or(stored).unwrap_or([0; PAGE_BYTES]);
        pages.cached.put(key, page);
        Ok((page, pages))
    }

    /// Whether the session has looked the inode up.
    pub fn contains(&self, store: &dyn Read, sid: SessionId, ino: Ino) -> Result<bool> {
        let (key, byte, bit) = position(sid, ino);
        Ok(self.load(store, key)?.0[byte] & bit != 0)
    }

    /// Records a lookup. Returns whether enough pages are modified for a commit of their own.
    pub fn insert(&self, store: &dyn Read, sid: SessionId, ino: Ino) -> Result<bool> {
        let (key, byte, bit) = position(sid, ino);
        let (mut page, mut pages) = self.load(store, key)?;
        if page[byte] & bit != 0 {
            return Ok(false);
        }
        page[byte] |= bit;
        pages.cached.put(key, page);
        let has_room = pages.modified.len() < MODIFIED_MAX || pages.modified.contains_key(&key);
        if !has_room {
            return Ok(false);
        }
        pages.modified.insert(key, page);
        Ok(pages.unqueued.insert(key) && pages.unqueued.len().is_multiple_of(SAVE_AT))
    }

    /// Takes the modified pages. The caller queues their rows before it unlocks the machines, so
    /// that they precede the end of their session.
    pub fn begin_save(&self, machines: &Machines) -> PendingPages {
        let (mut pages, mut saved) = (self.pages(), Vec::new());
        for key in std::mem::take(&mut pages.unqueued) {
            match machines.is_remembered(key.0) {
                true => saved.extend(pages.modified.get(&key).map(|page| (key, *page))),
                false => drop(pages.modified.remove(&key)),
            }
        }
        PendingPages { lookups: self.clone(), pages: saved }
    }
}

impl PendingPages {
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    pub fn rows(&self) -> Batch {
        let answers = self.pages.iter().map(|(key, page)| (*key, page.to_vec())).collect();
        Batch { answers, ..Batch::default() }
    }

    /// After a failed commit the next save repeats the pages.
    pub fn end(self, is_committed: bool) {
        let mut pages = self.lookups.pages();
        for (key, page) in self.pages {
            if !is_committed {
                pages.unqueued.insert(key);
            } else if pages.modified.get(&key) == Some(&page) {
                pages.modified.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::metadata::MemoryStore;

    #[test]
    fn memory_is_bounded_when_nothing_can_be_saved() {
        let (lookups, store, sid) = (Lookups::default(), MemoryStore::default(), SessionId(1));
        let last = (CACHED_MAX.get() + MODIFIED_MAX) as u64;
        for page in 0..=last {
            lookups.insert(&store, sid, Ino(page * PAGE_INODES + 9)).unwrap();
        }
        let has = |sid, ino| lookups.contains(&store, sid, Ino(ino)).unwrap();
        assert!(has(sid, 9) && has(sid, last * PAGE_INODES + 9));
        assert!(!has(sid, 8) && !has(sid, 17) && !has(SessionId(2), 9));
        let pages = lookups.pages();
        assert_eq!((pages.cached.len(), pages.modified.len()), (CACHED_MAX.get(), MODIFIED_MAX));
    }
}
