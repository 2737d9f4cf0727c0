//! Saves the server's bytes before a commit that may contain corruption of the cache
//! (`docs/internals/design/kernel.md`). A failure here never fails the commit.

use super::Committer;
use crate::content::file::File;
use crate::content::task::off_thread;
use dfs_core::limits::{CHECKSUM_BLOCK, OVERWRITTEN_PER_COMMIT};
use dfs_core::range::{Range, RangeSet};
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;
use std::time::Duration;

/// Longest delay of a commit.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The same during a recall: the server revokes the lease of a client that uploads nothing.
const RECALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Most bytes in one saved part.
const PART_MAX: u64 = 1024 * 1024;

impl Committer {
    /// Saves what the next commit of a file overwrites, if a program may have the file mapped in
    /// passthrough mode. The caller must not hold the file's gate or commit queue.
    pub(super) async fn keep_overwritten(&self, file: &Arc<File>) {
        if file.lock().mapped_by.is_none() {
            return;
        }
        let timeout = if file.lock().machine.in_transit() { RECALL_TIMEOUT } else { TIMEOUT };
        let (ino, ver, mut parts) = (file.ino, file.view().working.version(), Vec::new());
        let fetch = Box::pin(self.fetch_overwritten(file, ver, &mut parts));
        let fetched = tokio::time::timeout(timeout, fetch).await;
        let mut kept = fetched.unwrap_or_else(|_| Err(FsError::new(Code::Io, "timed out")));
        if !parts.is_empty() {
            let cache = Arc::clone(&self.cache);
            kept = off_thread(&self.client, move || cache.keep_overwritten(ino, ver, &parts))
                .await
                .and(kept);
        }
        if let Err(error) = kept {
            let path = self.client.metadata.named(ino);
            tracing::info!(path, %error, "cannot keep all bytes that a commit overwrites");
        }
    }

    /// Appends the server's bytes in the unsaved ranges to `parts`, each with its offset.
    async fn fetch_overwritten(
        &self,
        file: &Arc<File>,
        ver: u64,
        parts: &mut Vec<(u64, Vec<u8>)>,
    ) -> Result<()> {
        let view = file.view();
        let Some(unsaved) = view.working.unsaved() else { return Ok(()) };
        let blocks = unsaved.ranges.iter().map(|range| range.align_out(CHECKSUM_BLOCK));
        let blocks: RangeSet = blocks.collect();
        // This call can wait for the end of a recall, and a recall waits for this function.
        if !file.lock().machine.in_transit() {
            self.versions.load_extents(file, &view, Range::ALL).await?;
        }
        let base = Range::new(0, view.manifest().size());
        let ranges: Vec<Range> = blocks.within(base).collect();
        let mut total = 0;
        for range in ranges.into_iter().flat_map(|range| range.cut(PART_MAX)) {
            total += range.len();
            if total > OVERWRITTEN_PER_COMMIT {
                return Err(FsError::new(Code::NoSpace, "the commit overwrites too many bytes"));
            }
            let sources = {
                let manifest = view.manifest();
                if manifest.ver() != ver || manifest.unknown(range).is_some() {
                    let text = format!("the extents of version {ver} are not known");
                    return Err(FsError::new(Code::Stale, text));
                }
                manifest.sources(range)
            };
            parts.push((range.start, self.remote.read_extents(file.ino, sources).await?));
        }
        Ok(())
    }
}
