//! Counts data cache hits and misses, once per open for reading.
//!
//! Reads cannot be counted: a small file gets its data with the reply at the open, and reads from
//! the page cache or in passthrough mode never reach this process.

use super::{Opener, data_max};
use crate::content::file::File;
use crate::types::OpenFlags;
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use std::sync::Arc;

impl Opener {
    /// The version of which all data is cached, if the open reads. Call it before revalidation.
    pub(super) fn cached_version(
        &self,
        ino: Ino,
        known: Option<&File>,
        flags: OpenFlags,
    ) -> Result<Option<u64>> {
        let working = match known {
            _ if data_max(flags) == 0 => None,
            Some(file) => Some(Arc::clone(&file.view().working)),
            None => self.services.cache.get(ino)?,
        };
        let complete =
            working.filter(|working| working.missing(Range::new(0, working.size())).is_empty());
        Ok(complete.map(|working| working.version()))
    }

    /// Counts a hit if the revalidated `file` still has the `cached` version.
    pub(super) fn count_hit(&self, file: &File, cached: Option<u64>, flags: OpenFlags) {
        if data_max(flags) == 0 {
            return;
        }
        let (view, metrics) = (file.view(), &self.services.client.metrics);
        match view.working.size() {
            0 => {}
            _ if cached == Some(view.working.version()) => metrics.data_hits.inc(),
            _ => metrics.data_misses.inc(),
        }
    }
}
