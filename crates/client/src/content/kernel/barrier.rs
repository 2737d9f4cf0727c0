//! Invalidates the kernel's cache after a version change, and waits for that to complete.
//!
//! The kernel ignores the size in a reply that races with an invalidation of the same inode, so the
//! program would read up to the old end, or zeros (`fuse_change_attributes`, `fuse_short_read` in
//! Linux). Operations that must see the newest data (open(2), record locks; PROTOCOL 4.3 and 4.6)
//! therefore wait until no invalidation is in flight.
//!
//! The last page of a file is padded with zeros, which the kernel would expose once it learns that
//! the file has grown. The old size is therefore reported until such pages are dropped.

use super::PageCache;
use crate::content::file::{File, State};
use crate::handover::{Kind, Mark, VersionEntry};
use dfs_core::attr::Attr;
use dfs_core::range::Range;
use std::sync::Arc;

/// Keeps the size that the kernel is given for a file, like an invalidation in flight.
#[derive(Default)]
pub struct SizeGuard(Option<Arc<File>>);

impl SizeGuard {
    /// Keeps the present size, but at most `limit`.
    pub(crate) fn new(file: &Arc<File>, limit: u64) -> SizeGuard {
        file.lock().begin_invalidations(1, limit);
        SizeGuard(Some(Arc::clone(file)))
    }

    /// Keeps `size`. `None` if the file's readers are moving to another size or version.
    pub(crate) fn at(file: &Arc<File>, size: u64) -> Option<SizeGuard> {
        let mut state = file.lock();
        if state.has_readers() && (state.invalidations > 0 || state.size_of_pages() != size) {
            return None;
        }
        state.begin_invalidations(1, u64::MAX);
        Some(SizeGuard(Some(Arc::clone(file))))
    }

    /// The size that it keeps, if the file is open.
    pub fn size(&self) -> Option<u64> {
        self.0.as_ref().map(|file| file.lock().shown_size)
    }
}

impl Drop for SizeGuard {
    fn drop(&mut self) {
        if let Some(file) = &self.0 {
            file.lock().invalidations -= 1;
            file.changed.notify_waiters();
        }
    }
}

impl PageCache {
    /// Invalidates the kernel's attributes and its pages from `off` on, in the background.
    pub(crate) fn invalidate(&self, file: &Arc<File>, off: u64) {
        self.invalidate_range(file, Range::new(off, u64::MAX));
    }

    /// Like [`invalidate`](Self::invalidate), for the pages that overlap `range`.
    pub(crate) fn invalidate_range(&self, file: &Arc<File>, range: Range) {
        self.invalidate_marked(file, range, self.mark_stale(file));
    }

    /// Likewise, for a file that stays on its version.
    pub(crate) fn invalidate_unchanged(&self, file: &Arc<File>, range: Range) {
        let mut state = file.lock();
        state.pages = state.pages.some();
        drop(state);
        self.invalidate_range(file, range);
    }

    /// Tells a successor to invalidate the file, until the mark is dropped. It must leave other files
    /// alone, because the kernel would ignore where a read in progress ends.
    pub(crate) fn mark_stale(&self, file: &File) -> Option<Mark> {
        self.client.table().mark(Kind::StalePages, file.ino.0)
    }

    /// Tells a successor the version of an open file. The cache's index can have an older one, from
    /// which it would move the file again, and so invalidate it.
    pub(crate) fn record_version(&self, file: &File, ver: u64, size: u64) {
        self.client.table().put(Kind::Version.of(file.ino.0), || VersionEntry { ver, size });
    }

    /// Follows a change by this client, if the version was recorded. Otherwise the kernel has the
    /// right size.
    pub(crate) fn update_version(&self, file: &File, ver: u64, size: u64) {
        if self.has_version(file) {
            self.record_version(file, ver, size);
        }
    }

    pub(crate) fn has_version(&self, file: &File) -> bool {
        self.client.table().get::<VersionEntry>(Kind::Version.of(file.ino.0)).is_some()
    }

    /// Like [`invalidate_range`](Self::invalidate_range), and drops `marks` once the pages are gone.
    pub(crate) fn invalidate_marked(
        &self,
        file: &Arc<File>,
        range: Range,
        marks: impl Send + Sync + 'static,
    ) {
        let marks = Arc::new(marks);
        file.lock().begin_invalidations(2, u64::MAX);
        let done = || {
            let (file, marks) = (Arc::clone(file), Arc::clone(&marks));
            Box::new(move || {
                drop(marks);
                file.lock().invalidations -= 1;
                file.changed.notify_waiters();
            })
        };
        self.client.kernel.forget_pages(file.ino, range, done());
        self.client.kernel.forget_attr(file.ino);
        self.client.kernel.forget_entries(Vec::new(), Vec::new(), done());
    }
}

impl State {
    /// Counts invalidations. Until they end, the file has its present size, but at most `limit`.
    fn begin_invalidations(&mut self, count: u32, limit: u64) {
        self.shown_size = self.size_of_pages().min(limit);
        self.invalidations += count;
    }

    /// Whether `attr` cannot be shown yet to programs that have the file open.
    pub(crate) fn is_behind(&self, attr: &Attr) -> bool {
        let ours = self.machine.committable().is_some() || self.machine.is_dirty();
        let moves = self.invalidations > 0 || self.view.working.version() != attr.content_ver;
        self.has_readers() && !ours && (moves || self.is_refilling())
    }

    /// The file size that matches the kernel's pages.
    pub(crate) fn size_of_pages(&self) -> u64 {
        let moves = self.invalidations > 0 || self.is_refilling();
        if moves { self.shown_size } else { self.view.working.size() }
    }
}
