//! lseek(2) with SEEK_DATA and SEEK_HOLE: answered from extents and what is unsaved.

use super::Reader;
use crate::types::Seek;
use dfs_core::attr::Attr;
use dfs_core::extent::Source;
use dfs_core::range::{Range, RangeSet};
use dfs_core::{Code, FsError, Result};

impl Reader {
    /// Implements [`Content::lseek`](crate::content::Content::lseek).
    pub(crate) async fn lseek(&self, fh: u64, off: u64, seek: Seek) -> Result<u64> {
        let handle = self.services.files.handles.get(fh)?;
        handle.check()?;
        let view = handle.view();
        let size = view.working.size();
        let rest = Range::new(off, size);
        if off >= size {
            return Err(FsError::new(Code::NoDevice, format!("offset {off} is past the end")));
        }
        // grep(1) asks this of every file above its buffer size.
        let attr = self.services.client.metadata.attr(handle.file.ino);
        let is_dense =
            |it: Attr| it.content_ver == view.working.version() && it.blocks * 512 >= it.size;
        if !attr.is_some_and(is_dense) {
            self.services.versions.load_extents(&handle.file, &view, rest).await?;
        }
        let _gate = handle.file.gate.read().await;
        let view = handle.view();
        let rest = Range::new(off, view.working.size());
        let mut data: RangeSet = RangeSet::new();
        let unsaved = view.working.unsaved();
        // The base version applies only up to the smallest size since.
        let base_end = unsaved.as_ref().map_or(rest.end, |work| work.min_size);
        let base = rest.intersect(Range::new(0, base_end));
        for extent in view.manifest().sources(base) {
            if extent.source != Source::Hole {
                data.insert(extent.range);
            }
        }
        // A commit may have dropped extents meanwhile. A hole may be reported as data, but not the
        // reverse.
        if let Some(unknown) = view.manifest().unknown(base) {
            data.insert(Range::new(unknown.start, base.end));
        }
        if let Some(work) = unsaved {
            work.ranges.iter().for_each(|r| data.insert(*r));
            // A snapshot would invalidate that of a running commit; zeros then count as data.
            if let Ok(_turn) = handle.file.commit_queue.try_lock() {
                let holes = view.working.dirty_snapshot()?.holes;
                holes.iter().for_each(|hole| data.remove(*hole));
            }
        }
        let found = match seek {
            Seek::Data => data.within(rest).next().map(|r| r.start),
            Seek::Hole => Some(data.gaps(rest).first().map_or(rest.end, |gap| gap.start)),
        };
        found.ok_or_else(|| FsError::new(Code::NoDevice, format!("no data after offset {off}")))
    }
}
