//! What the metadata cache records for its next eviction.

use crate::turnover::Turnover;
use dfs_core::Ino;
use std::collections::{BTreeSet, VecDeque};

/// The state between batches.
#[derive(Default)]
pub(super) struct Upkeep {
    /// A batch has been requested, or the last one could release nothing.
    pub(super) is_requested: bool,
    /// Inodes that were kept for their directories since the last directory left.
    pub(super) passed_over: usize,
    /// Inodes that lost their last name here. No invalidation drops those.
    pub(super) removed: VecDeque<Ino>,
    /// Directories that have too many names.
    pub(super) crowded: BTreeSet<Ino>,
    /// The evictions for the size limit, and for the server's budget.
    pub(super) for_size: Turnover,
    pub(super) for_server: Turnover,
}
