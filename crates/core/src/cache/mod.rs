//! Eviction policy of the whole-file cache. This module plans; the client executes the plan.
//!
//! The order is: clean closed files, least recently used first; clean parts of files in use;
//! commits of dirty files, which make them clean; and last, clean parts of pinned files. Dirty
//! bytes are never evicted. A file larger than [`LARGE_FILE`] loses only as much as is needed,
//! starting with the parts that a sequential reader needs last.

pub mod pins;
#[cfg(test)]
mod tests;

use crate::id::Ino;
use crate::limits::CHECKSUM_BLOCK;
use crate::range::Range;

/// Closed files above this size in bytes are evicted partially; smaller ones are dropped whole.
pub const LARGE_FILE: u64 = 64 * 1024 * 1024;
/// Eviction continues until 1/16 of the limit is free, so that it does not run on every write.
const FREE_SHARE: u64 = 16;

/// One file with bytes in the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Inode number.
    pub ino: Ino,
    /// Bytes it takes on disk.
    pub bytes: u64,
    /// Unsaved bytes among them.
    pub dirty_bytes: u64,
    /// Whether the file is in use. It then stays in the cache but may lose clean parts.
    pub open: bool,
    /// Whether the file is pinned ([`pins`]). It is then evicted only as a last resort.
    pub pinned: bool,
}

/// The evictable parts of one file, computed only when a plan needs them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parts {
    /// Clean local ranges in order, not overlapping.
    pub clean: Vec<Range>,
    /// End offset of the last read, or 0 without readers. Data after it is kept longest.
    pub read_at: u64,
}

/// The evictions to perform, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Files to drop whole.
    pub drop: Vec<Ino>,
    /// Clean ranges to drop, at multiples of [`CHECKSUM_BLOCK`] where a range is cut.
    pub punch: Vec<(Ino, Range)>,
    /// Files to commit, so that they can be evicted next time.
    pub flush: Vec<Ino>,
    /// Bytes that `drop` and `punch` free.
    pub freed: u64,
}

/// Bytes to free before `needed` more are written: none below the limit, else enough to leave a
/// sixteenth of the limit free, or everything if that is not possible.
pub fn bytes_to_free(used: u64, needed: u64, limit: u64) -> u64 {
    let wanted = used.saturating_add(needed);
    if wanted <= limit {
        return 0;
    }
    (wanted - (limit - limit / FREE_SHARE)).min(used)
}

/// Plans evictions that free `target` bytes. `coldest_first` lists the files from least to most
/// recently used. `parts` is called for files that may be evicted partially.
///
/// Frees at least `target` if that much is clean, and overshoots by at most one file or block.
pub fn plan(
    coldest_first: impl Iterator<Item = Entry> + Clone,
    mut parts: impl FnMut(Ino) -> Parts,
    target: u64,
) -> Plan {
    let mut plan = Plan::default();
    for file in coldest_first.clone().filter(|file| !file.is_used() && !file.pinned) {
        let left = target.saturating_sub(plan.freed);
        if left == 0 {
            return plan;
        }
        if file.bytes > LARGE_FILE && file.bytes > left {
            let parts = parts(file.ino);
            if parts.clean.iter().map(|r| r.len()).sum::<u64>() >= left {
                plan.punch_parts(file.ino, &parts, target);
                return plan;
            }
        }
        plan.drop.push(file.ino);
        plan.freed += file.bytes;
    }
    for file in coldest_first.clone().filter(|file| file.is_used() && !file.pinned) {
        if plan.freed >= target {
            return plan;
        }
        plan.punch_parts(file.ino, &parts(file.ino), target);
    }
    let mut hoped = plan.freed;
    for file in coldest_first.clone().filter(|file| file.dirty_bytes > 0) {
        if hoped >= target {
            return plan;
        }
        plan.flush.push(file.ino);
        hoped += file.dirty_bytes;
    }
    let committed = hoped - plan.freed;
    for file in coldest_first.filter(|file| file.pinned) {
        let left = target.saturating_sub(committed);
        if plan.freed >= left {
            break;
        }
        plan.punch_parts(file.ino, &parts(file.ino), left);
    }
    plan
}

impl Entry {
    /// Whether the file must keep its cache entry.
    fn is_used(&self) -> bool {
        self.open || self.dirty_bytes > 0
    }
}

impl Plan {
    /// Adds clean parts of one file until `target` is reached.
    fn punch_parts(&mut self, ino: Ino, parts: &Parts, target: u64) {
        let behind = parts.clean.iter().map(|r| r.intersect(Range::new(0, parts.read_at)));
        for part in behind.filter(|r| !r.is_empty()) {
            let left = target.saturating_sub(self.freed);
            self.punch_part(ino, head(part, left));
        }
        let ahead = parts.clean.iter().map(|r| r.intersect(Range::new(parts.read_at, u64::MAX)));
        for part in ahead.rev().filter(|r| !r.is_empty()) {
            let left = target.saturating_sub(self.freed);
            self.punch_part(ino, tail(part, left));
        }
    }

    fn punch_part(&mut self, ino: Ino, part: Range) {
        if !part.is_empty() {
            self.freed += part.len();
            self.punch.push((ino, part));
        }
    }
}

/// At least the first `wanted` bytes of `part`, rounded up to a block boundary, or all of it.
fn head(part: Range, wanted: u64) -> Range {
    if wanted == 0 {
        return Range::new(part.start, part.start);
    }
    part.intersect(Range::of_len(part.start, wanted).align_out(CHECKSUM_BLOCK))
}

/// At least the last `wanted` bytes of `part`, from a block boundary, or all of it.
fn tail(part: Range, wanted: u64) -> Range {
    if wanted == 0 {
        return Range::new(part.end, part.end);
    }
    part.intersect(Range::new(part.end.saturating_sub(wanted), part.end).align_out(CHECKSUM_BLOCK))
}
