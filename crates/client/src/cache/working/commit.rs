//! Committing a working file, moving it to a newer version, and discarding its data.

use super::state::UploadedRange;
use super::{State, WorkingFile, busy};
use crate::cache::descriptors;
use crate::cache::disk::{self, io_error};
use crate::cache::map::FileMap;
use dfs_core::range::{Range, RangeSet};
use dfs_core::{Code, FsError, Result};
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The changes that one commit uploads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// Version that the changes are based on.
    pub base_ver: u64,
    /// The base was truncated here. Later bytes are a hole unless they are in `ranges`.
    pub min_size: u64,
    /// Size of the new version.
    pub size: u64,
    /// Unsaved bytes, in order.
    pub ranges: Vec<Range>,
    /// The parts of `ranges` that are zero and can be committed as holes.
    pub holes: Vec<Range>,
    /// Parts of `ranges` that were read for an early upload and are unchanged since.
    pub ahead: Vec<UploadedRange>,
    /// Sequence number of this snapshot within the file.
    serial: u64,
}

/// Describes the data that [`WorkingFile::link_out`] preserved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PreservedWork {
    /// Version that the changes are based on.
    pub base_ver: u64,
    /// File size including the changes.
    pub size: u64,
    /// Unsaved bytes.
    pub dirty: Vec<Range>,
    /// All bytes that were local; the others read as zeros.
    pub local: Vec<Range>,
}

impl PreservedWork {
    fn of(map: &FileMap) -> PreservedWork {
        PreservedWork {
            base_ver: map.base_ver,
            size: map.size,
            dirty: map.dirty.iter().collect(),
            local: map.present.iter().collect(),
        }
    }
}

impl WorkingFile {
    /// Takes a snapshot of the unsaved changes, invalidating older snapshots.
    ///
    /// Errors: that of a buffered write that cannot be applied.
    pub fn dirty_snapshot(&self) -> Result<Snapshot> {
        let mut state = self.lock_applied()?;
        if let Err(error) = state.sum_for_commit() {
            tracing::warn!(ino = %self.ino, %error, "mapped stores may be committed late");
        }
        state.snapshot += 1;
        state.rewritten.clear();
        state.min_since = state.map.size;
        let ahead = std::mem::take(&mut state.ahead);
        let map = &state.map;
        Ok(Snapshot {
            ahead,
            base_ver: map.base_ver,
            min_size: map.min_size,
            size: map.size,
            ranges: map.dirty.iter().collect(),
            holes: map.dirty_holes(),
            serial: state.snapshot,
        })
    }

    /// Records that the snapshot is committed as version `ver`. Bytes not rewritten since are
    /// clean.
    ///
    /// Errors: `Invalid` for an outdated snapshot, and nothing changes. After an error of the
    /// cache's file system the version is adopted, but the journal may list too many ranges.
    pub fn committed(&self, snapshot: &Snapshot, ver: u64) -> Result<()> {
        let mut state = self.lock();
        if snapshot.serial != state.snapshot {
            let text =
                format!("snapshot {} of {} is obsolete", snapshot.serial, state.path.display());
            return Err(FsError::new(Code::Invalid, text));
        }
        let kept = snapshot.ranges.iter().flat_map(|r| state.map.dirty.within(*r));
        let cleaned: RangeSet = kept.flat_map(|r| state.rewritten.gaps(r)).collect();
        let min_since = state.min_since;
        state.map.committed(&cleaned, ver, snapshot.size, min_since);
        state.snapshot += 1;
        state.row_changed = true;
        let summed = state.sum_unsummed();
        let journal = self.compact_journal(&mut state);
        self.account(&state)?;
        journal.and(summed)
    }

    /// Switches to version `ver` before the file is used. Data of another version is dropped,
    /// unless there is unsaved work.
    ///
    /// Errors: those of the cache's file system.
    pub fn begin_with(&self, ver: u64, size: u64) -> Result<()> {
        match self.version() == ver || self.has_work() {
            true => Ok(()),
            false => self.reset(ver, size),
        }
    }

    /// Switches to version `ver` and drops all cached data.
    ///
    /// Errors: `Busy` while there is unsaved work.
    pub fn reset(&self, ver: u64, size: u64) -> Result<()> {
        let mut state = self.lock();
        if state.map.has_work() {
            return Err(busy(&state.path));
        }
        let moved = self.empty(&mut state, ver, size);
        self.discard_on_error(&mut state, moved, ver, size);
        Ok(())
    }

    fn empty(&self, state: &mut State, ver: u64, size: u64) -> Result<()> {
        if state.passthrough.is_active() {
            return self.advance_in_place(state, ver, size, &[Range::ALL]);
        }
        state.file.set_len(0).map_err(|e| state.err("truncate", &e))?;
        state.reset_state(ver, size);
        self.spill_if_large(state, size)?;
        state.file.set_len(size).map_err(|e| state.err("set the size of", &e))?;
        self.account(state)
    }

