//! The limits of the metadata cache, and those that follow from them.

use dfs_core::limits::PROMISES_PER_SESSION;

/// The default size is this part of the available memory.
const MEMORY_PART: u64 = 10;
/// A listed file with attributes and a name of ordinary length, in bytes.
const FILE_BYTES: usize = 600;
/// An eviction frees this part of a limit, but at most the room of `SLACK_FILES`.
const SLACK_PART: usize = 32;
const SLACK_FILES: usize = 1024;
/// The excess in bytes at which replies are not cached, because eviction has fallen behind.
const EXCESS_MAX: usize = 32 << 20;

/// A size of the cache, or a limit on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) bytes: usize,
    pub(super) promises: usize,
}

impl Size {
    pub(super) fn exceeds(self, limit: Size) -> bool {
        self.bytes > limit.bytes || self.promises > limit.promises
    }
}

/// How much the cache may hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    pub(super) bytes: usize,
    /// The number at which the server refuses further promises.
    pub(super) promises_max: usize,
}

impl Capacity {
    /// The default with `memory` bytes available, until the server announces its budget.
    pub(super) fn for_memory(memory: u64) -> Capacity {
        let bytes = usize::try_from(memory / MEMORY_PART).unwrap_or(usize::MAX);
        Capacity { bytes, promises_max: PROMISES_PER_SESSION }
    }

    /// The size at which eviction starts. The server still counts the releases in flight.
    pub(super) fn limit(self) -> Size {
        Size { bytes: self.bytes, promises: self.promises_max - self.promises_max / 8 }
    }

    /// The size at which eviction ends.
    pub(super) fn target(self) -> Size {
        let Size { bytes, promises } = self.limit();
        Size {
            bytes: bytes - (bytes / SLACK_PART).min(SLACK_FILES * FILE_BYTES),
            promises: promises - (promises / SLACK_PART).min(SLACK_FILES),
        }
    }

    /// Whether a cache of this size takes further replies.
    pub(super) fn admits(self, size: Size) -> bool {
        size.bytes < self.bytes.saturating_add(EXCESS_MAX)
    }

    /// The entries of the longest listing that is cached, which fits with its attributes.
    pub(super) fn listing_max(self) -> usize {
        self.files() / 4 * 3
    }

    /// The entries that may be fetched ahead of a program, if the cached inodes take `inode_bytes`
    /// on average. Long names, link targets and ACLs make them several times larger.
    pub(super) fn prefetch_max(self, inode_bytes: usize) -> usize {
        self.files().min(self.bytes / inode_bytes.max(1)) / 4
    }

    /// The memory for the names of one directory, in bytes. More would displace their attributes.
    pub(super) fn directory_max(self) -> usize {
        self.bytes / 2
    }

    fn files(self) -> usize {
        (self.bytes / FILE_BYTES).min(self.limit().promises)
    }
}
