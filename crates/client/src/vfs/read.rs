//! Reading files, and finding data in them.

use super::{Seek, SizeGuard, Vfs};
use dfs_core::attr::Attr;
use dfs_core::range::Range;
use dfs_core::{Ino, Result};

impl Vfs {
    /// Reads up to `len` bytes at `off`; fewer only at the end of the file. All are of one version.
    ///
    /// Errors: `BadHandle`; `Io` if the bytes cannot be fetched, or if record locks were lost.
    pub async fn read(&self, fh: u64, off: u64, len: u32) -> Result<Vec<u8>> {
        match self.read_strict(fh, off, len).await {
            Some(read) => read,
            None => self.content.read(fh, off, len).await,
        }
    }

    /// As [`read`](Vfs::read), for pages that the kernel keeps for all handles.
    pub async fn read_pages(&self, fh: u64, off: u64, len: u32) -> Result<Vec<u8>> {
        self.content.tokens.refused.reloaded(fh, Range::of_len(off, len.into()));
        match self.read_pages_strict(fh, off, len).await {
            Some(read) => read,
            None => self.content.read_pages(fh, off, len).await,
        }
    }

    /// The size of the version that a handle on `ino` reads. Errors: `BadHandle`.
    pub async fn size(&self, ino: Ino, fh: u64) -> Result<u64> {
        match self.strict.has(fh) {
            true => self.size_strict(ino).await,
            false => self.content.size(fh),
        }
    }

    /// Like [`size`](Vfs::size), for the version that [`read_pages`](Vfs::read_pages) reads.
    #[doc(hidden)]
    pub async fn size_for_pages(&self, ino: Ino, fh: u64) -> Result<u64> {
        if self.strict.has(fh) {
            return self.size_strict(ino).await;
        }
        let handle = self.content.services.files.handles.get(fh)?;
        Ok(handle.view_of_pages(Range::new(0, 0)).working.size())
    }

    /// Reports at most `size` for an open file, until the guard is dropped and the outdated pages
    /// are gone. Local changes can still extend it.
    #[doc(hidden)]
    pub fn limit_size(&self, ino: Ino, size: u64) -> SizeGuard {
        let file = self.content.services.files.find(ino);
        file.map(|file| SizeGuard::new(&file, size)).unwrap_or_default()
    }

    /// Whether other clients have extended an open file, and this one does not change it.
    pub fn has_grown_remotely(&self, ino: Ino) -> bool {
        self.content.services.files.find(ino).is_some_and(|file| {
            let state = file.lock();
            state.has_grown && state.machine.writable().is_none()
        })
    }

    /// Reports the size in `attr` until the guard is dropped. `None` if it is already outdated.
    #[doc(hidden)]
    pub fn keep_size(&self, attr: &Attr) -> Option<SizeGuard> {
        match self.content.services.files.find(attr.ino) {
            Some(file) => SizeGuard::at(&file, attr.size),
            None => Some(SizeGuard::default()),
        }
    }

    /// The next byte from `off` on that is in data, or in a hole (lseek(2)).
    ///
    /// Errors: `NoDevice` (ENXIO) past the end, or if no data follows.
    pub async fn lseek(&self, fh: u64, off: u64, seek: Seek) -> Result<u64> {
        match self.seek_strict(fh, off, seek).await {
            Some(found) => found,
            None => self.content.lseek(fh, off, seek).await,
        }
    }
}
