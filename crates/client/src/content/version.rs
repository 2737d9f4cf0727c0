//! Applies the server's replies to a file: its extents and its version (PROTOCOL 4.3).
//!
//! A file changes its version only under its exclusive gate. A reply never moves a file that has a
//! lease or unsaved work. Unchanged ranges stay cached, and the kernel's pages are invalidated from
//! the first changed byte on. Nothing here starts a commit and waits for it, so commits can use
//! this module.

use crate::cache::{Cache, WorkingFile};
use crate::client::Client;
use crate::content::dispatcher::Dispatcher;
use crate::content::file::File;
use crate::content::file::manifest::Manifest;
use crate::content::file::pages::Pages;
use crate::content::file::table::FileTable;
use crate::content::file::view::{View, base_size};
use crate::content::kernel::{PageCache, SizeGuard};
use crate::content::remote::{ContentRequest, Remote, Update, system};
use crate::handover::{Mark, StaleRanges};
use crate::interrupt;
use dfs_core::inode_state::Effect;
use dfs_core::limits::{CHECKSUM_BLOCK, REPLY_DATA_MAX};
use dfs_core::range::{Range, RangeSet};
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert;
use std::sync::Arc;

/// Maximum number of extent pages per manifest, as a guard against a faulty server.
const PAGES_MAX: usize = 100_000;
/// Maximum reloads of the extents after a missing object, which compaction may have replaced.
pub(crate) const REFETCHES: usize = 3;

component! {
    /// Tracks the version and the extents of files.
    pub(crate) struct VersionTracker {
        client: Arc<Client>,
        cache: Arc<Cache>,
        files: Arc<FileTable>,
        remote: Arc<Remote>,
        dispatcher: Arc<Dispatcher>,
        page_cache: Arc<PageCache>,
    }
}

impl VersionTracker {
    /// Applies a reply of the server. Older versions and our own commits in flight change nothing;
    /// a rolled-back version is replaced. Returns false if the reply is newer but the lease or
    /// unsaved work keeps the file on its version.
    pub(crate) async fn adopt(&self, file: &Arc<File>, update: Update) -> Result<bool> {
        let gate = file.gate.write().await;
        let view = file.view();
        let (here, there) = (view.working.version(), update.attr.content_ver);
        let replaced = update.replaces(here) || there != here && file.lock().is_lost();
        if replaced {
            if !self.may_move(file) {
                return Ok(false);
            }
            let manifest = match update.page {
                Some(_) => update.manifest(),
                None => Manifest::new(there, update.attr.size),
            };
            if there < here {
                self.client.session.rollbacks.went_back(file.ino, here);
            }
            self.move_to(file, &view, manifest)?;
        } else if let Some((part, extents)) = update.page.filter(|_| there == here) {
            view.manifest().record_extents(part, extents);
        }
        if let Some(data) = update.data.filter(|_| there == here || replaced) {
            let working = Arc::clone(&file.view().working);
            let room = self.try_make_room(data.len() as u64);
            if let Err(error) = room.and_then(|()| working.fill(there, 0, &data)) {
                // A reader fetches the bytes again, bypassing the cache.
                tracing::debug!(ino = %file.ino, %error, "cannot cache the data of a reply");
            }
        }
        drop(gate);
        Ok(true)
    }

    /// Whether the file may leave its version: not while the lease is held or work is unsaved.
    fn may_move(&self, file: &Arc<File>) -> bool {
        let state = file.lock();
        state.machine.committable().is_none()
            && !state.machine.is_dirty()
            && !state.losses.is_moving()
    }

    /// Whether mapped stores may conflict with a new version. That is our own under the lease, and
    /// may be after a takeover from a daemon that has recorded none.
    fn may_have_stores(&self, file: &File) -> bool {
        let state = file.lock();
        let is_exposed = state.read_writers > 0 && state.machine.committable().is_none();
        drop(state);
        is_exposed
            // `read_writers` includes the opens in progress.
            && self.files.handles.can_map(file)
            && (self.client.succession.is_complete() || self.page_cache.has_version(file))
    }

    /// Switches the file to the version of `manifest`. Called with the gate held exclusively.
    pub(crate) fn move_to(
        &self,
        file: &Arc<File>,
        view: &Arc<View>,
        manifest: Manifest,
    ) -> Result<()> {
        let (ver, size) = (manifest.ver(), manifest.size());
        self.client.session.rollbacks.saw(file.ino, ver);
        let (old_size, mark) = (view.working.size(), self.page_cache.mark_stale(file));
        // The new size must not be reported before the invalidation is counted.
        let _old_size = SizeGuard::new(file, u64::MAX);
        let same = view.manifest().same_as(&manifest);
        let changed = same.gaps(Range::new(0, size.max(old_size)));
        let (retention, may_have_stores) = (file.outdated.retain(), self.may_have_stores(file));
        if may_have_stores && let Some(Mark(table, key)) = &mark {
            let ranges = changed.iter().copied().map(convert::range_to).collect();
            table.put(*key, || StaleRanges { ranges });
        }
        let is_retired = may_have_stores && file.outdated.add(&view.working, &changed);
        if is_retired || file.lock().snapshots > 0 {
            // Outdated pages and snapshot handles keep the old working file.
            self.cache.retire(file.ino)?;
            let working = self.cache.open_file(file.ino, ver, size)?;
            self.cache.set_open(file.ino, true);
            let mut state = file.lock();
            state.view = View::new(working, manifest);
            state.snapshots = 0;
        } else {
            advance_in_place(view, &same, manifest, &changed)?;
        }
        let has_grown = size > old_size && self.files.handles.has(file);
        let mut state = file.lock();
        state.has_grown |= has_grown;
        if state.open > 0 {
            self.page_cache.record_version(file, ver, size);
        }
        let drop_from = changed.first().map(|r| r.start).filter(|_| state.open > 0);
        match drop_from {
            Some(off) => {
                // A store can be merged only if the cache has the bytes of its page.
                let off = match may_have_stores {
                    true if !Arc::ptr_eq(view, &state.view) => 0,
                    true => off - off % CHECKSUM_BLOCK,
                    false => off,
                };
                state.pages = Pages::Mixed;
                drop(state);
                self.page_cache.invalidate_marked(
                    file,
                    Range::new(off, u64::MAX),
                    (mark, retention),
                );
            }
            None if changed.is_empty() => state.pages = state.pages.move_to(ver),
            None => state.pages = Pages::Mixed,
        }
        Ok(())
    }

