//! A client's byte-range tokens of one file, and the data that it caches under them (PROTOCOL 4.4).
//!
//! The size of a file changes only under a write token from the smaller of the two sizes to
//! infinity. A client that holds any byte at or past the end therefore knows the exact size, and
//! one that holds only earlier bytes knows that they lie inside the file.

mod bytes;
#[cfg(test)]
mod tests;

pub use self::bytes::{ByteMap, Run};

use crate::GrantId;
use crate::grant::Mode;
use crate::limits::{FILE_SIZE_MAX, TOKENS_KEPT};
use crate::planted::{Fault, planted};
use crate::range::{Range, RangeSet};
use std::collections::BTreeMap;

/// The range with which an append asks for its token. It lies past the end of every file.
pub const APPEND: Range = Range { start: FILE_SIZE_MAX, end: FILE_SIZE_MAX + 1 };

/// Maximum number of ranges that are remembered as used.
const USED_MAX: usize = 4096;

/// The bytes that tokens must cover for an access to `range` of a file of `size` bytes.
pub fn required(mode: Mode, range: Range, size: u64) -> Range {
    match mode == Mode::Write && range.end > size {
        true => Range::new(range.start.min(size), u64::MAX),
        false => range,
    }
}

#[derive(Debug)]
struct Token {
    mode: Mode,
    parts: RangeSet,
}

/// The tokens of one file, with its cached and unsaved data.
///
/// Invariants: cached data is readable, unsaved data is writable, and the two are disjoint.
#[derive(Debug, Default)]
pub struct TokenCache {
    tokens: BTreeMap<GrantId, Token>,
    /// The union of all tokens.
    readable: RangeSet,
    /// The union of the write tokens.
    writable: RangeSet,
    /// The size, including unsaved data. It is reliable only for the held bytes.
    size: u64,
    /// The held bytes that were read or written here. A recall leaves them if it can.
    used: RangeSet,
    /// What consecutive recalls have taken since the last grant.
    surrendered: Option<Range>,
    clean: ByteMap,
    dirty: ByteMap,
    /// Counts the writes and the returns of tokens.
    changes: u64,
}

impl TokenCache {
    /// Adds a token. `size` is the size on the server, read after the grant and after all commits
    /// of this client.
    pub fn grant(&mut self, id: GrantId, mode: Mode, range: Range, size: u64) {
        let mut parts = RangeSet::new();
        parts.insert(range);
        self.tokens.insert(id, Token { mode, parts });
        self.readable.insert(range);
        if mode == Mode::Write {
            self.writable.insert(range);
        }
        (self.size, self.surrendered) = (size.max(self.dirty.end()), None);
    }

    /// Whether this token is held.
    pub fn has(&self, id: GrantId) -> bool {
        self.tokens.contains_key(&id)
    }

    /// The oldest token, if there are more than a client keeps.
    pub fn surplus(&self) -> Option<GrantId> {
        self.tokens.keys().next().copied().filter(|_| self.tokens.len() > TOKENS_KEPT)
    }

    /// The size of the file, as far as it concerns the held bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The bytes that an access depends on, if the tokens cover them.
    pub fn permits(&self, mode: Mode, range: Range) -> Option<Range> {
        let held = if mode == Mode::Write { &self.writable } else { &self.readable };
        Some(required(mode, range, self.size)).filter(|required| held.covers(*required))
    }

    /// The write tokens that overlap `range`.
    pub fn write_tokens(&self, range: Range) -> Vec<GrantId> {
        let overlaps = |token: &Token| token.mode == Mode::Write && token.parts.overlaps(range);
        self.tokens.iter().filter(|(_, token)| overlaps(token)).map(|(id, _)| *id).collect()
    }

