//! Selects the small files to prefetch. Does no I/O.
//!
//! Every byte that a program reads earns credit for two prefetched ones, and a prefetched file is
//! refunded when it is read. So the unread bytes never exceed twice the bytes read. A program that
//! reads in the order of the listings gets the next files of the tree. Any other program gets the
//! smallest files of its directory, which save the most round trips per byte.

use crate::metadata::Item;
use dfs_core::attr::Kind;
use dfs_core::{BootTime, Ino};
use lru::LruCache;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Files read in a directory before others are fetched.
const READ_MIN: u32 = 3;
/// Credit for each byte read.
const CREDIT_PER_USE: u64 = 2;
/// Bytes that a file costs in addition to its data, for its attributes and extents.
const FILE_COST: u64 = 256;
/// Maximum credit, and maximum cost and number of the prefetched, unread files.
const AHEAD_BYTES: u64 = 4 * 1024 * 1024;
const AHEAD_FILES: usize = 512;
/// Maximum cost and number of the files in one selection.
const SELECTION_BYTES: u64 = 1024 * 1024;
const SELECTION_FILES: usize = 128;
/// Maximum number of listing entries in one scan.
const SCAN_MAX: usize = 1024;
/// Hits without a scan after a scan that found nothing.
const SCAN_PAUSE: u32 = 8;
/// Number of predicted reads, and how many of them a program may skip and still be in order.
const PREDICTED_MAX: usize = 32;
const SKIPPED_MAX: usize = 2;
/// Bounds of the score of a program that reads in order.
const ORDER_MIN: u32 = 2;
const ORDER_MAX: u32 = 8;
/// Number of directories that are tracked.
const DIRS_MAX: usize = 256;
/// After a longer pause, the history is dropped.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The cached part of the directory tree.
pub(super) trait CachedTree {
    /// The entries of a directory.
    fn listing(&self, dir: Ino) -> Option<Arc<Vec<Item>>>;
    /// The parent of a directory.
    fn parent(&self, dir: Ino) -> Option<Ino>;
    /// The size of a small file whose current version is not cached.
    fn uncached_size(&self, ino: Ino) -> Option<u64>;
}

/// The open of a small file for reading.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    pub(super) dir: Ino,
    pub(super) ino: Ino,
    pub(super) size: u64,
}

/// The recent reads of files that were not cached or were prefetched.
#[derive(Debug)]
pub(super) struct ReadHistory {
    last_active: BootTime,
    last_read: Option<Ino>,
    reads_per_dir: LruCache<Ino, u32>,
    /// Prefetched and not read yet, with the cost.
    unread: LruCache<Ino, u64>,
    unread_cost: u64,
    credit: u64,
    /// The cost of hits minus that of the files prefetched since. This much may be spent before a
    /// directory has had [`READ_MIN`] reads.
    earned: u64,
    /// The next reads of a program that follows the listings.
    predicted: VecDeque<Ino>,
    /// Rises with each predicted read and falls with each other one.
    order: u32,
    scan_pause: u32,
}

impl ReadHistory {
    pub(super) fn new() -> ReadHistory {
        ReadHistory {
            last_active: BootTime::default(),
            last_read: None,
            reads_per_dir: LruCache::unbounded(),
            unread: LruCache::unbounded(),
            unread_cost: 0,
            credit: 0,
            earned: 0,
            predicted: VecDeque::new(),
            order: 0,
            scan_pause: 0,
        }
    }

    /// Whether a file was prefetched and has not been read yet.
    pub(super) fn is_unread(&self, ino: Ino) -> bool {
        self.unread.contains(&ino)
    }

    /// Records the read of an uncached or [unread](Self::is_unread) file. Returns the files to
    /// prefetch now.
    pub(super) fn read(&mut self, now: BootTime, tree: &impl CachedTree, read: Read) -> Vec<Ino> {
        if now.since(self.last_active) > IDLE_MAX {
            *self = ReadHistory::new();
        }
        self.last_active = now;
        let refund = self.unread.pop(&read.ino);
        if self.last_read.replace(read.ino) == Some(read.ino) && refund.is_none() {
            return Vec::new();
        }
        let earned = CREDIT_PER_USE * (FILE_COST + read.size);
        self.credit = AHEAD_BYTES.min(self.credit + earned + refund.unwrap_or(0));
        self.earned = SELECTION_BYTES.min(self.earned + refund.unwrap_or(0));
        self.unread_cost -= refund.unwrap_or(0);
        let reads = self.count_read(read.dir);
        self.score_order(tree, read);
        if refund.is_none() {
            self.make_room();
        }
        let is_evident = reads >= READ_MIN || self.order >= ORDER_MIN;
        let credit = if is_evident { self.credit } else { self.credit.min(self.earned) };
        let budget = credit.min(AHEAD_BYTES - self.unread_cost).min(SELECTION_BYTES);
        let files = SELECTION_FILES.min(AHEAD_FILES - self.unread.len());
        // After a hit nothing is waiting, so the selection is postponed until it fills a request.
        let is_full = budget >= self.unread_cost.min(SELECTION_BYTES / 4) && files >= 32;
        self.scan_pause = self.scan_pause.saturating_sub(1);
        if budget == 0 || refund.is_some() && (!is_full || self.scan_pause > 0) {
            return Vec::new();
        }
        self.select(tree, read, budget, files)
    }

