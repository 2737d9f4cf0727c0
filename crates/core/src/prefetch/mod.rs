//! Selects the small files to prefetch. Does no I/O.
//!
//! Every byte that a program reads earns credit for two prefetched ones, and a prefetched file is
//! refunded when it is read. So the unread bytes never exceed twice the bytes read. A program that
//! reads in the order of the listings gets the next files of the tree, and one that reads in the order
//! of the names gets the next files of its directory. Any other program gets the smallest
//! files of its directory, which save the most round trips per byte.

mod order;

use crate::attr::Kind;
use crate::{BootTime, Ino};
use lru::LruCache;
use order::{Order, Prediction, files_around};
use std::sync::Arc;
use std::time::Duration;

/// Files read in a directory before others are fetched.
const READ_MIN: u32 = 3;
/// Credit for each byte read.
const CREDIT_PER_USE: u64 = 2;
/// Bytes that a file costs in addition to its data, for its attributes and extents.
const FILE_COST: u64 = 256;
/// The credit, and the cost of the prefetched, unread files, may always reach this much.
const AHEAD_MIN: u64 = 4 * 1024 * 1024;
/// Maximum number of those files.
const AHEAD_FILES: usize = 512;
/// One selection takes at most this part of those limits.
const SELECTION_PART: u64 = 4;
const SELECTION_FILES: usize = AHEAD_FILES / SELECTION_PART as usize;
/// Hits without a scan after a scan that found nothing.
const SCAN_PAUSE: u32 = 8;
/// Number of directories that are tracked.
const DIRS_MAX: usize = 256;
/// After a longer pause, the history is dropped.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The cached part of the directory tree.
pub trait CachedTree {
    /// An entry of a directory.
    type Entry;
    /// The name of an entry, its inode and its type.
    fn describe(entry: &Self::Entry) -> (&[u8], Ino, Kind);
    /// The entries of a directory.
    fn listing(&self, dir: Ino) -> Option<Arc<Vec<Self::Entry>>>;
    /// The parent of a directory.
    fn parent(&self, dir: Ino) -> Option<Ino>;
    /// The size of a small file whose current version is not cached.
    fn uncached_size(&self, ino: Ino) -> Option<u64>;
    /// How many bytes must be requested ahead of a program to fill the link.
    fn read_ahead(&self) -> u64;
}

/// The open of a small file for reading.
#[derive(Clone, Copy, Debug)]
pub struct Read {
    /// Its directory.
    pub dir: Ino,
    /// The file.
    pub ino: Ino,
    /// Its size in bytes.
    pub size: u64,
}

/// The recent reads of files that were not cached or were prefetched.
#[derive(Debug)]
pub struct ReadHistory {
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
    predictions: [Prediction; 2],
    scan_pause: u32,
}

impl Default for ReadHistory {
    fn default() -> ReadHistory {
        ReadHistory {
            last_active: BootTime::default(),
            last_read: None,
            reads_per_dir: LruCache::unbounded(),
            unread: LruCache::unbounded(),
            unread_cost: 0,
            credit: 0,
            earned: 0,
            predictions: [Order::Listings, Order::Names].map(Prediction::new),
            scan_pause: 0,
        }
    }
}

impl ReadHistory {
    /// Whether a file was prefetched and has not been read yet.
    pub fn is_unread(&self, ino: Ino) -> bool {
        self.unread.contains(&ino)
    }

    /// Records the read of an uncached or [unread](Self::is_unread) file. Returns the files to
    /// prefetch now.
    pub fn read(&mut self, now: BootTime, tree: &impl CachedTree, read: Read) -> Vec<Ino> {
        if now.since(self.last_active) > IDLE_MAX {
            *self = ReadHistory::default();
        }
        self.last_active = now;
        let refund = self.unread.pop(&read.ino);
        if self.last_read.replace(read.ino) == Some(read.ino) && refund.is_none() {
            return Vec::new();
        }
        let earned = CREDIT_PER_USE * (FILE_COST + read.size);
        // A larger window is for a program whose next reads are known.
        let ahead = self.order().map_or(AHEAD_MIN, |_| AHEAD_MIN.max(tree.read_ahead()));
        let selection = ahead / SELECTION_PART;
        self.credit = ahead.min(self.credit + earned + refund.unwrap_or(0));
        self.earned = selection.min(self.earned + refund.unwrap_or(0));
        self.unread_cost -= refund.unwrap_or(0);
        let reads = self.count_read(read.dir);
        let is_cold = |ino| self.unread.contains(&ino) || tree.uncached_size(ino).is_some();
        // While one order holds, the other is not worth a scan.
        let is_known = self.predictions.iter().any(|it| it.order().is_some());
        for prediction in self.predictions.iter_mut().filter(|it| !is_known || it.order().is_some())
        {
            prediction.score(tree, read, is_cold);
        }
        if refund.is_none() {
            self.make_room(ahead - selection);
        }
        let is_evident = reads >= READ_MIN || self.order().is_some();
        let credit = if is_evident { self.credit } else { self.credit.min(self.earned) };
        let budget = credit.min(ahead.saturating_sub(self.unread_cost)).min(selection);
        let files = SELECTION_FILES.min(AHEAD_FILES - self.unread.len());
        // After a hit nothing is waiting, so the selection is postponed until it fills a request.
        let is_full = budget >= self.unread_cost.min(AHEAD_MIN / SELECTION_PART / 4) && files >= 32;
        self.scan_pause = self.scan_pause.saturating_sub(1);
        if budget == 0 || refund.is_some() && (!is_full || self.scan_pause > 0) {
            return Vec::new();
        }
        self.select(tree, read, budget, files)
    }

    /// The order in which the program reads, if it has one.
    fn order(&self) -> Option<Order> {
        self.predictions.iter().find_map(Prediction::order)
    }

    fn count_read(&mut self, dir: Ino) -> u32 {
        if self.reads_per_dir.len() > DIRS_MAX {
            self.reads_per_dir.pop_lru();
        }
        let reads = self.reads_per_dir.get_or_insert_mut(dir, || 0);
        *reads = reads.saturating_add(1);
        *reads
    }

    /// After a miss, writes off the oldest unread files, so that they do not block prefetching.
    fn make_room(&mut self, cost_max: u64) {
        while (self.unread_cost > cost_max || self.unread.len() > AHEAD_FILES - SELECTION_FILES)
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
        if let Some(order) = self.order() {
            candidates = order.next(tree, read, files, candidate);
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

#[cfg(test)]
mod tests;
