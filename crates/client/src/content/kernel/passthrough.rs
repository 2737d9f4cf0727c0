//! Passthrough handles, which the kernel serves directly from the working file
//! (`docs/internals/design/kernel.md`).
//!
//! A file that this mount could open for writing never uses passthrough, because stores through a
//! mapping would bypass the daemon. That leaves history, and live files on a read-only mount.
//!
//! `dfs_core::open_mode` picks the mode under the file's state lock. [`Passthrough`] supplies its
//! inputs and limits the total size of such files. Newer versions overwrite such a file in place,
//! so that it stays complete.

use super::PageCache;
use crate::client::Client;
use crate::config::Reads;
use crate::content::file::handle::Handle;
use crate::content::file::pages::Pages;
use crate::content::file::table::FileTable;
use crate::content::file::{File, State};
use crate::types::{OpenFlags, Opened};
use dfs_core::history::view::is_old;
use dfs_core::limits::{PASSTHROUGH_MIN, PASSTHROUGH_PART, PASSTHROUGH_WAIT};
use dfs_core::open_mode::{Env, Mode, OpenAs, OpenKind};
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The passthrough state of the whole mount.
pub(crate) struct Passthrough {
    client: Arc<Client>,
    files: Arc<FileTable>,
    page_cache: Arc<PageCache>,
    /// Whether passthrough is enabled. Snapshot reads and read leases rule it out.
    on: AtomicBool,
    /// Whether it also applies to files that other clients can change.
    live: AtomicBool,
    /// Maximum total size of files in passthrough mode.
    limit: u64,
    /// Their current total size.
    passthrough_bytes: AtomicU64,
}

impl Passthrough {
    pub(crate) fn new(
        client: &Arc<Client>,
        files: &Arc<FileTable>,
        page_cache: &Arc<PageCache>,
    ) -> Arc<Passthrough> {
        let config = &client.config;
        Arc::new(Passthrough {
            client: Arc::clone(client),
            files: Arc::clone(files),
            page_cache: Arc::clone(page_cache),
            on: AtomicBool::new(
                config.passthrough && config.reads == Reads::Follow && !config.rwlock,
            ),
            live: AtomicBool::new(config.read_only),
            limit: config.cache_bytes / PASSTHROUGH_PART,
            passthrough_bytes: AtomicU64::new(0),
        })
    }

    /// Decides how the kernel opens a handle, and counts it.
    pub(crate) fn decide(&self, fh: u64, handle: &Handle) -> Opened {
        let (kind, flags) = (handle.kind(), handle.flags);
        let gate = handle.file.gate.try_read();
        let state = &mut *handle.file.lock();
        let is_first = state.mode.handles() == 0;
        let (mode, size) = (state.mode.mode(), state.view.working.size());
        let available = mode == Mode::Idle
            && kind == OpenKind::Read
            && self.applies_to(handle.file.ino)
            && size >= PASSTHROUGH_MIN
            && self.take(size);
        let wanted = available || mode == Mode::Passthrough && kind == OpenKind::Read;
        let whole = wanted && enter_passthrough(state);
        let opened_as = state.mode.open(kind, Env { available, whole });
        match (available, state.mode.mode()) {
            (true, Mode::Passthrough) => state.passthrough_bytes = size,
            (true, _) => self.release_bytes(size),
            (false, _) => {}
        }
        let opened = self.open_reply(state, fh, flags, opened_as);
        // Anything that changes the bytes holds the gate exclusively.
        if is_first && gate.is_ok() && kind == OpenKind::Read && opened.keep_cache {
            self.page_cache.preload(&handle.file, state);
        }
        opened
    }

    /// Waits briefly for closing handles if only they prevent passthrough: RELEASE follows close(2)
    /// asynchronously, and the next open may be served first.
    pub(crate) async fn wait_for_closing_handles(&self, file: &File) {
        let waits = |state: &State| {
            let size = || state.view.working.size();
            state.mode.ends_soon() && size() >= PASSTHROUGH_MIN && self.has_room(file.ino, size())
        };
        if !waits(&file.lock()) {
            return;
        }
        let gone = file.wait_until(|state| !waits(state));
        if tokio::time::timeout(PASSTHROUGH_WAIT, gone).await.is_err() {
            file.lock().mode.close_wait_expired();
        }
    }

    /// Drops the pages far behind the only reader of a file that will qualify for passthrough. The
    /// next `open` would have to wait for that, and the working file's pages hold the same bytes.
    pub(crate) fn drop_behind(&self, handle: &Handle, off: u64, end: u64) {
        if handle.kind() != OpenKind::Read {
            return;
        }
        let Some(range) = handle.leaves_behind(off, end) else { return };
        let comes = {
            let state = handle.file.lock();
            let alone = state.mode.mode() == Mode::Cached && state.mode.handles() == 1;
            alone && self.has_room(handle.file.ino, state.view.working.size())
        };
        if comes {
            self.client.kernel.forget_pages(handle.file.ino, range, Box::new(|| {}));
        }
    }

