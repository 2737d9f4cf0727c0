//! Applies the stores in outdated mapped pages to the file's current bytes.

use crate::content::file::outdated::Original;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};

pub(crate) const PAGE: usize = 4096;

/// What replaces the pages that the kernel writes back.
#[derive(Debug)]
pub(crate) struct Merged {
    pub(crate) bytes: Vec<u8>,
    /// Both sides may have written a byte. The store's range is unknown, so its whole page has won.
    has_conflict: bool,
}

impl Merged {
    /// Fails with `Io` if a store cannot be told from an outdated byte.
    pub(crate) fn new(pages: &[u8], originals: &[Original], current: &[u8]) -> Result<Merged> {
        // A mapping never extends its file.
        let mut bytes = pages[..pages.len().min(current.len())].to_vec();
        let (mut has_conflict, inputs) = (false, originals.chunks(PAGE).zip(current.chunks(PAGE)));
        for (page, (originals, current)) in bytes.chunks_mut(PAGE).zip(inputs) {
            match merge_page(page, originals, current)? {
                Some(merged) => page.copy_from_slice(&merged),
                None => has_conflict = true,
            }
        }
        Ok(Merged { bytes, has_conflict })
    }

    pub(crate) fn log_conflict(&self, path: &str, offset: u64) {
        if self.has_conflict {
            tracing::warn!(
                path,
                offset,
                "a mapped page replaces another client's overlapping write"
            );
        }
    }

    /// Where the result equals `pages`, which begin at `offset`.
    pub(crate) fn unchanged(&self, offset: u64, pages: &[u8]) -> Vec<Range> {
        let mut ranges = Vec::<Range>::new();
        let pairs = (offset..).zip(self.bytes.iter().zip(pages));
        for (at, _) in pairs.filter(|(_, (merged, page))| merged == page) {
            match ranges.last_mut() {
                Some(last) if last.end == at => last.end += 1,
                _ => ranges.push(Range::of_len(at, 1)),
            }
        }
        ranges
    }
}

/// `None` for a conflict.
fn merge_page(page: &[u8], originals: &[Original], current: &[u8]) -> Result<Option<Vec<u8>>> {
    let merge = |((&ours, &original), &theirs): ((&u8, &Original), &u8)| match original {
        _ if ours == theirs => Ok(Some(ours)),
        Original::Current => Ok(Some(ours)),
        Original::Outdated(old) if theirs == old => Ok(Some(ours)),
        Original::Outdated(old) => Ok((ours == old).then_some(theirs)),
        Original::Unknown => {
            Err(FsError::new(Code::Io, "another client may have changed a mapped page"))
        }
    };
    let bytes = || page.iter().zip(originals).zip(current);
    let shows_store = bytes().any(|((ours, original), theirs)| match original {
        Original::Outdated(old) => ours != old,
        Original::Current | Original::Unknown => ours != theirs,
    });
    // The page is dirty, so a store that it does not show has written the earlier value.
    if !shows_store && page != current {
        return Ok(None);
    }
    bytes().map(merge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_are_merged_unless_they_overlap_the_other_change() {
        for (page, current, expected, has_conflict) in [
            ("S...", "..RR", "S.RR", false),
            ("SS..", ".SR.", "SSR.", false),
            ("S..S", ".R", "SR", false),
            ("S.S.", ".RR.", "S.S.", true),
            ("....", "R...", "....", true),
            ("....", "....", "....", false),
        ] {
            let originals = [Original::Outdated(b'.'); 4];
            let merged = Merged::new(page.as_bytes(), &originals, current.as_bytes()).unwrap();
            assert_eq!((&*merged.bytes, merged.has_conflict), (expected.as_bytes(), has_conflict));
        }
    }

    #[test]
    fn differing_byte_with_an_unknown_original_is_refused() {
        let originals = [Original::Current, Original::Unknown];
        assert_eq!(Merged::new(b"S.", &originals, b"..").unwrap().bytes, b"S.");
        assert_eq!(Merged::new(b"S.", &originals, b".R").unwrap_err().code, Code::Io);
    }
}
