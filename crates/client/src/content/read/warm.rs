//! Fetching files before anybody reads them, because a user asks for it.

use super::Content;
use crate::content::remote::system;
use dfs_core::limits::REPLY_DATA_MAX;
use dfs_core::range::Range;
use dfs_core::{Ino, Result};

/// Bytes that are fetched for one question: some requests to the file store at a time.
const STEP: u64 = 8 * 1024 * 1024;

impl Content {
    /// Brings a part of the current version from `from` on here; says where the next one begins, if that was not
    /// the last.
    ///
    /// Errors: those of opening and reading; `NoSpace` if the cache has no room.
    pub(crate) async fn warm(&self, ino: Ino, from: u64) -> Result<Option<u64>> {
        let file = self.current(&system(), ino, true, REPLY_DATA_MAX).await?;
        let view = file.view();
        let size = view.working.size();
        let part = Range::of_len(from, STEP).intersect(Range::new(0, size));
        if !part.is_empty() {
            self.ensure(&file, &view, part).await?;
        }
        Ok(Some(part.end).filter(|end| !part.is_empty() && *end < size))
    }
}