    fn open_reply(
        &self,
        state: &mut State,
        fh: u64,
        flags: OpenFlags,
        opened_as: OpenAs,
    ) -> Opened {
        let backing = match opened_as {
            OpenAs::Passthrough | OpenAs::PassthroughDirect => backing(state),
            OpenAs::Cached | OpenAs::Direct => None,
        };
        let keep_cache = match opened_as {
            OpenAs::Cached => {
                let ver = state.view.working.version();
                let keep = state.pages.show(ver) && state.dropping_pages.is_none();
                if !keep {
                    // Without `keep_cache` the kernel drops its pages when it gets the reply.
                    (state.pages, state.dropping_pages) = (Pages::Of(ver), Some(fh));
                }
                keep
            }
            OpenAs::Direct => false,
            // Newer versions reach these handles without updating the kernel's existing pages.
            OpenAs::Passthrough | OpenAs::PassthroughDirect => {
                state.pages = Pages::Mixed;
                false
            }
        };
        if flags.write {
            state.pages = state.pages.some();
        }
        let direct_io = matches!(opened_as, OpenAs::Direct | OpenAs::PassthroughDirect);
        // A reader has nothing to flush, but `wait_for_closing_handles` needs every close of a
        // large file.
        let flush = flags.write || state.view.working.size() >= PASSTHROUGH_MIN;
        Opened { fh, keep_cache, direct_io, flush, backing }
    }

    /// Reopens a handle without passthrough after the kernel refused its backing file.
    pub(crate) fn open_without_passthrough(&self, fh: u64) -> Result<Opened> {
        self.stop_passthrough();
        let handle = self.files.handles.get(fh)?;
        let mut state = handle.file.lock();
        let opened_as = state.mode.fall_back(handle.kind());
        self.release_bytes(std::mem::take(&mut state.passthrough_bytes));
        Ok(self.open_reply(&mut state, fh, handle.flags, opened_as))
    }

    /// Disables passthrough, except for inodes that already have such handles.
    pub(crate) fn stop_passthrough(&self) {
        self.on.store(false, Ordering::Relaxed);
    }

    /// Records that the counted handle `fh` is closed.
    pub(crate) fn handle_closed(&self, file: &File, fh: u64) {
        let state = &mut *file.lock();
        state.mode.close(fh);
        if state.mode.mode() == Mode::Idle {
            self.release_bytes(std::mem::take(&mut state.passthrough_bytes));
        }
        file.changed.notify_waiters();
    }

    /// Restricts passthrough to snapshots and old trees.
    pub(crate) fn limit_to_history(&self) {
        self.live.store(false, Ordering::Relaxed);
    }

    /// Whether passthrough is enabled, but only for snapshots and old trees.
    pub(crate) fn is_limited_to_history(&self) -> bool {
        self.on.load(Ordering::Relaxed) && !self.live.load(Ordering::Relaxed)
    }

    fn applies_to(&self, ino: Ino) -> bool {
        self.on.load(Ordering::Relaxed) && (is_old(ino) || self.live.load(Ordering::Relaxed))
    }

    /// Describes a file whose passthrough readers cannot be given its current version.
    pub(crate) fn failure(&self) -> Option<String> {
        self.files.all().iter().find_map(|file| {
            let error = {
                let state = file.lock();
                state.refill_failure.clone().filter(|_| state.lags())?
            };
            let path = self.client.metadata.named(file.ino);
            Some(format!("open readers of {path} see an older version: {error}"))
        })
    }

    /// Reserves `bytes` of the passthrough limit, if available.
    fn take(&self, bytes: u64) -> bool {
        let more = |passthrough_bytes: u64| {
            passthrough_bytes.checked_add(bytes).filter(|sum| *sum <= self.limit)
        };
        self.passthrough_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }

    /// Whether a file of `bytes` could enter passthrough mode.
    fn has_room(&self, ino: Ino, bytes: u64) -> bool {
        let sum = self.passthrough_bytes.load(Ordering::Relaxed).checked_add(bytes);
        self.applies_to(ino) && sum.is_some_and(|sum| sum <= self.limit)
    }

    fn release_bytes(&self, bytes: u64) {
        self.passthrough_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl State {
    /// Whether the file is in passthrough mode.
    pub(crate) fn is_passthrough(&self) -> bool {
        self.mode.mode() == Mode::Passthrough
    }

    /// Whether the file is small and a new reader need not wait.
    pub(crate) fn is_quiet(&self) -> bool {
        let small = self.view.working.size() < PASSTHROUGH_MIN;
        small && !self.is_passthrough() && self.invalidations == 0
    }

    /// Whether passthrough readers see parts of an older version.
    pub(crate) fn lags(&self) -> bool {
        self.is_passthrough() && !self.view.working.missing(Range::ALL).is_empty()
    }

    /// Whether they will soon see the current one. Otherwise `stat` must not hide its size.
    pub(crate) fn is_refilling(&self) -> bool {
        self.refill_failure.is_none() && self.lags()
    }

    /// Whether passthrough readers, which bypass the page cache, all see version `ver`.
    pub(crate) fn shows(&self, ver: u64) -> bool {
        self.is_passthrough() && self.view.working.version() == ver && !self.lags()
    }
}

/// Tries to put the working file into passthrough mode.
fn enter_passthrough(state: &State) -> bool {
    state.view.working.enter_passthrough().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot use a cache file for passthrough");
        false
    })
}

fn backing(state: &State) -> Option<std::fs::File> {
    state.view.working.on_disk().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot use a cache file for passthrough");
        None
    })
}
