//! Preloads small files into the page cache before replying to an open
//! (`docs/internals/design/kernel.md`).

use super::PageCache;
use crate::cache::ReadOutcome;
use crate::content::file::pages::Pages;
use crate::content::file::{File, State};
use dfs_core::limits::PAGE_CACHE_PREFILL_MAX;
use dfs_core::range::Range;
use std::sync::atomic::Ordering;

impl PageCache {
    /// Stores a small cached file in the page cache before replying to its first open. No read is
    /// in flight then, so none of its pages is locked. Called with the gate held.
    pub(crate) fn preload(&self, file: &File, state: &mut State) {
        let (ver, size) = (state.view.working.version(), state.view.working.size());
        let small = 1..=PAGE_CACHE_PREFILL_MAX;
        if state.pages != Pages::Of(ver) || !small.contains(&size) || state.invalidations > 0 {
            return;
        }
        if self.copies.load(Ordering::Relaxed) {
            return;
        }
        let mut bytes = Vec::with_capacity(size as usize);
        let read = state.view.working.read(Range::new(0, size), &mut bytes);
        // The reader requests missing or unreadable data itself and gets any error.
        if !matches!(read, Ok(ReadOutcome::Bytes(len)) if len as u64 == size) {
            return;
        }
        if self.client.kernel.give_pages(file.ino, &bytes) {
            file.kernel_has_pages.store(true, Ordering::SeqCst);
            state.pages = Pages::All(ver);
        }
    }

    /// A small file was copied with copy_file_range, without its pages; the next probably will be.
    pub(crate) fn copied(&self) {
        self.copies.store(true, Ordering::Relaxed);
    }

    /// The kernel requested pages.
    pub(crate) fn pages_requested(&self) {
        if self.copies.load(Ordering::Relaxed) {
            self.copies.store(false, Ordering::Relaxed);
        }
    }
}
