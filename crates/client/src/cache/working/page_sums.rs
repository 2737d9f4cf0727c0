//! A second checksum for each page of a file that may be mapped in passthrough mode.
//!
//! A record that ends with its own CRC-32C can be replaced without changing the CRC-32C of its
//! block, so the cache's checksums miss such a store. These use another polynomial. They describe
//! the bytes that the daemon expects on disk, and exist only in memory.

use super::{State, WorkingFile};
use dfs_core::Result;
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::{Range, RangeSet};
use std::collections::BTreeMap;

const PAGE: u64 = 4096;

/// The page checksums of one file. The default tracks nothing.
#[derive(Debug, Default)]
pub(super) struct PageSums {
    /// Checksums by offset. Pages of zeros have the checksum 0, and no entry.
    sums: BTreeMap<u64, u32>,
    /// The offset below which pages are tracked.
    end: u64,
}

impl PageSums {
    /// Expects `bytes`, which are whole pages from offset `start`.
    pub(super) fn accept(&mut self, start: u64, bytes: &[u8]) {
        for (page, sum) in sums_of(start, bytes, self.end) {
            self.set(page, sum);
        }
    }

    /// The unexpected pages among `bytes`, which are whole pages from offset `start`.
    pub(super) fn differing(&self, start: u64, bytes: &[u8]) -> RangeSet {
        let sums = sums_of(start, bytes, self.end);
        sums.filter(|(page, sum)| self.get(*page) != *sum).map(|(page, _)| page).collect()
    }

    fn get(&self, page: Range) -> u32 {
        self.sums.get(&page.start).copied().unwrap_or(0)
    }

    fn set(&mut self, page: Range, sum: u32) {
        match sum {
            0 => self.sums.remove(&page.start),
            _ => self.sums.insert(page.start, sum),
        };
    }
}

impl WorkingFile {
    /// Checksums the pages of a passthrough file before a program can map it for writing.
    ///
    /// Errors: those of the cache's file system.
    pub(crate) fn track_pages(&self) -> Result<()> {
        loop {
            // Locks per block, so that readers and writers can proceed.
            let mut state = self.lock();
            let block = Range::of_len(state.passthrough.pages.end, CHECKSUM_BLOCK);
            if !state.passthrough.active {
                return Ok(());
            }
            if block.start >= state.map.size {
                state.passthrough.pages.end = u64::MAX;
                return Ok(());
            }
            let bytes = state.bytes_of(block)?;
            state.passthrough.pages.end = block.end;
            state.passthrough.pages.accept(block.start, &bytes);
        }
    }
}

impl State {
    /// The pages that overlap `range` and that something other than the daemon has changed.
    pub(super) fn unexpected_pages(&self, range: Range) -> Result<RangeSet> {
        let pages = self.tracked(range).align_out(PAGE);
        Ok(self.passthrough.pages.differing(pages.start, &self.bytes_of(pages)?))
    }

    /// Must precede each write of the daemon to the working file.
    pub(super) fn expect_bytes(&mut self, off: u64, data: &[u8]) {
        for part in self.tracked(Range::of_len(off, data.len() as u64)).cut(PAGE) {
            let new = &data[(part.start - off) as usize..][..part.len() as usize];
            let page = part.align_out(PAGE);
            if part == page {
                self.passthrough.pages.accept(page.start, new);
                continue;
            }
            // After a failed read the page differs, and is at worst committed once more.
            let Ok(mut bytes) = self.bytes_of(page) else { continue };
            // A store elsewhere in the page must still differ afterwards.
            let difference = self.passthrough.pages.get(page) ^ sum(&bytes);
            bytes[(part.start - page.start) as usize..][..new.len()].copy_from_slice(new);
            self.passthrough.pages.set(page, sum(&bytes) ^ difference);
        }
    }

    /// Must precede each hole punch and truncation of the working file.
    pub(super) fn expect_zeros(&mut self, range: Range) {
        let pages = range.align_out(PAGE);
        let with_data = self.passthrough.pages.sums.range(pages.start..pages.end);
        let parts = with_data.map(|(at, _)| Range::of_len(*at, PAGE).intersect(range));
        for part in parts.collect::<Vec<_>>() {
            self.expect_bytes(part.start, &[0; PAGE as usize][..part.len() as usize]);
        }
    }

    /// The part of `range` that has page checksums.
    pub(super) fn tracked(&self, range: Range) -> Range {
        range.intersect(Range::new(0, self.passthrough.pages.end))
    }
}

/// The pages of `bytes` from offset `start` up to offset `end`, with their checksums.
fn sums_of(start: u64, bytes: &[u8], end: u64) -> impl Iterator<Item = (Range, u32)> {
    Range::new(start, end).cut(PAGE).zip(bytes.chunks_exact(PAGE as usize).map(sum))
}

/// CRC-32 without its initial and final inversion, which makes it 0 for zeros.
fn sum(page: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(!0);
    hasher.update(page);
    !hasher.finalize()
}
