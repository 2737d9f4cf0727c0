//! What the kernel's pages held when another client changed the file.
//!
//! The kernel writes a mapped page back as a whole. Only a comparison with its earlier content tells
//! the stores from the bytes that would undo the other client's change.

use crate::cache::{ReadOutcome, WorkingFile};
use dfs_core::limits::CHECKSUM_BLOCK;
use dfs_core::range::{Range, RangeSet};
use parking_lot::Mutex;
use std::sync::Arc;

/// The most bytes that one change of the version copies to memory.
const COPY_MAX: u64 = 16 << 20;

/// A byte of the kernel's pages, without any unsaved store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Original {
    /// The file still has it.
    Current,
    /// It is from an earlier version.
    Outdated(u8),
    /// Likewise, and the cache did not have it.
    Unknown,
}

/// The outdated bytes of one file. They are kept while a [`Retention`] exists.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutdatedPages(Arc<Mutex<Versions>>);

#[derive(Debug, Default)]
struct Versions {
    /// Their ranges are disjoint.
    all: Vec<Version>,
    retentions: usize,
}

#[derive(Debug)]
struct Version {
    /// Where the kernel may still show this version.
    ranges: RangeSet,
    size: u64,
    content: Content,
}

#[derive(Debug)]
enum Content {
    /// Parts, each with its offset.
    Copied(Vec<(u64, Vec<u8>)>),
    Retired(Arc<WorkingFile>),
}

/// Stands for an invalidation or a write-back in progress.
pub(crate) struct Retention(OutdatedPages);

impl Drop for Retention {
    fn drop(&mut self) {
        let mut versions = self.0.0.lock();
        versions.retentions -= 1;
        let unused = (versions.retentions == 0).then(|| std::mem::take(&mut versions.all));
        // A large working file takes long to free.
        drop(versions);
        drop(unused);
    }
}

impl OutdatedPages {
    pub(crate) fn retain(&self) -> Retention {
        self.0.lock().retentions += 1;
        Retention(self.clone())
    }

    /// Keeps the bytes that a new version is about to change. Returns true if they are too many to
    /// copy, so that the new version needs another working file.
    pub(crate) fn add(&self, working: &Arc<WorkingFile>, changed: &[Range]) -> bool {
        let (present, size) = (working.present(), working.size());
        // The cache drops whole blocks, whose rest the next version may change.
        let blocks = changed.iter().flat_map(|it| present.within(it.align_out(CHECKSUM_BLOCK)));
        let mut dropped = RangeSet::from_iter(blocks);
        let retires = dropped.bytes() > COPY_MAX;
        let content = if retires {
            dropped = present;
            Content::Retired(Arc::clone(working))
        } else {
            Content::Copied(copy(working, dropped.iter()))
        };
        let mut ranges = RangeSet::from_iter(dropped.iter().chain(changed.iter().copied()));
        let all = &mut self.0.lock().all;
        all.iter().flat_map(|it| it.ranges.iter()).for_each(|older| ranges.remove(older));
        all.push(Version { ranges, size, content });
        all.retain(|it| !it.ranges.is_empty());
        retires
    }

    /// Marks ranges whose earlier bytes were lost with the daemon that had kept them.
    pub(crate) fn add_unknown(&self, ranges: RangeSet) {
        ranges.iter().for_each(|range| self.refresh(range));
        let content = Content::Copied(Vec::new());
        self.0.lock().all.push(Version { ranges, size: u64::MAX, content });
    }

    /// Records that the kernel has the file's current bytes in `range`.
    pub(crate) fn refresh(&self, range: Range) {
        self.0.lock().all.iter_mut().for_each(|it| it.ranges.remove(range));
    }

    pub(crate) fn overlaps(&self, range: Range) -> bool {
        self.0.lock().all.iter().any(|it| it.ranges.overlaps(range))
    }

    /// Each byte of `range`, unless all are current.
    pub(crate) fn originals(&self, range: Range) -> Option<Vec<Original>> {
        let mut found = None;
        for version in &self.0.lock().all {
            for part in version.ranges.within(range) {
                let all =
                    found.get_or_insert_with(|| vec![Original::Current; range.len() as usize]);
                version.read(part, &mut all[indices(part, range.start)]);
            }
        }
        found
    }
}

impl Version {
    fn read(&self, range: Range, into: &mut [Original]) {
        // The last page is padded with zeros.
        into.fill(Original::Outdated(0));
        into[..self.size.saturating_sub(range.start).min(range.len()) as usize]
            .fill(Original::Unknown);
        let parts = match &self.content {
            Content::Copied(parts) => parts,
            Content::Retired(working) => &copy(working, working.present().within(range)),
        };
        for (start, bytes) in parts {
            let common = range.intersect(Range::of_len(*start, bytes.len() as u64));
            if !common.is_empty() {
                let to = into[indices(common, range.start)].iter_mut();
                let pairs = to.zip(&bytes[indices(common, *start)]);
                pairs.for_each(|(to, byte)| *to = Original::Outdated(*byte));
            }
        }
    }
}

/// Those of `ranges` that can be read.
fn copy(working: &WorkingFile, ranges: impl Iterator<Item = Range>) -> Vec<(u64, Vec<u8>)> {
    let read = |range: Range| {
        let mut bytes = Vec::new();
        let is_read = matches!(working.read(range, &mut bytes), Ok(ReadOutcome::Bytes(_)));
        is_read.then_some((range.start, bytes))
    };
    ranges.filter_map(read).collect()
}

fn indices(range: Range, base: u64) -> std::ops::Range<usize> {
    (range.start - base) as usize..(range.end - base) as usize
}
