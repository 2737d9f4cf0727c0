//! Reading an open file (PROTOCOL 4.3).
//!
//! [`Reader`] serves a read from the working file under the shared gate, so all its bytes are of
//! one version. On a miss, [`fetch::Fetcher`] fills the cache and the read is repeated. If the
//! cache is full or has failed, the read bypasses it.

pub(super) mod fetch;
pub(super) mod mappings;
pub(super) mod prefetch;
pub(super) mod revalidate;
mod seek;
mod warm;

use crate::cache::ReadOutcome;
use crate::content::file::File;
use crate::content::file::handle::Handle;
use crate::content::file::view::View;
use crate::content::read::fetch::{Fetcher, ROUNDS};
use crate::content::read::revalidate::Revalidator;
use crate::content::services::Services;
use dfs_core::limits::{CHECKSUM_BLOCK, CHUNK, READ_MAX, REPLY_DATA_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;

component! {
    /// Serves reads.
    pub(crate) struct Reader {
        services: Arc<Services>,
        fetcher: Arc<Fetcher>,
        revalidator: Arc<Revalidator>,
    }
}

impl Reader {
    /// Implements [`Content::read`](crate::content::Content::read).
    pub(crate) async fn read(self: &Arc<Self>, fh: u64, off: u64, len: u32) -> Result<Vec<u8>> {
        let handle = self.services.files.handles.get(fh)?;
        self.services.page_cache.pages_requested();
        self.read_for(&handle, off, len, false).await
    }

    /// Implements [`Content::read_pages`](crate::content::Content::read_pages).
    pub(crate) async fn read_pages(
        self: &Arc<Self>,
        fh: u64,
        off: u64,
        len: u32,
    ) -> Result<Vec<u8>> {
        let handle = self.services.files.handles.get(fh)?;
        self.services.page_cache.pages_requested();
        handle.file.pages_requested();
        handle.file.lock().handle_used(fh);
        if handle.file.lock().read_writers > 0 {
            handle.check()?;
            Box::pin(mappings::before_load(&self.services, &self.revalidator, &handle.file))
                .await?;
        }
        self.read_for(&handle, off, len, true).await
    }

    /// Reads through a handle. `for_pages`: the bytes go into the kernel's page cache.
    pub(crate) async fn read_for(
        self: &Arc<Self>,
        handle: &Handle,
        off: u64,
        len: u32,
        for_pages: bool,
    ) -> Result<Vec<u8>> {
        if !handle.flags.read {
            return Err(FsError::new(Code::BadHandle, "not open for reading"));
        }
        handle.check()?;
        if handle.snapshot.is_none() {
            self.revalidator.catch_up(&handle.file).await?;
        }
        let range = Range::of_len(off, len.into());
        let mut bytes = Vec::new();
        for _ in 0..ROUNDS {
            let view = {
                let _gate = handle.file.gate.read().await;
                let view = if for_pages { handle.view_of_pages(range) } else { handle.view() };
                if let ReadOutcome::Bytes(_) = view.working.read(range, &mut bytes)? {
                    self.read_ahead(handle, &view, off, off + bytes.len() as u64);
                    self.services.passthrough.drop_behind(handle, off, off + bytes.len() as u64);
                    return Ok(bytes);
                }
                view
            };
            match self.fetcher.ensure(&handle.file, &view, whole_pieces(&view, range)).await {
                Err(e) if e.code == Code::NoSpace => {
                    tracing::debug!(ino = %handle.file.ino, error = %e, "bypassing the cache");
                    if let Some(bytes) =
                        self.read_bypassing_cache(&handle.file, &view, range).await?
                    {
                        return Ok(bytes);
                    }
                }
                ensured => ensured?,
            }
        }
        let text = format!("{range:?} of inode {} does not stay in the cache", handle.file.ino);
        Err(FsError::new(Code::Io, text))
    }

    /// Fetches in the background what a sequential reader will want next.
    fn read_ahead(self: &Arc<Self>, handle: &Handle, view: &Arc<View>, off: u64, end: u64) {
        let mut window = handle.ahead(off, end);
        if window == 0 {
            return;
        }
        window = window.min(self.services.client.rpc.read_ahead_max());
        let whole_file = Range::new(0, view.working.size());
        let reserve = || self.services.cache.read_ahead.reserve(handle.file.ino);
        let next = handle.read_ahead.get_or_init(reserve).advance(Range::new(off, end), |most| {
            window = window.min(most);
            whole_requests(end, window).intersect(whole_file)
        });
        let missing = view.working.missing(next);
        let Some(first) = missing.first() else { return };
        // Half of the window is still cached, and one larger request later is cheaper.
        if first.start > end + window / 2 {
            return;
        }
        let (reader, file, view) =
            (self.services.dispatcher.retain(self), Arc::clone(&handle.file), Arc::clone(view));
        dfs_threads::spawn_on(&self.services.client.runtime, async move {
            if let Err(error) = reader.fetcher.fetch_once(&file, &view, next).await {
                // The reader retries and gets the error itself.
                tracing::debug!(ino = %file.ino, %error, "cannot read ahead");
            }
        });
    }

    /// Reads from the server with unsaved changes overlaid, bypassing a full or failed cache.
    /// `None` if the version changed meanwhile.
    async fn read_bypassing_cache(
        &self,
        file: &Arc<File>,
        view: &Arc<View>,
        range: Range,
    ) -> Result<Option<Vec<u8>>> {
        match self.read_uncached(file, view, range).await {
            // The objects may have been replaced or collected, so reload the extents.
            Err(e) if matches!(e.code, Code::NotFound | Code::BadChecksum) => {
                self.services.versions.refetch_extents(file, view).await?;
                self.read_uncached(file, view, range).await
            }
            read => read,
        }
    }

    async fn read_uncached(
        &self,
        file: &Arc<File>,
        view: &Arc<View>,
        range: Range,
    ) -> Result<Option<Vec<u8>>> {
        let range = range.intersect(Range::new(0, view.working.size()));
        self.services.versions.load_extents(file, view, range).await?;
        let (ver, sources) = {
            let manifest = view.manifest();
            let inside = range.intersect(Range::new(0, manifest.size()));
            let Some(sources) = manifest.known_sources(inside) else { return Ok(None) };
            (manifest.ver(), sources)
        };
        let mut bytes = self.services.remote.read_extents(file.ino, sources).await?;
        let _gate = file.gate.read().await;
        Ok(view.working.overlay(ver, range, &mut bytes)?.then_some(bytes))
    }
}

/// The read-ahead range from `end`, aligned to whole file store requests once `window` is at least
/// that long.
fn whole_requests(end: u64, window: u64) -> Range {
    let unit = if window < READ_MAX { CHUNK as u64 } else { READ_MAX };
    Range::of_len(end, window).align_out(unit)
}

/// A small file as a whole, else whole checksum blocks.
fn whole_pieces(view: &View, range: Range) -> Range {
    let size = view.working.size();
    if size <= u64::from(REPLY_DATA_MAX) {
        return Range::new(0, size);
    }
    range.align_out(CHECKSUM_BLOCK).intersect(Range::new(0, size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_ahead_is_aligned_to_requests_once_the_window_is_large() {
        const CHUNK: u64 = super::CHUNK as u64;
        assert_eq!(whole_requests(5, 3), Range::new(0, CHUNK));
        assert_eq!(whole_requests(CHUNK, 2 * CHUNK), Range::of_len(CHUNK, 2 * CHUNK));
        // The fetches for three windows of a reader that reads chunk by chunk.
        let mut here = 4 * CHUNK;
        for read in [4, 8, 20].map(|chunks| chunks * CHUNK) {
            let next = whole_requests(read, 2 * read);
            let missing = Range::new(here, next.end);
            here = next.end;
            assert!(
                missing.cut(READ_MAX).skip(1).all(|part| part.len() == READ_MAX),
                "{missing:?}"
            );
            assert!(here.is_multiple_of(READ_MAX) && here >= 3 * read);
        }
    }
}