    /// Each part of each write token.
    pub fn write_parts(&self) -> impl Iterator<Item = (GrantId, Range)> + '_ {
        let tokens = self.tokens.iter().filter(|(_, token)| token.mode == Mode::Write);
        tokens.flat_map(|(id, token)| token.parts.iter().map(|part| (*id, part)))
    }

    /// Records an access to held bytes.
    pub fn touch(&mut self, range: Range) {
        if self.used.count() >= USED_MAX {
            self.used.clear();
        }
        self.used.insert(range);
    }

    /// Copies the bytes at `off` that are here into `buffer`, and returns the missing ranges.
    pub fn read(&self, off: u64, buffer: &mut [u8]) -> Vec<Range> {
        let mut found = RangeSet::new();
        for map in [&self.clean, &self.dirty] {
            map.copy_to(off, buffer, &mut found);
        }
        found.gaps(Range::of_len(off, buffer.len() as u64))
    }

    /// Caches bytes that the server has. They must not overlap unsaved data.
    pub fn fill(&mut self, off: u64, data: &[u8]) {
        debug_assert!(self.readable.covers(Range::of_len(off, data.len() as u64)));
        self.clean.insert(off, data);
    }

    /// Records that the server has committed a write of `range`, whose bytes are not cached.
    pub fn committed(&mut self, range: Range) {
        self.changes += 1;
        self.clean.remove(range);
        self.size = self.size.max(range.end);
    }

    /// Buffers a write.
    pub fn write(&mut self, off: u64, data: &[u8]) {
        let range = Range::of_len(off, data.len() as u64);
        debug_assert!(self.permits(Mode::Write, range).is_some());
        self.committed(range);
        self.dirty.insert(off, data);
    }

    /// The unsaved data.
    pub fn dirty(&self) -> &ByteMap {
        &self.dirty
    }

    /// The memory that the cached data takes, in bytes.
    pub fn cached_bytes(&self) -> u64 {
        self.clean.memory()
    }

    /// Records that the server has committed all unsaved data.
    pub fn flushed(&mut self) {
        self.changes += 1;
        self.clean.absorb(std::mem::take(&mut self.dirty));
    }

    /// Drops the cached data, and keeps the tokens and the unsaved data.
    pub fn evict(&mut self) {
        self.clean = ByteMap::default();
    }

    /// Like [`evict`](Self::evict), but keeps the data of a range.
    pub fn evict_except(&mut self, kept: Range) {
        self.clean.remove(Range::new(0, kept.start));
        self.clean.remove(Range::new(kept.end, u64::MAX));
    }

    /// The bytes of the file that are not here, as far as the tokens cover `range` without a gap.
    pub fn uncached(&self, range: Range) -> Vec<Range> {
        let held = self.readable.within(range).next().filter(|held| held.start == range.start);
        let Some(held) = held else { return Vec::new() };
        let held = held.intersect(Range::new(0, self.size));
        let mut here = RangeSet::new();
        for map in [&self.clean, &self.dirty] {
            map.overlapping(held).for_each(|(span, _)| here.insert(span));
        }
        here.gaps(held)
    }

    /// A number that changes whenever data that was requested earlier may be outdated or not held.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Drops everything, and returns the tokens that were held.
    pub fn clear(&mut self) -> Vec<GrantId> {
        let empty = TokenCache { changes: self.changes + 1, ..TokenCache::default() };
        std::mem::replace(self, empty).tokens.into_keys().collect()
    }

    /// Gives up at least `wanted` of a token, and returns the range to release. There must be no
    /// unsaved data, because it may have moved the end of the file.
    pub fn surrender(&mut self, id: GrantId, wanted: Range) -> Range {
        self.changes += 1;
        let mut range = self.spare(wanted);
        let Some(token) = self.tokens.get_mut(&id) else { return Range::ALL };
        token.parts.remove(range);
        if token.parts.is_empty() || token.parts.count() > TOKENS_KEPT {
            self.tokens.remove(&id);
            range = Range::ALL;
        }
        (self.readable, self.writable) = Default::default();
        for token in self.tokens.values() {
            for part in token.parts.iter() {
                self.readable.insert(part);
                if token.mode == Mode::Write {
                    self.writable.insert(part);
                }
            }
        }
        for lost in self.readable.gaps(range) {
            self.used.remove(lost);
            if !planted(Fault::ReturnedDataKept) {
                self.clean.remove(lost);
            }
        }
        range
    }

    /// Extends a recalled range over the unused bytes on both sides, so that the other client need
    /// not ask for each of its next accesses. If that client works its way through used bytes, each
    /// recall doubles what it has received.
    fn spare(&mut self, wanted: Range) -> Range {
        let (start, end) = match self.surrendered {
            // The same request recalls another token.
            Some(earlier) if earlier.covers(wanted) => return earlier,
            Some(earlier) if earlier.end == wanted.start => {
                (earlier.start, wanted.end.max(wanted.start.saturating_add(earlier.len())))
            }
            _ => (wanted.start, wanted.end),
        };
        let start = self.used.within(Range::new(0, start)).last().map_or(0, |used| used.end);
        let end = self.used.within(Range::new(end, u64::MAX)).next().map_or(u64::MAX, |u| u.start);
        *self.surrendered.insert(Range::new(start, end))
    }
}