    fn count_read(&mut self, dir: Ino) -> u32 {
        if self.reads_per_dir.len() > DIRS_MAX {
            self.reads_per_dir.pop_lru();
        }
        let reads = self.reads_per_dir.get_or_insert_mut(dir, || 0);
        *reads = reads.saturating_add(1);
        *reads
    }

    fn score_order(&mut self, tree: &impl CachedTree, read: Read) {
        match self.predicted.iter().take(SKIPPED_MAX + 1).position(|ino| *ino == read.ino) {
            Some(position) => {
                self.order = ORDER_MAX.min(self.order + 1);
                self.predicted.drain(..=position);
            }
            None => {
                self.order = self.order.saturating_sub(2);
                self.predicted.clear();
            }
        }
        if self.predicted.is_empty() {
            let is_cold = |ino: &Ino| self.is_unread(*ino) || tree.uncached_size(*ino).is_some();
            let count = if self.order == 0 { SKIPPED_MAX + 1 } else { PREDICTED_MAX };
            self.predicted = files_after(tree, read).filter(is_cold).take(count).collect();
        }
    }

    /// After a miss, writes off the oldest unread files, so that they do not block prefetching.
    fn make_room(&mut self) {
        while (self.unread_cost > AHEAD_BYTES - SELECTION_BYTES
            || self.unread.len() > AHEAD_FILES - SELECTION_FILES)
            && let Some((_, cost)) = self.unread.pop_lru()
        {
            self.unread_cost -= cost;
        }
    }

    fn select(
        &mut self,
        tree: &impl CachedTree,
        read: Read,
        mut budget: u64,
        files: usize,
    ) -> Vec<Ino> {
        let candidate = |ino: Ino| {
            let is_new = ino != read.ino && !self.is_unread(ino);
            Some((FILE_COST + is_new.then(|| tree.uncached_size(ino))??, ino))
        };
        let mut candidates: Vec<(u64, Ino)>;
        if self.order >= ORDER_MIN {
            candidates = files_after(tree, read).filter_map(candidate).take(files).collect();
        } else {
            candidates = files_around(tree, read).into_iter().filter_map(candidate).collect();
            candidates.sort_by_key(|(cost, _)| *cost);
        }
        self.scan_pause = if candidates.is_empty() { SCAN_PAUSE } else { 0 };
        let mut chosen = Vec::new();
        for (cost, ino) in candidates.into_iter().take(files) {
            // A file with several names can be a candidate twice.
            if cost <= budget && !self.is_unread(ino) {
                (budget, self.credit) = (budget - cost, self.credit - cost);
                self.earned = self.earned.saturating_sub(cost);
                self.unread_cost += cost;
                self.unread.put(ino, cost);
                chosen.push(ino);
            }
        }
        chosen
    }
}

/// A listing and the index of its next entry.
struct Cursor {
    dir: Ino,
    items: Arc<Vec<Item>>,
    next: usize,
}

impl Cursor {
    fn after(tree: &impl CachedTree, dir: Ino, ino: Ino) -> Option<Cursor> {
        let items = tree.listing(dir)?;
        let next = items.iter().position(|item| item.ino == ino)? + 1;
        Some(Cursor { dir, items, next })
    }
}

/// The files that follow a read in a depth-first walk of the cached listings.
fn files_after(tree: &impl CachedTree, read: Read) -> impl Iterator<Item = Ino> {
    let mut stack = Vec::from_iter(Cursor::after(tree, read.dir, read.ino));
    let step = move || {
        let cursor = stack.last_mut()?;
        let Some(&Item { ino, kind, .. }) = cursor.items.get(cursor.next) else {
            let dir = stack.pop()?.dir;
            if stack.is_empty() {
                stack.extend(tree.parent(dir).and_then(|parent| Cursor::after(tree, parent, dir)));
            }
            return Some(None);
        };
        cursor.next += 1;
        if kind == Kind::Directory {
            stack.extend(tree.listing(ino).map(|items| Cursor { dir: ino, items, next: 0 }));
        }
        Some((kind == Kind::File).then_some(ino))
    };
    std::iter::from_fn(step).take(SCAN_MAX).flatten()
}

/// The files in the directory of a read, starting after it.
fn files_around(tree: &impl CachedTree, read: Read) -> Vec<Ino> {
    let Some(cursor) = Cursor::after(tree, read.dir, read.ino) else { return Vec::new() };
    let (before, after) = cursor.items.split_at(cursor.next);
    let items = after.iter().chain(before).take(SCAN_MAX);
    items.filter(|item| item.kind == Kind::File).map(|item| item.ino).collect()
}

#[cfg(test)]
mod tests;
