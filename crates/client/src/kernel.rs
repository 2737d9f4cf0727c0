//! What the client asks of the kernel's caches. `dfs-fuse` implements it; tests use a recorder.

use dfs_core::Ino;
use dfs_core::name::Name;
use dfs_core::range::Range;
use std::path::PathBuf;

/// A name the kernel must forget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaleEntry {
    /// The directory.
    pub dir: Ino,
    /// The name.
    pub name: Name,
    /// The inode it named, if it is known to be gone (watchers then see a deletion) and not open here:
    /// who writes it holds the lock that a deletion needs.
    pub deleted: Option<Ino>,
    /// Nobody has changed it as far as is known, only the promise has ended: whoever works below it stays
    /// there, and so does what is mounted on it.
    pub lapsed: bool,
}

/// The kernel's caches (PROTOCOL 5.3). No method blocks: what could block runs on threads of the
/// implementation. Who serves a request of the kernel may wait for attributes and, unless the request
/// holds some, for pages; never for entries (`dfs-fuse/src/notifier/mod.rs` has the order of locks).
pub trait KernelCache: Send + Sync {
    /// Forgets attributes of an inode, soon: see `forget_entries`.
    fn forget_attr(&self, ino: Ino);
    /// Forgets attributes of an inode before it returns.
    fn forget_attr_now(&self, ino: Ino) {
        self.forget_attr(ino);
    }
    /// Forgets names, the listings of their directories, and `listings`, then calls `done`: when all
    /// are gone, or after a few milliseconds when the kernel was told to revalidate every entry
    /// instead. `done` also waits for the attributes and the epoch of calls made before this one, so
    /// it is the moment to acknowledge both; it is called at once if nothing is left to do.
    fn forget_entries(
        &self,
        entries: Vec<StaleEntry>,
        listings: Vec<Ino>,
        done: Box<dyn FnOnce() + Send>,
    );
    /// Forgets cached pages of an inode that have a byte in `range`, in the background, then calls
    /// `done`. Takes as long as requests that hold such pages: reads, and writes through the page cache.
    fn forget_pages(&self, ino: Ino, range: Range, done: Box<dyn FnOnce() + Send>);
    /// Fills the pages of inode `ino` with `bytes`, which are all it has, before it returns; false: the
    /// kernel did not take them. To be called only while nobody has the inode open: it blocks as long as
    /// a read of the inode is under way.
    fn give_pages(&self, ino: Ino, bytes: &[u8]) -> bool {
        let _ = (ino, bytes);
        false
    }
    /// Makes the kernel revalidate every entry and directory it knows.
    fn bump_epoch(&self);
    /// Whether the kernel would hear too late of changed names in a directory, so that it must keep none.
    fn is_busy(&self, dir: Ino) -> bool {
        let _ = dir;
        false
    }
    /// Has the kernel look up a path of this mount, in the background, then calls `done`.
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
