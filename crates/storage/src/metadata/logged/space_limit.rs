//! Bounds the rows that are logged but not applied. A store that has no space to apply them could
//! not free any either.

use crate::disk::Space;
use dfs_core::{Code, FsError, Result};
use std::path::{Path, PathBuf};

/// Log size at which the next commit waits for the rows to be applied.
const FULL_BYTES: u64 = 32 << 20;
/// On a nearly full disk, that is this part of the free space.
const FREE_SPACE_PART: u64 = 16;
/// A record takes its space in this log, in that of the store, and in the store. As much again
/// covers the overhead of pages, and the commits that free space afterwards.
const COPIES: u64 = 6;
/// A shorter log or record needs no look at the free space.
const SMALL_BYTES: u64 = 256 << 10;

/// The disk of the log and the store.
pub(super) struct SpaceLimit(PathBuf);

impl SpaceLimit {
    pub(super) fn for_log(file: &Path) -> SpaceLimit {
        SpaceLimit(file.with_file_name("."))
    }

    fn has_space(&self, len: u64, times: u64) -> bool {
        len < SMALL_BYTES || Space::of(&self.0).map_or(true, |space| space.available >= len * times)
    }

    /// Whether a log of this length may grow.
    pub(super) fn may_grow(&self, len: u64) -> bool {
        len < FULL_BYTES && self.has_space(len, FREE_SPACE_PART)
    }

    /// Whether a record of this length leaves room for the earlier ones that are not applied.
    pub(super) fn is_minor(&self, len: u64) -> bool {
        self.has_space(len, FREE_SPACE_PART)
    }

    /// Fails with `NoSpace` if a record of this length could not be applied.
    pub(super) fn check_record(&self, len: u64) -> Result<()> {
        let full = || FsError::new(Code::NoSpace, "metadata store: the disk is too full");
        self.has_space(len, COPIES).then_some(()).ok_or_else(full)
    }
}
