//! Warms the cache at the user's request.

use super::Reader;
use crate::content::remote::system;
use dfs_core::limits::REPLY_DATA_MAX;
use dfs_core::range::Range;
use dfs_core::{Ino, Result};

/// Bytes fetched per call, enough for several concurrent file store requests.
const STEP: u64 = 8 * 1024 * 1024;

impl Reader {
    /// Caches one part of the current version, starting at `from`. Returns the offset of the next
    /// part, if any.
    ///
    /// Errors: those of opening and reading; `NoSpace` if the cache is full.
    pub(crate) async fn warm(&self, ino: Ino, from: u64) -> Result<Option<u64>> {
        let file = self.revalidator.current(&system(), ino, true, REPLY_DATA_MAX).await?;
        let view = file.view();
        let size = view.working.size();
        let part = Range::of_len(from, STEP).intersect(Range::new(0, size));
        if !part.is_empty() {
            self.fetcher.ensure(&file, &view, part).await?;
        }
        Ok(Some(part.end).filter(|end| !part.is_empty() && *end < size))
    }
}
