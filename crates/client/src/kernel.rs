//! The client's interface to the kernel's caches. `dfs-fuse` implements it; tests use a recorder.

use dfs_core::Ino;
use dfs_core::name::Name;
use dfs_core::range::Range;
use std::path::PathBuf;

/// A directory entry that the kernel must invalidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaleEntry {
    /// The directory.
    pub dir: Ino,
    /// The name.
    pub name: Name,
    /// The inode it named, if that is deleted (watchers then see a deletion) and not open here. A
    /// writer would hold the lock that a deletion needs.
    pub deleted: Option<Ino>,
    /// Only the callback promise has expired, with no known change. Working directories and mounts
    /// below the entry must stay attached.
    pub lapsed: bool,
}

/// The kernel's caches (PROTOCOL 5.3). No method blocks; blocking work runs on threads of the
/// implementation. A kernel request handler may wait for attributes and, unless the request holds
/// pages, for pages, but never for entries (lock order: `dfs-fuse/src/notifier/mod.rs`).
pub trait KernelCache: Send + Sync {
    /// Invalidates the attributes of an inode asynchronously; see `forget_entries`.
    fn forget_attr(&self, ino: Ino);
    /// Invalidates the attributes of an inode synchronously.
    fn forget_attr_now(&self, ino: Ino) {
        self.forget_attr(ino);
    }
    /// Invalidates names, the listings of their directories, and `listings`. Calls `done` when that
    /// is complete, or after a few milliseconds once the kernel is told to revalidate every entry
    /// instead. `done` also waits for earlier attribute and epoch calls, so it can acknowledge them
    /// too. It is called immediately if there is nothing to do.
    fn forget_entries(
        &self,
        entries: Vec<StaleEntry>,
        listings: Vec<Ino>,
        done: Box<dyn FnOnce() + Send>,
    );
    /// Like `forget_entries`, for names that have not changed, so that it may take longer. A later
    /// call of either method with a name or a listing also waits for these.
    fn evict_entries(
        &self,
        entries: Vec<StaleEntry>,
        listings: Vec<Ino>,
        done: Box<dyn FnOnce() + Send>,
    ) {
        self.forget_entries(entries, listings, done);
    }
    /// Invalidates the pages that overlap `range` in the background, then calls `done`. Waits for
    /// requests that hold such pages: reads, and writes through the page cache.
    fn forget_pages(&self, ino: Ino, range: Range, done: Box<dyn FnOnce() + Send>);
    /// Synchronously stores `bytes`, the whole file, in the page cache. Returns false if the kernel
    /// refused. Call it only while the inode is not open, since it blocks on reads in flight.
    fn give_pages(&self, ino: Ino, bytes: &[u8]) -> bool {
        let _ = (ino, bytes);
        false
    }
    /// Makes the kernel revalidate every entry and directory it knows.
    fn bump_epoch(&self);
    /// Whether invalidations in a directory would be late, so the kernel must not cache its names.
    fn is_busy(&self, dir: Ino) -> bool {
        let _ = dir;
        false
    }
    /// Makes the kernel look up a path of this mount in the background, then calls `done`.
    fn look_up(&self, path: PathBuf, done: Box<dyn FnOnce() + Send>) {
        let _ = path;
        done();
    }
}

/// A kernel that caches nothing: for the library and for tests.
pub struct NoKernel;

impl KernelCache for NoKernel {
    fn forget_attr(&self, _: Ino) {}
    fn forget_entries(&self, _: Vec<StaleEntry>, _: Vec<Ino>, done: Box<dyn FnOnce() + Send>) {
        done();
    }
    fn forget_pages(&self, _: Ino, _: Range, done: Box<dyn FnOnce() + Send>) {
        done();
    }
    fn bump_epoch(&self) {}
}
