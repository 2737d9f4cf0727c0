//! Tracks which version of a file the kernel's page cache may hold.

use dfs_core::Ino;
use dfs_core::planted::{Fault, planted};
use lru::LruCache;
use std::num::NonZeroUsize;
use std::time::Duration;
use tokio::time::Instant;

/// The longest wait for the kernel to drop pages.
pub(crate) const DROP_PAGES_MAX: Duration = Duration::from_secs(1);
/// One state is remembered per this many bytes of memory: the kernel cannot cache more files.
const PAGE_BYTES: u64 = 4096;
/// The bits that mark forgotten states. Inode numbers are dense, so few of them share a bit.
const FORGOTTEN_BITS: u64 = 1 << 23;

/// The page cache state of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pages {
    /// Nothing, or only pages that equal this version with the local changes.
    Of(u64),
    /// Like `Of`, and the kernel has received all pages.
    All(u64),
    /// Pages of several versions, or unknown.
    Mixed,
}

impl Pages {
    /// Whether no page differs from version `ver` with the local changes.
    pub(crate) fn show(self, ver: u64) -> bool {
        self == Pages::Of(ver) || self == Pages::All(ver) || planted(Fault::ContentKept)
    }

    /// The same content is version `ver` now.
    pub(crate) fn move_to(self, ver: u64) -> Pages {
        match self {
            Pages::Of(_) => Pages::Of(ver),
            Pages::All(_) => Pages::All(ver),
            Pages::Mixed => Pages::Mixed,
        }
    }

    /// Some of them may be gone.
    pub(crate) fn some(self) -> Pages {
        if let Pages::All(ver) = self { Pages::Of(ver) } else { self }
    }
}

/// The invalidations of one file whose acknowledgements wait until its pages are dropped.
#[derive(Debug, Default)]
pub(crate) struct DelayedAcks {
    pub(crate) count: u32,
    /// The file was current when they arrived, and stays so while the server waits for them.
    pub(crate) keep_current: bool,
    /// One of them has named this file, so another client is known to change it.
    pub(crate) is_shared: bool,
    /// When the last one was delayed or sent.
    pub(crate) updated_at: Option<Instant>,
}

/// The page cache state of inodes that have no `File`.
#[derive(Debug)]
pub(crate) struct PageStates {
    inodes: LruCache<Ino, Pages>,
    /// A bitmap of the inodes whose state was dropped. Empty until there is one.
    forgotten: Vec<u64>,
    /// The kernel may have pages of any inode.
    lost: bool,
}

impl PageStates {
    /// A table for a machine with `memory` bytes.
    pub(crate) fn new(memory: u64) -> PageStates {
        let capacity = usize::try_from(memory / PAGE_BYTES).unwrap_or(usize::MAX);
        // `new` would allocate the whole table.
        let mut inodes = LruCache::unbounded();
        inodes.resize(NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN));
        PageStates { inodes, forgotten: Vec::new(), lost: false }
    }

    /// Records that the kernel may have any pages of any inode.
    pub(crate) fn lose(&mut self) {
        self.lost = true;
    }

    pub(crate) fn put(&mut self, ino: Ino, pages: Pages) {
        if let Some((evicted, _)) = self.inodes.push(ino, pages).filter(|(other, _)| *other != ino)
        {
            self.forget(evicted);
        }
    }

    /// Whether a state is remembered.
    pub(crate) fn has(&self, ino: Ino) -> bool {
        self.inodes.contains(&ino)
    }

    /// Frees the state of an inode. The kernel may still have any of its pages.
    pub(crate) fn forget(&mut self, ino: Ino) {
        self.inodes.pop(&ino);
        if self.forgotten.is_empty() {
            self.forgotten = vec![0; (FORGOTTEN_BITS / 64) as usize];
        }
        let (word, bit) = position(ino);
        self.forgotten[word] |= bit;
    }

    /// Takes the state of an inode that starts at version `ver`. One never seen here has no pages.
    pub(crate) fn take(&mut self, ino: Ino, ver: u64) -> Pages {
        let (word, bit) = position(ino);
        let is_forgotten = self.forgotten.get(word).is_some_and(|word| word & bit != 0);
        let unknown = if self.lost || is_forgotten { Pages::Mixed } else { Pages::Of(ver) };
        self.inodes.pop(&ino).unwrap_or(unknown)
    }
}

/// The word and the bit of an inode in the bitmap.
fn position(ino: Ino) -> (usize, u64) {
    ((ino.0 % FORGOTTEN_BITS / 64) as usize, 1 << (ino.0 % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_evicted_inodes_have_mixed_pages() {
        let mut remembered = PageStates::new(100 * PAGE_BYTES);
        remembered.put(Ino(7), Pages::Mixed);
        remembered.put(Ino(7), Pages::All(3));
        assert_eq!(remembered.take(Ino(7), 9), Pages::All(3));
        assert_eq!(remembered.take(Ino(7), 9), Pages::Of(9));
        (0..1000).for_each(|number| remembered.put(Ino(number), Pages::Of(1)));
        for (numbers, pages) in
            [(0..900, Pages::Mixed), (900..1000, Pages::Of(1)), (1000..2000, Pages::Of(9))]
        {
            numbers.for_each(|number| assert_eq!(remembered.take(Ino(number), 9), pages));
        }
    }

    #[test]
    fn regression_removed_files_displace_no_state() {
        let mut remembered = PageStates::new(100 * PAGE_BYTES);
        remembered.put(Ino(1), Pages::All(3));
        for ino in (2..1000).map(Ino) {
            remembered.put(ino, Pages::Of(1));
            remembered.forget(ino);
        }
        let taken = [1, 2, 1000].map(|number| remembered.take(Ino(number), 9));
        assert_eq!(taken, [Pages::All(3), Pages::Mixed, Pages::Of(9)]);
    }

    #[test]
    fn inodes_that_share_a_mark_are_all_mixed_unless_they_have_a_state() {
        let mut remembered = PageStates::new(100 * PAGE_BYTES);
        let removed = || (0..10 * FORGOTTEN_BITS).step_by(1021).map(Ino);
        remembered.put(Ino(FORGOTTEN_BITS), Pages::All(3));
        removed().for_each(|ino| remembered.forget(ino));
        assert!(removed().all(|ino| remembered.take(ino, 9) == Pages::Mixed));
        assert_eq!(remembered.take(Ino(FORGOTTEN_BITS), 9), Pages::All(3));
        assert_eq!(remembered.forgotten.len() as u64, FORGOTTEN_BITS / 64);
    }
}
