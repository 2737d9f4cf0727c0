//! The state of a working file and its transitions. They take no lock and do no accounting.

use super::buffered::BufferCondition;
use super::store::Store;
use crate::cache::disk::{self, DISK_BLOCK, FILL_STEP, io_error};
use crate::cache::journal::{Journal, Owner, Record};
use crate::cache::map::FileMap;
use dfs_core::limits::CHUNK;
use dfs_core::range::{Range, RangeSet};
use dfs_core::time::Timestamp;
use dfs_core::{FsError, Result};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// What the lock of a working file protects.
#[derive(Debug)]
pub(super) struct State {
    pub(super) path: PathBuf,
    pub(super) file: Store,
    pub(super) map: FileMap,
    /// Only version and size are loaded; the rest is still in the index. Loading is lazy because
    /// the kernel's page cache may serve all reads.
    pub(super) in_index: bool,
    /// The map came from the index, and a killed daemon may have freed space since it was written.
    pub(super) from_index: bool,
    /// Such a map has not been compared with the file yet.
    pub(super) needs_reconciling: bool,
    pub(super) journal: Option<Journal>,
    pub(super) owner: Owner,
    /// Time of the first unsaved change.
    pub(super) since: Timestamp,
    /// IDs of the daemon and the boot that the work belongs to.
    pub(super) verifier: [u8; 16],
    pub(super) boot: [u8; 16],
    /// Number of the last snapshot; an older one cannot be committed.
    pub(super) snapshot: u64,
    /// What was written since then.
    pub(super) rewritten: RangeSet,
    /// Smallest size since then.
    pub(super) min_since: u64,
    /// Ranges read for uploads ahead of the next commit and unchanged since.
    pub(super) ahead: Vec<UploadedRange>,
    /// ID of the last such read.
    pub(super) last_ahead: u64,
    /// Where the last read ended.
    pub(super) read_at: u64,
    /// Passthrough state.
    pub(super) passthrough: Backing,
    /// Unsaved bytes do not match their checksums.
    pub(super) corrupt: bool,
    /// The index row is out of date.
    pub(super) row_changed: bool,
    /// The whole row must be rewritten, not only the known changes.
    pub(super) whole_row: bool,
    /// Removed from the cache: nothing is accounted or journaled any more.
    pub(super) gone: bool,
    /// The condition for buffering writes, as last published to the queue.
    pub(super) condition: BufferCondition,
}

/// Bytes that were read for an upload ahead of the commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadedRange {
    /// The byte range.
    pub range: Range,
    /// ID of the read, unique within this file.
    pub id: u64,
}

/// The passthrough state of a working file.
#[derive(Debug, Default)]
pub(super) struct Backing {
    /// Data cached by an earlier daemon that has not been verified since.
    pub(super) unread: RangeSet,
    /// The file is or was in passthrough mode, and may still be mapped.
    pub(super) active: bool,
    /// An earlier release let a program store through a mapping (`compat.rs`).
    pub(super) mapped: bool,
    /// A modification time at which the file is known to contain no undetected store.
    pub(super) compared: Option<SystemTime>,
}

impl Backing {
    /// The state of a file whose data an earlier daemon cached.
    pub(super) fn unread(map: &FileMap) -> Backing {
        Backing { unread: map.sums.iter().chain(map.holes.iter()).collect(), ..Backing::default() }
    }

    /// Whether the file is in passthrough mode.
    pub(super) fn is_active(&self) -> bool {
        self.active
    }

    /// Marks `range` as verified or freshly written.
    pub(super) fn mark_verified(&mut self, range: Range) {
        self.unread.remove(range);
    }
}

impl State {
    pub(super) fn err(&self, what: &str, e: &std::io::Error) -> FsError {
        io_error(what, &self.path, e)
    }

    /// The open working file, unless the bytes are in memory.
    pub(super) fn disk_file(&self) -> Result<Option<Arc<File>>> {
        self.file.file().map_err(|e| self.err("open", &e))
    }

    pub(super) fn is_blank(&self) -> bool {
        let nothing = self.map.present.is_empty() && !self.map.has_work();
        nothing && self.file.on_disk().is_none() && !self.in_index
    }

    /// Writes are not buffered in passthrough mode or where they could need more space.
    pub(super) fn condition(&self) -> BufferCondition {
        let map = &self.map;
        let ours = self.journal.is_some() && map.has_work() && !self.gone;
        let read_here = !self.passthrough.is_active() && !self.passthrough.mapped;
        let stored = self.file.on_disk().is_some() && !self.from_index && map.holes.is_empty();
        match ours && read_here && stored && map.present.covers(map.extent()) {
            true => BufferCondition { end: map.size, base_ver: map.base_ver },
            false => BufferCondition::default(),
        }
    }

    /// Resets the state to an uncached file and invalidates snapshots.
    pub(super) fn reset_state(&mut self, ver: u64, size: u64) {
        let mut sums = std::mem::take(&mut self.map.sums);
        sums.clear();
        self.map = FileMap { sums, ..FileMap::new(ver, size) };
        self.passthrough.mark_verified(Range::ALL);
        (self.whole_row, self.corrupt) = (true, false);
        self.invalidate_snapshot();
    }

    /// Replaces the working file. After a crash, the last record shows that the journal is
    /// obsolete.
    pub(super) fn replace_by(&mut self, fresh: &Path) -> Result<()> {
        let old = self.disk_file()?.map(|file| file.metadata()).transpose();
        let old = old.map_err(|e| self.err("inspect", &e))?;
        if let (Some(journal), Some(old)) = (&mut self.journal, old) {
            journal.append(&[Record::Abandon(old.ino())], &[])?;
        }
        if let Err(e) = std::fs::rename(fresh, &self.path) {
            if let Some(journal) = &mut self.journal {
                journal.undo()?;
            }
            return Err(self.err("replace", &e));
        }
        Ok(())
    }

