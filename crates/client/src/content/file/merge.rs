//! Applies the stores in outdated mapped pages to the file's current bytes.
//!
//! A store of the value that a page already shows leaves no trace, so another client's change of
//! such a byte is kept. Under a lock that could tear a record, and the page is refused instead.

use crate::content::file::outdated::Original;
use dfs_core::range::{Range, RangeSet};
use dfs_core::{Code, FsError, Result};

pub(crate) const PAGE: usize = 4096;
/// The code with which a merge of several pages fails.
const MIXED: Code = Code::StaleVersion;

/// Whether a write-back has failed for only some of its `pages`, so that they must be written apart.
pub(crate) fn must_split(error: &FsError, pages: &[u8]) -> bool {
    error.code == MIXED && pages.len() > PAGE
}

/// Pages that the kernel writes back.
#[derive(Clone, Copy)]
pub(crate) struct WriteBack<'a> {
    pub(crate) off: u64,
    pub(crate) pages: &'a [u8],
    /// Their stores precede every change of another client that they lack.
    pub(crate) is_timely: bool,
}

/// Who has visibly changed a byte since the kernel loaded it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    /// This client, nobody, or both to the same value.
    NotRemote,
    Remote,
    Both,
    Unknown,
}

impl Change {
    fn of(ours: u8, original: Original, theirs: u8) -> Change {
        match original {
            _ if ours == theirs => Change::NotRemote,
            Original::Current => Change::NotRemote,
            Original::Outdated(old) if theirs == old => Change::NotRemote,
            Original::Outdated(old) if ours == old => Change::Remote,
            Original::Outdated(_) => Change::Both,
            Original::Unknown => Change::Unknown,
        }
    }
}

impl WriteBack<'_> {
    /// The bytes to write instead. `locked` has this client's exclusive record locks.
    ///
    /// Errors: `Io` if a page conflicts with another client's write; see also [`must_split`].
    pub(crate) fn merge(
        &self,
        originals: &[Original],
        current: &[u8],
        locked: &RangeSet,
    ) -> Result<Vec<u8>> {
        // A mapping never extends its file.
        let mut merged = self.pages[..self.pages.len().min(current.len())].to_vec();
        let inputs = originals.chunks(PAGE).zip(current.chunks(PAGE));
        let pages = (self.off..).step_by(PAGE).zip(merged.chunks_mut(PAGE));
        for ((start, page), (originals, current)) in pages.zip(inputs) {
            let bytes = page.iter().zip(originals).zip(current);
            let changes = Vec::from_iter(bytes.map(|((a, old), b)| Change::of(*a, *old, *b)));
            if !self.is_unambiguous(start, &changes, locked) {
                let text = format!("another client has changed the mapped page at offset {start}");
                let code = if self.pages.len() > PAGE { MIXED } else { Code::Io };
                return Err(FsError::new(code, text));
            }
            for (at, _) in changes.iter().enumerate().filter(|(_, it)| **it == Change::Remote) {
                page[at] = current[at];
            }
        }
        Ok(merged)
    }

    fn is_unambiguous(&self, start: u64, changes: &[Change], locked: &RangeSet) -> bool {
        let may_tear_record = |at| !self.is_timely && locked.overlaps(Range::of_len(at, 1));
        // Overlapping writes are not mixed. The page wins only if it replaces all of the other.
        let overlaps = changes.contains(&Change::Both);
        (start..).zip(changes).all(|(at, change)| match change {
            Change::NotRemote | Change::Both => true,
            Change::Remote => !overlaps && !may_tear_record(at),
            Change::Unknown => false,
        })
    }

    /// Where the pages equal the result of [`merge`](Self::merge).
    pub(crate) fn equal_to(&self, merged: &[u8]) -> Vec<Range> {
        let mut ranges = Vec::<Range>::new();
        let pairs = (self.off..).zip(merged.iter().zip(self.pages));
        for (at, _) in pairs.filter(|(_, (merged, page))| merged == page) {
            match ranges.last_mut() {
                Some(last) if last.end == at => last.end += 1,
                _ => ranges.push(Range::of_len(at, 1)),
            }
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel has loaded `....`.
    fn merge(page: &str, current: &str, is_timely: bool, locked: Range) -> Option<String> {
        let write_back = WriteBack { off: 0, pages: page.as_bytes(), is_timely };
        let (originals, locked) = ([Original::Outdated(b'.'); 4], RangeSet::from_iter([locked]));
        let merged = write_back.merge(&originals, current.as_bytes(), &locked);
        merged.ok().map(|bytes| String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn regression_locked_page_undoes_no_remote_write_and_loses_no_later_store() {
        for (page, current, timely, late) in [
            ("S...", "....", Some("S..."), Some("S...")),
            ("SS..", ".R..", Some("SS.."), Some("SS..")),
            ("S...", "..RR", Some("S.RR"), None),
            ("SS..", ".SR.", Some("SSR."), None),
            ("S..S", ".R", Some("SR"), None),
            ("....", "R...", Some("R..."), None),
            ("S.S.", ".RR.", None, None),
        ] {
            let results = [true, false].map(|it| merge(page, current, it, Range::new(0, 4)));
            assert_eq!(results.each_ref().map(Option::as_deref), [timely, late], "{page}");
            assert_eq!(merge(page, current, false, Range::new(0, 0)).as_deref(), timely, "{page}");
        }
    }

    #[test]
    fn late_page_is_merged_if_the_remote_write_is_outside_its_lock() {
        for (start, end, expected) in [(0, 2, Some("S.R.")), (0, 3, None), (3, 4097, Some("S.R."))]
        {
            assert_eq!(merge("S...", "..R.", false, Range::new(start, end)).as_deref(), expected);
        }
    }

    #[test]
    fn differing_byte_with_an_unknown_original_is_refused() {
        let write_back = WriteBack { off: 0, pages: b"S.", is_timely: true };
        let originals = [Original::Current, Original::Unknown];
        let merge = |current| write_back.merge(&originals, current, &RangeSet::new());
        assert_eq!(merge(b"..").unwrap(), b"S.");
        assert_eq!(merge(b".R").unwrap_err().code, Code::Io);
    }
}