    /// Switches to version `ver`, which differs from the cached one only in `changed`. Bytes past
    /// the smaller of the two sizes count as changed.
    ///
    /// Errors: `Busy` while there is unsaved work.
    pub fn advance(&self, ver: u64, size: u64, changed: &[Range]) -> Result<()> {
        let mut state = self.lock();
        if state.map.has_work() {
            return Err(busy(&state.path));
        }
        let moved = self.drop_changed(&mut state, ver, size, changed);
        self.discard_on_error(&mut state, moved, ver, size);
        Ok(())
    }

    fn drop_changed(
        &self,
        state: &mut State,
        ver: u64,
        size: u64,
        changed: &[Range],
    ) -> Result<()> {
        if state.passthrough.is_active() {
            return self.advance_in_place(state, ver, size, changed);
        }
        self.spill_if_large(state, size)?;
        let tail = Range::new(size.min(state.map.size), u64::MAX);
        for range in changed.iter().chain([&tail]) {
            state.map.forget(*range);
            let gone = range.intersect(state.map.extent());
            state.file.punch(gone).map_err(|e| state.err("punch a hole in", &e))?;
        }
        state.file.set_len(size).map_err(|e| state.err("set the size of", &e))?;
        state.moved_to(ver, size);
        self.account(state)
    }

    /// Discards all data, including unsaved work, and continues with an empty file for version
    /// `ver`. The old file is left unchanged for its other links and open descriptors.
    pub fn abandon(&self, ver: u64, size: u64) -> Result<()> {
        let mut state = self.lock();
        if state.passthrough.is_active() {
            return self.abandon_in_place(&mut state, ver, size);
        }
        if state.journal.is_some() {
            // Only replacing the working file on disk invalidates the journal.
            self.to_disk(&mut state)?;
        }
        let fresh = self.shared.directory.fresh(self.ino);
        let err = |e: std::io::Error| io_error("create", &fresh, &e);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(0o600);
        let file = descriptors::open(&options, &fresh).map_err(err)?;
        file.set_len(size).map_err(err)?;
        if state.gone {
            disk::remove(&fresh)?;
        } else {
            state.replace_by(&fresh)?;
        }
        self.set_file(&mut state, file);
        state.reset_state(ver, size);
        self.drop_idle_journal(&mut state)?;
        self.account(&state)
    }

    /// Hard-links the file for the recovery area, with zeros in uncached ranges. Both names share
    /// their data until [`abandon`](WorkingFile::abandon). A passthrough file is copied instead.
    pub(crate) fn link_out(&self, to: &Path) -> Result<PreservedWork> {
        let mut state = self.lock_applied()?;
        if state.gone {
            return Err(crate::cache::journal::gone(self.ino));
        }
        self.to_disk(&mut state)?;
        if state.passthrough.is_active() {
            state.copy_out(to)?;
            return Ok(PreservedWork::of(&state.map));
        }
        let state = &mut *state;
        let map = &state.map;
        for zero in map.present.gaps(map.extent()).into_iter().chain(map.holes.iter()) {
            state.file.punch(zero).map_err(|e| state.err("punch a hole in", &e))?;
        }
        state.file.set_len(map.size).map_err(|e| state.err("set the size of", &e))?;
        std::fs::hard_link(&state.path, to).map_err(|e| io_error("link to", to, &e))?;
        Ok(PreservedWork::of(map))
    }

    /// The evictable ranges, and the offset at which the last read ended.
    pub(in crate::cache) fn clean_parts(&self) -> (Vec<Range>, u64) {
        let state = self.lock();
        if state.passthrough.is_active() {
            return (Vec::new(), 0);
        }
        (state.map.clean(), state.read_at)
    }

    /// Makes a map from the index agree with the file, once. Returns the number of bytes freed.
    ///
    /// The index lacks the last fills and evictions of a killed daemon. Eviction goes by the map,
    /// so it would never free the former, and would gain nothing from repeating the latter.
    pub(in crate::cache) fn reconcile(&self) -> u64 {
        let mut state = self.lock_unloaded();
        if state.passthrough.is_active() || !std::mem::take(&mut state.needs_reconciling) {
            return 0;
        }
        let before = self.disk_bytes();
        // A failure must not fail the write to another file that needs the space.
        if let Err(error) = state.reconcile().and(self.account(&state)) {
            self.shared.suspect(&error);
        }
        before.saturating_sub(self.disk_bytes())
    }

    /// Evicts the clean bytes in `range`.
    pub(in crate::cache) fn evict(&self, range: Range) -> Result<()> {
        let mut state = self.lock();
        let done = state.evict(range);
        self.account(&state)?;
        done
    }
}
