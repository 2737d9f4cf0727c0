//! Tracks which version of a file the kernel's page cache may hold.

use dfs_core::Ino;
use dfs_core::planted::{Fault, planted};
use lru::LruCache;
use std::num::NonZeroUsize;
use std::time::Duration;
use tokio::time::Instant;

/// The longest wait for the kernel to drop pages.
pub(crate) const DROP_PAGES_MAX: Duration = Duration::from_secs(1);
/// Maximum number of inodes whose page cache state is remembered.
const REMEMBERED_MAX: usize = 65_536;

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
    /// Some entries were evicted.
    lost: bool,
}

impl PageStates {
    pub(crate) fn new() -> PageStates {
        let inodes = NonZeroUsize::new(REMEMBERED_MAX).map(LruCache::new);
        PageStates { inodes: inodes.unwrap_or_else(LruCache::unbounded), lost: false }
    }

    /// Records that the kernel may have any pages of any inode.
    pub(crate) fn lose(&mut self) {
        self.lost = true;
    }

    pub(crate) fn put(&mut self, ino: Ino, pages: Pages) {
        let dropped = self.inodes.push(ino, pages);
        self.lost |= dropped.is_some_and(|(other, _)| other != ino);
    }

    /// Takes the state of an inode that starts at version `ver`. One never seen here has no pages.
    pub(crate) fn take(&mut self, ino: Ino, ver: u64) -> Pages {
        let unknown = if self.lost { Pages::Mixed } else { Pages::Of(ver) };
        self.inodes.pop(&ino).unwrap_or(unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_inode_has_mixed_pages_after_an_eviction() {
        let mut remembered = PageStates::new();
        remembered.put(Ino(7), Pages::Mixed);
        remembered.put(Ino(7), Pages::All(3));
        assert_eq!(remembered.take(Ino(7), 9), Pages::All(3));
        assert_eq!(remembered.take(Ino(7), 9), Pages::Of(9));
        for number in 0..=REMEMBERED_MAX as u64 {
            remembered.put(Ino(number), Pages::Of(1));
        }
        assert_eq!(remembered.take(Ino(0), 9), Pages::Mixed);
        assert_eq!(remembered.take(Ino(1), 9), Pages::Of(1));
    }
}
