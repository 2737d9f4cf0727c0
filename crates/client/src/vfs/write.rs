//! Writing files.

use super::{Fallocate, Vfs};
use crate::content::{PAGE, WritePosition, must_split};
use crate::interrupt;
use dfs_core::access::Credentials;
use dfs_core::open_mode::OpenKind;
use dfs_core::range::Range;
use dfs_core::{Code, Result};

impl Vfs {
    /// Writes `data` at `off`, or at the end of the file if the handle appends. Returns the number
    /// of bytes. `unprivileged` clears set-user-ID and set-group-ID (HANDLE_KILLPRIV_V2); it
    /// supplies the writer's credentials, and is called only if set-group-ID depends on them.
    ///
    /// Errors: `BadHandle`; `FileTooBig`; `NoSpace` if the cache is full; `Io` after unsaved bytes
    /// of this handle went to the recovery area; those of waiting for the lease.
    pub async fn write(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        unprivileged: Option<impl FnOnce() -> Credentials>,
    ) -> Result<usize> {
        let appends = match self.strict.flags(fh) {
            Some(flags) => flags.append,
            None => self.content.services.files.handles.get(fh)?.flags.append,
        };
        self.write_with(fh, off, data, appends, unprivileged).await
    }

    /// Like [`write`](Vfs::write), with the current `O_APPEND` of the descriptor. If that is set,
    /// `off` is where the kernel assumes the end.
    pub async fn write_with(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        appends: bool,
        unprivileged: Option<impl FnOnce() -> Credentials>,
    ) -> Result<usize> {
        let at = if appends { WritePosition::End } else { WritePosition::Offset(off) };
        if let Some(written) = self.write_strict(fh, at, data).await {
            return written;
        }
        let written = match self.drop_set_gid(fh, unprivileged).await {
            Ok(kill_suid) => self.content.writer.write(fh, at, data, kill_suid).await,
            Err(error) => Err(error),
        };
        self.forget_if_refused(fh, off, data.len(), &written);
        if appends {
            self.forget_if_misplaced(fh, Range::of_len(off, data.len() as u64));
        }
        written
    }

    /// A handle that did not append at its open writes through the kernel's pages, at an end that
    /// may be outdated.
    fn forget_if_misplaced(&self, fh: u64, assumed: Range) {
        let services = &self.content.services;
        if let Ok(handle) = services.files.handles.get(fh)
            && handle.kind() != OpenKind::Direct
            && handle.view().working.size() != assumed.end
        {
            services.page_cache.invalidate(&handle.file, 0);
        }
    }

    /// The kernel copies a write into its pages first, and keeps them if the write fails. It may
    /// have one locked until the reply, so this does not wait.
    fn forget_if_refused(&self, fh: u64, off: u64, len: usize, written: &Result<usize>) {
        let services = &self.content.services;
        if *written != Ok(len)
            && let Ok(handle) = services.files.handles.get(fh)
            && !handle.flags.direct
        {
            services.page_cache.invalidate_unchanged(&handle.file, Range::of_len(off, len as u64));
        }
    }

    /// Like [`write`](Vfs::write), for the writeback of mapped pages, which go to `off` even
    /// through an appending handle. If the file was already closed no flush follows, so they are
    /// committed before this returns. A signal ends only that wait. Errors: also those of a commit.
    pub async fn write_pages(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        unprivileged: Option<impl FnOnce() -> Credentials>,
    ) -> Result<usize> {
        let unprivileged = unprivileged.filter(|_| !self.strict.has(fh));
        let kill_suid = interrupt::shield(self.drop_set_gid(fh, unprivileged)).await?;
        let (mut runs, mut result) = (vec![(off, data)], Ok(data.len()));
        while let Some((off, pages)) = runs.pop() {
            let written = match interrupt::shield(self.write_pages_strict(fh, off, pages)).await {
                Some(written) => written,
                None => self.content.write_pages(fh, off, pages, kill_suid).await,
            };
            match written {
                Ok(_) => {}
                Err(error) if must_split(&error, pages) => {
                    let (first, rest) = pages.split_at(pages.len().div_ceil(PAGE) / 2 * PAGE);
                    runs.extend([(off + first.len() as u64, rest), (off, first)]);
                }
                Err(error) => result = result.and(Err(error)),
            }
        }
        result
    }

    /// Whether a write through this handle clears set-user-ID and set-group-ID.
    async fn drop_set_gid(
        &self,
        fh: u64,
        unprivileged: Option<impl FnOnce() -> Credentials>,
    ) -> Result<bool> {
        let Some(creds) = unprivileged else { return Ok(false) };
        let ino = self.content.services.files.writable_handle(fh)?.file.ino;
        self.content.writer.drop_set_gid(ino, creds).await?;
        Ok(true)
    }

    /// The non-blocking path of [`write`](Vfs::write); `None` if the write would have to wait. Call
    /// [`wrote`](Vfs::wrote) after replying.
    pub fn write_now(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        unprivileged: bool,
    ) -> Option<Result<usize>> {
        if self.strict.has(fh) || unprivileged && self.content.writer.may_drop_set_gid(fh) {
            return None;
        }
        let written = self.content.write_now(fh, off, data, unprivileged);
        written.inspect(|written| self.forget_if_refused(fh, off, data.len(), written))
    }

    /// Applies the writes that [`write_now`](Vfs::write_now) buffered.
    pub fn wrote(&self, fh: u64) {
        self.content.wrote(fh);
    }

    /// Copies up to `len` bytes between open files without moving data (copy_file_range(2)).
    ///
    /// Errors: `BadHandle`; `Invalid` if the ranges overlap; those of a commit.
    pub async fn copy_file_range(
        &self,
        src: u64,
        src_off: u64,
        dst: u64,
        dst_off: u64,
        len: u64,
    ) -> Result<u64> {
        if [src, dst].into_iter().any(|fh| self.strict.has(fh)) {
            // The caller then falls back to reading and writing.
            return Err(Code::NotSupported.into());
        }
        self.content.copy_file_range(src, src_off, dst, dst_off, len).await
    }

    /// fallocate(2). Punches holes and zeroes ranges, but reserves no space.
    ///
    /// Errors: `BadHandle`; `Invalid` for length 0; `NotSupported` for other modes; `FileTooBig`.
    pub async fn fallocate(&self, fh: u64, off: u64, len: u64, how: Fallocate) -> Result<()> {
        if self.strict.has(fh) {
            return Err(Code::NotSupported.into());
        }
        self.content.fallocate(fh, off, len, how).await
    }
}