    /// Sets the map's base version to `ver`.
    pub(super) fn moved_to(&mut self, ver: u64, size: u64) {
        let map = &mut self.map;
        (map.base_ver, map.base_size, map.min_size, map.size) = (ver, size, size, size);
        self.invalidate_snapshot();
    }

    fn invalidate_snapshot(&mut self) {
        self.snapshot += 1;
        self.rewritten.clear();
        self.ahead.clear();
        self.min_since = self.map.size;
        self.row_changed = true;
    }

    /// Gives every unsummed byte its checksum; those that are known need no reading.
    pub(super) fn sum_unsummed(&mut self) -> Result<()> {
        self.map.sum_add_remainder_sums();
        let unsummed: Vec<Range> = self.map.unsummed.iter().collect();
        let mut bytes = Vec::new();
        for range in unsummed {
            let mut at = range.start;
            while at < range.end {
                let part = Range::of_len(at, CHUNK as u64).intersect(range);
                self.file.read(part, &mut bytes).map_err(|e| self.err("read", &e))?;
                self.map.summed(part.start, &bytes);
                at = part.end;
            }
        }
        Ok(())
    }

    pub(super) fn fill_gaps(&mut self, range: Range, start: u64, pieces: &[&[u8]]) -> Result<()> {
        for gap in self.map.present.gaps(range) {
            let parts = within(gap, start, pieces);
            let written = self.file.write_pieces(&parts, gap.start, FILL_STEP);
            written.map_err(|e| self.err("fill", &e))?;
            let mut at = gap.start;
            for part in parts {
                self.map.filled(at, part);
                at += part.len() as u64;
            }
            self.passthrough.mark_verified(gap);
            self.row_changed = true;
        }
        Ok(())
    }

    /// Zeroes known holes regardless of the bytes on disk. `buf` starts at `range.start`.
    pub(super) fn clear_holes(&self, range: Range, buf: &mut [u8]) {
        if self.map.holes.overlaps(range) && self.may_have_stores() {
            return;
        }
        for hole in self.map.holes.within(range) {
            let at = (hole.start - range.start) as usize;
            buf[at..at + hole.len() as usize].fill(0);
        }
    }

    /// Handles a partially failed write: the formerly clean bytes of `range` are undefined.
    pub(super) fn write_failed(&mut self, range: Range, known: bool) -> Result<()> {
        self.map.forget(range);
        self.map.dirty_sums.remove(range);
        self.changed(range);
        // The size matters to passthrough handles only; reads are cut at the size of the map.
        let _ = self.file.set_len(self.map.size);
        if known { Ok(()) } else { self.undo() }
    }

    /// Records that the bytes of `range` have changed.
    pub(super) fn changed(&mut self, range: Range) {
        self.rewritten.insert(range);
        self.invalidate_uploads(range);
    }

    /// Invalidates the early uploads that overlap `range`.
    pub(super) fn invalidate_uploads(&mut self, range: Range) {
        self.ahead.retain(|sent| !sent.range.overlaps(range));
        self.row_changed = true;
    }

    /// Whether writing `range` needs no additional disk space.
    pub(super) fn has_room(&self, range: Range) -> bool {
        if self.from_index {
            return false;
        }
        let is_stored = |part: Range| !self.map.holes.covers(part);
        let block = range.align_out(DISK_BLOCK);
        self.map.present.covers(range) && !self.map.holes.overlaps(range)
            || block.len() == DISK_BLOCK && self.map.present.within(block).any(is_stored)
    }

    /// Cancels the last record. If that leaves the journal idle, `settle` removes it.
    pub(super) fn undo(&mut self) -> Result<()> {
        self.journal.as_mut().map_or(Ok(()), |journal| journal.undo())
    }

    /// Frees the bytes on disk that the map lacks, and forgets the clean bytes that the disk lacks.
    pub(super) fn reconcile(&mut self) -> Result<()> {
        let Some(file) = self.disk_file()? else { return Ok(()) };
        let stored = disk::stored_ranges(&file).map_err(|e| self.err("find the holes of", &e))?;
        for hole in stored.gaps(self.map.extent()) {
            for piece in self.map.sums.overlapping(hole) {
                self.map.forget(piece);
                self.row_changed = true;
            }
        }
        let map = &self.map;
        let unused = |part| map.present.gaps(part).into_iter().chain(map.holes.within(part));
        for part in stored.iter().flat_map(unused) {
            disk::punch(&file, part).map_err(|e| self.err("punch a hole in", &e))?;
        }
        Ok(())
    }

    /// Evicts the clean bytes in `range`.
    pub(super) fn evict(&mut self, range: Range) -> Result<()> {
        if self.passthrough.is_active() {
            return Ok(());
        }
        for piece in self.map.sums.overlapping(range) {
            self.map.forget(piece);
            // The last block of the file is freed only as a whole.
            let at_end = piece.end == self.map.size;
            let end = if at_end { piece.end.next_multiple_of(DISK_BLOCK) } else { piece.end };
            let piece = Range::new(piece.start, end);
            self.file.punch(piece).map_err(|e| self.err("punch a hole in", &e))?;
            self.row_changed = true;
        }
        Ok(())
    }
}

/// The parts inside `range` of the consecutive `pieces`, which begin at `start`.
fn within<'a>(range: Range, mut start: u64, pieces: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let mut parts = Vec::with_capacity(pieces.len());
    for piece in pieces {
        let part = Range::of_len(start, piece.len() as u64).intersect(range);
        if !part.is_empty() {
            parts.push(&piece[(part.start - start) as usize..(part.end - start) as usize]);
        }
        start += piece.len() as u64;
    }
    parts
}
