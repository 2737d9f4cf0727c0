//! The share of the cache that holds data fetched ahead of sequential readers.
//!
//! Each reader reserves its window. A window may take a quarter of what the other readers leave of
//! the budget (the dynamic threshold of Choudhury and Hahne). The windows therefore converge on
//! equal sizes, and a new reader finds room. Eviction takes reserved ranges last.

use dfs_core::Ino;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::{Range, RangeSet};
use lru::LruCache;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// All windows together take about 1/`BUDGET_PART` of the cache at most.
const BUDGET_PART: u64 = 2;
/// One window takes at most 1/`WINDOW_PART` of the budget that the others leave.
const WINDOW_PART: u64 = 4;
/// A reservation expires when other readers have read this many times the size of the cache.
const IDLE_TURNOVERS: u64 = 2;

/// The reserved windows of all readers. Does no I/O. Its lock is taken last.
#[derive(Debug)]
struct Windows {
    cache_bytes: u64,
    /// By reader, in order of the last read.
    windows: LruCache<u64, Window>,
    /// Sum of the lengths of `windows`.
    reserved_bytes: u64,
    /// Bytes read sequentially so far. This is the clock by which reservations expire.
    read_bytes: u64,
    last_reader: u64,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    ino: Ino,
    range: Range,
    /// `read_bytes` at the last read.
    used_at: u64,
}

/// One reader's reservation, which ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    windows: Arc<Mutex<Windows>>,
    reader: u64,
    ino: Ino,
}

/// The reservations of all readers of one cache.
#[derive(Debug)]
pub(crate) struct ReadAhead(Arc<Mutex<Windows>>);

impl ReadAhead {
    pub(super) fn new(cache_bytes: u64) -> ReadAhead {
        ReadAhead(Arc::new(Mutex::new(Windows::new(cache_bytes))))
    }

    /// An empty reservation for a sequential reader of `ino`.
    pub(crate) fn reserve(&self, ino: Ino) -> Reservation {
        let mut windows = self.0.lock();
        windows.last_reader += 1;
        Reservation { windows: Arc::clone(&self.0), reader: windows.last_reader, ino }
    }

    /// The reserved ranges of each file, in whole checksum blocks.
    pub(super) fn reserved_ranges(&self) -> HashMap<Ino, RangeSet> {
        let mut ranges: HashMap<Ino, RangeSet> = HashMap::new();
        for (_, window) in &self.0.lock().windows {
            ranges.entry(window.ino).or_default().insert(window.range.align_out(CHECKSUM_BLOCK));
        }
        ranges
    }
}

impl Reservation {
    /// Moves the window after a sequential `read`. `choose` receives the allowed length and returns
    /// the range to fetch, which is also the result.
    pub(crate) fn advance(&self, read: Range, choose: impl FnOnce(u64) -> Range) -> Range {
        self.windows.lock().advance(self.reader, self.ino, read, choose)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.windows.lock().remove(self.reader);
    }
}

impl Windows {
    fn new(cache_bytes: u64) -> Windows {
        let windows = LruCache::unbounded();
        Windows { cache_bytes, windows, reserved_bytes: 0, read_bytes: 0, last_reader: 0 }
    }

    fn advance(
        &mut self,
        reader: u64,
        ino: Ino,
        read: Range,
        choose: impl FnOnce(u64) -> Range,
    ) -> Range {
        let before = self.remove(reader).map(|window| window.range);
        self.read_bytes += read.len();
        self.expire();
        let left = (self.cache_bytes / BUDGET_PART).saturating_sub(self.reserved_bytes);
        let next = choose(left / WINDOW_PART);
        // What was requested for a larger window stays reserved until it is read.
        let requested = before.filter(|range| range.start <= read.end).map_or(0, |range| range.end);
        let range = Range::new(read.end, next.end.max(requested));
        if !range.is_empty() {
            self.reserved_bytes += range.len();
            self.windows.put(reader, Window { ino, range, used_at: self.read_bytes });
        }
        next
    }

    fn expire(&mut self) {
        let idle_bytes = self.cache_bytes.saturating_mul(IDLE_TURNOVERS);
        while let Some((&reader, window)) = self.windows.peek_lru()
            && self.read_bytes - window.used_at > idle_bytes
        {
            self.remove(reader);
        }
    }

    fn remove(&mut self, reader: u64) -> Option<Window> {
        let window = self.windows.pop(&reader)?;
        self.reserved_bytes -= window.range.len();
        Some(window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// Reads the `n`th MiB and returns the length of the window.
    fn read(windows: &mut Windows, reader: u64, n: u64) -> u64 {
        let read = Range::of_len(n * MIB, MIB);
        windows.advance(reader, Ino(reader), read, |most| Range::of_len(read.end, most)).len()
    }

    #[test]
    fn windows_of_many_readers_converge_within_half_of_the_cache() {
        let (mut windows, mut lengths) = (Windows::new(64 * MIB), Vec::new());
        for n in 0..40 {
            lengths = (0..16).map(|reader| read(&mut windows, reader, n)).collect();
            assert!(windows.reserved_bytes <= 32 * MIB);
        }
        assert!(lengths.iter().all(|length| (MIB..2 * MIB).contains(length)), "{lengths:?}");
    }

    #[test]
    fn reservation_ends_with_its_reader_or_when_it_is_idle() {
        let mut windows = Windows::new(64 * MIB);
        assert_eq!(read(&mut windows, 1, 0), 8 * MIB);
        assert_eq!(read(&mut windows, 2, 0), 6 * MIB);
        windows.remove(2);
        let lengths: Vec<u64> = (0..130).map(|n| read(&mut windows, 3, n)).collect();
        assert_eq!((lengths[0], lengths[100], lengths[129]), (6 * MIB, 6 * MIB, 8 * MIB));
    }
}
