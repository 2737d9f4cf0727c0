//! Writes the index and closes idle working files.

use super::index::Batch;
use super::working::WorkingFile;
use super::working::store::HELD_IDLE;
use super::{Cache, Files};
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// Limits on the number of open working files.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenFileLimits {
    /// Maximum number of idle files.
    idle: usize,
    /// At this count an early index write is requested, which closes idle files.
    pub(super) many: usize,
    /// At this count the index is written before the next open, to bound descriptors in a burst.
    pub(super) most: usize,
    /// Further opens before the next attempt, if too many files were still in use. Scanning all
    /// files at every open would cost more than the opens.
    step: usize,
}

impl OpenFileLimits {
    /// The limits for a descriptor limit of `allowed`.
    pub(super) fn of(allowed: usize) -> OpenFileLimits {
        let most = (allowed / 4).min(4096);
        OpenFileLimits {
            idle: 256.min(most / 2),
            many: 1024.min(most),
            most,
            step: 256.min(most / 2),
        }
    }
}

impl Cache {
    /// Writes pending changes and in-memory data to the index. Returns whether there were any. Call
    /// it every second while there are changes, and at exit; unwritten data is fetched again.
    ///
    /// Errors: those of the index; the changes are kept for the next call.
    pub fn persist(&self) -> Result<bool> {
        self.discard_free_space();
        let saved = self.save();
        self.check_if_suspect(&saved);
        saved
    }

    /// Writes pending changes to the index in one transaction and closes idle files. The file list
    /// is locked only briefly.
    pub(super) fn save(&self) -> Result<bool> {
        let _one = self.persisting.lock();
        let (batch, warm) = self.changes();
        let nothing = batch.gone.is_empty() && batch.rows.is_empty() && batch.used.is_empty();
        let saved = if nothing { Ok(()) } else { self.shared.index.save(&batch) };
        if saved.is_ok() {
            self.free_memory(warm);
        }
        let mut files = self.files.lock();
        if saved.is_err() {
            files.put_back(batch);
        }
        files.close_idle(self.open_limits.idle);
        files.set_scan_threshold(self.shared.open.load(Ordering::Relaxed), &self.open_limits);
        saved.map(|()| !nothing)
    }

    /// The pending index changes, and all warm files.
    fn changes(&self) -> (Batch, Vec<WarmFile>) {
        let (gone, mut touched, warm) = self.files.lock().take_changes();
        let mut batch = Batch { gone: gone.into_iter().collect(), ..Batch::default() };
        for WarmFile { ino, file, used, .. } in &warm {
            if let Some(row) = file.upgrade().and_then(|file| file.take_row(*used)) {
                touched.remove(ino);
                batch.rows.push(row);
            }
        }
        batch.used = touched.into_iter().collect();
        (batch, warm)
    }

    /// Called before an open. If many files are open, closes idle ones or schedules that.
    pub(super) fn limit_open_files(&self) {
        let open = self.shared.open.load(Ordering::Relaxed);
        {
            let mut files = self.files.lock();
            if open < files.scan_threshold {
                return;
            }
            files.scan_threshold = open + self.open_limits.step;
        }
        if open < self.open_limits.most {
            self.shared.full.notify_one();
        } else if let Err(error) = self.save() {
            tracing::warn!(%error, "cannot write the cache index");
        }
    }

    /// Notified when [`persist`](Cache::persist) should run early, because much data is in memory
    /// or many files are open.
    pub fn full(&self) -> Arc<Notify> {
        Arc::clone(&self.shared.full)
    }

    /// If much data is in memory, frees the persisted data of the least recently used files that
    /// have no handle, even if they are still referenced (for example by a lease).
    fn free_memory(&self, mut warm: Vec<WarmFile>) {
        if self.shared.held() <= HELD_IDLE {
            return;
        }
        warm.retain(|warm| !warm.open);
        warm.sort_unstable_by_key(|warm| warm.used);
        for WarmFile { file, .. } in warm {
            if self.shared.held() <= HELD_IDLE {
                return;
            }
            if let Some(file) = file.upgrade() {
                file.unload();
            }
        }
    }
}

/// A snapshot of an entry of [`Files::warm`]. Does not count as a use.
struct WarmFile {
    ino: Ino,
    file: Weak<WorkingFile>,
    used: u64,
    open: bool,
}

impl Files {
    /// Sets the threshold for the next scan for idle files. `open` is the number of open files.
    fn set_scan_threshold(&mut self, open: usize, open_limits: &OpenFileLimits) {
        self.scan_threshold = open_limits.many.max(open + open_limits.step);
    }

    /// Takes the removed files and the use times since the last call, and lists all warm files.
    fn take_changes(&mut self) -> (BTreeSet<Ino>, BTreeMap<Ino, u64>, Vec<WarmFile>) {
        let touched = std::mem::take(&mut self.touched);
        let used = |ino: Ino| Some((ino, self.entries.peek(&ino)?.used));
        let touched = touched.into_iter().filter_map(used).collect();
        let warm = self.warm.iter().map(|(ino, file)| {
            let entry = self.entries.peek(ino);
            let (used, open) = entry.map_or((0, false), |entry| (entry.used, entry.open));
            WarmFile { ino: *ino, file: Arc::downgrade(file), used, open }
        });
        (std::mem::take(&mut self.gone), touched, warm.collect())
    }

    fn put_back(&mut self, batch: Batch) {
        let still_gone = batch.gone.into_iter().filter(|ino| !self.entries.contains(ino));
        self.gone.extend(still_gone);
        self.touched.extend(batch.used.into_iter().map(|(ino, _)| ino));
        for row in batch.rows {
            if let Some(file) = self.warm.get(&row.listed.ino) {
                file.row_not_saved();
            }
        }
    }

    /// Closes the idle working files used least recently, if there are more than `most`.
    fn close_idle(&mut self, most: usize) {
        let mut idle: Vec<(u64, Ino)> = Vec::new();
        for (ino, file) in &self.warm {
            let Some(entry) = self.entries.peek(ino) else { continue };
            // Only this list can hand out new references, and it is locked.
            let unused = !entry.open && Arc::strong_count(file) == 1;
            if unused && file.prepare_close() {
                idle.push((entry.used, *ino));
            }
        }
        idle.sort_unstable();
        let surplus = idle.len().saturating_sub(most);
        for (_, ino) in idle.into_iter().take(surplus) {
            let Some(file) = self.warm.remove(&ino) else { continue };
            if file.is_blank() {
                self.entries.pop(&ino);
                self.touched.remove(&ino);
                self.gone.insert(ino);
            }
            if let Some(entry) = self.entries.peek_mut(&ino) {
                (entry.ver, entry.size) = (file.version(), file.size());
                (entry.disk, entry.data_in_index) = (file.disk_bytes(), file.is_data_in_index());
                entry.passthrough = file.is_passthrough();
            }
        }
    }
}
