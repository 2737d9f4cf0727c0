//! Writing files.

use super::Vfs;
use dfs_core::access::Credentials;
use dfs_core::{Code, Result};

impl Vfs {
    /// Writes all of `data` at `off`, or at the end of the file if the handle appends. Returns the
    /// number of bytes. `unprivileged`: set-user-id and set-group-id go (HANDLE_KILLPRIV_V2); it says
    /// who writes, and is asked only if the latter depends on that.
    ///
    /// Errors: `BadHandle`; `FileTooBig`; `NoSpace` if the cache is full; `Io` after unsaved bytes of
    /// this handle had to be put aside; those of waiting for the lease.
    pub async fn write(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        unprivileged: Option<impl FnOnce() -> Credentials>,
    ) -> Result<usize> {
        if let Some(written) = self.write_strict(fh, off, data, false).await {
            return written;
        }
        let kill_suid = self.leave_group(fh, unprivileged).await?;
        self.content.write(fh, off, data, kill_suid).await
    }

    /// As [`write`](Vfs::write), of bytes that were stored into a mapping: they go where they were, also
    /// through a handle that appends. If the file was closed before, nobody will ask whether they are saved:
    /// so they are when this returns. Errors: those of a commit, too.
    pub async fn write_pages(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        unprivileged: Option<impl FnOnce() -> Credentials>,
    ) -> Result<usize> {
        if let Some(written) = self.write_strict(fh, off, data, true).await {
            return written;
        }
        let kill_suid = self.leave_group(fh, unprivileged).await?;
        self.content.write_pages(fh, off, data, kill_suid).await
    }

    /// Whether set-user-id and set-group-id go with what is written through a handle.
    async fn leave_group(
        &self,
        fh: u64,
        unprivileged: Option<impl FnOnce() -> Credentials>,
    ) -> Result<bool> {
        let Some(who) = unprivileged else { return Ok(false) };
        let ino = self.content.writer(fh)?.file.ino;
        self.content.leave_group(ino, who).await?;
        Ok(true)
    }

    /// As [`write`](Vfs::write), if that can be done without waiting for anything; none: it was not. When
    /// it is answered, [`wrote`](Vfs::wrote) is to be called.
    pub fn write_now(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        unprivileged: bool,
    ) -> Option<Result<usize>> {
        if self.strict.has(fh) || unprivileged && self.content.may_leave_group(fh) {
            return None;
        }
        self.content.write_now(fh, off, data, unprivileged)
    }

    /// Carries out what [`write_now`](Vfs::write_now) left for after the answer.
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
            // Whoever asks copies by reading and writing then.
            return Err(Code::NotSupported.into());
        }
        self.content.copy_file_range(src, src_off, dst, dst_off, len).await
    }
}