    /// Fetches the unknown extents of `range`. The file may move to the version in the reply.
    pub(crate) async fn load_extents(
        &self,
        file: &Arc<File>,
        view: &Arc<View>,
        range: Range,
    ) -> Result<()> {
        let mut waited_for = None;
        for _ in 0..PAGES_MAX {
            let ver = view.working.version();
            let (unknown, size) = {
                let mut manifest = view.manifest();
                if manifest.ver() != ver {
                    *manifest = Manifest::new(ver, base_size(&view.working));
                }
                (manifest.unknown(range), manifest.size())
            };
            let Some(unknown) = unknown else { return Ok(()) };
            // Small files are fetched whole, unless a part is already cached.
            let whole = size <= u64::from(REPLY_DATA_MAX) && view.working.present().is_empty();
            let wanted = ContentRequest {
                have_ver: 0,
                data_max: if whole { REPLY_DATA_MAX } else { 0 },
                from: if whole { 0 } else { unknown.start },
                opened: true,
            };
            let update = self.remote.get_content(&system(), file.ino, wanted).await?;
            if update.page.is_none() {
                let text = format!("inode {} may be written, but not read", file.ino);
                return Err(FsError::new(Code::AccessDenied, text));
            }
            let there = update.attr.content_ver;
            let gone = || {
                let text = format!("version {ver} of inode {} is gone", file.ino);
                Err(FsError::new(Code::Stale, text))
            };
            if there != ver && !Arc::ptr_eq(view, &file.view()) {
                // Other readers continue with the new working file.
                let is_kept = self.files.handles.snapshots().iter().any(|it| Arc::ptr_eq(it, view));
                return if is_kept { gone() } else { Ok(()) };
            }
            self.adopt(file, update).await?;
            if !Arc::ptr_eq(view, &file.view()) {
                return Ok(());
            }
            if there != ver && view.working.version() == ver {
                if waited_for == Some(ver) {
                    return gone();
                }
                self.wait_for_own_commit(file).await?;
                waited_for = Some(ver);
            }
        }
        Err(FsError::new(Code::Io, format!("inode {} has too many extent pages", file.ino)))
    }

    /// Waits out a version mismatch. The server's version is either from our own commit, whose
    /// reply is outstanding, or from the next holder of a lease that is being released or is lost.
    async fn wait_for_own_commit(&self, file: &File) -> Result<()> {
        drop(interrupt::wait(file.commit_queue.lock()).await?);
        interrupt::wait(file.wait_until(|state| !state.machine.in_transit())).await
    }

    /// Discards the extents and fetches them again.
    pub(crate) async fn refetch_extents(&self, file: &Arc<File>, view: &Arc<View>) -> Result<()> {
        let ver = view.working.version();
        *view.manifest() = Manifest::new(ver, base_size(&view.working));
        self.load_extents(file, view, Range::ALL).await
    }

    /// Frees space for `bytes` without waiting. Necessary commits run in the background.
    ///
    /// Errors: `NoSpace` if there is no space and nothing to commit.
    fn try_make_room(&self, bytes: u64) -> Result<()> {
        let outcome = self.cache.make_room(bytes)?;
        for ino in &outcome.flush {
            if let Some(file) = self.files.find(*ino) {
                self.dispatcher.dispatch(&file, Effect::Commit);
            }
        }
        if outcome.ok || !outcome.flush.is_empty() { Ok(()) } else { Err(cache_full()) }
    }
}

/// The version to report as cached. The server omits the data of that version, so an incomplete
/// file whose data is wanted reports 0.
pub(crate) fn have_ver(working: &WorkingFile, data_max: u32) -> u64 {
    let whole = data_max == 0 || working.missing(Range::ALL).is_empty();
    if whole { working.version() } else { 0 }
}

fn advance_in_place(
    view: &View,
    same: &RangeSet,
    manifest: Manifest,
    changed: &[Range],
) -> Result<()> {
    let (ver, size) = (manifest.ver(), manifest.size());
    if same.is_empty() {
        view.working.reset(ver, size)?;
    } else {
        view.working.advance(ver, size, changed)?;
    }
    *view.manifest() = manifest;
    Ok(())
}

/// The error for a cache in which no space can be freed.
pub(crate) fn cache_full() -> FsError {
    FsError::new(Code::NoSpace, "the cache is full")
}
