//! The public operations of the content layer. Most are forwarded to the component that implements
//! them.

use super::file::pages::Pages;
use super::version::cache_full;
use super::{Content, WritePosition, must_split};
use crate::interrupt;
use crate::types::{Fallocate, OpenFlags, Opened, Seek};
use dfs_core::access::Credentials;
use dfs_core::range::Range;
use dfs_core::{Code, Ino, Result};
use dfs_proto::v1::UnsavedFile;

impl Content {
    /// Opens a file at its current version; for writing with the lease as the flags ask for it.
    ///
    /// Errors: `ReadOnly`; `IsDirectory`; those of waiting for the lease (`WouldBlock`, `Busy`,
    /// `Interrupted`); `AccessDenied` from the server.
    pub async fn open(&self, creds: &Credentials, ino: Ino, flags: OpenFlags) -> Result<Opened> {
        let opened = self.opener.open(creds, ino, flags).await?;
        if flags.truncate {
            self.rescuer.supersede(ino);
            self.tokens.refused.replaced(ino, Range::ALL);
        }
        Ok(opened)
    }

    /// The non-blocking path of [`open`](Content::open) for reading a small file. On `None` the
    /// caller must use `open`, which reports any error.
    pub fn open_now(&self, creds: &Credentials, ino: Ino, flags: OpenFlags) -> Option<Opened> {
        self.opener.open_now(creds, ino, flags)
    }

    /// close(2): commits and reports the outcome of all writes.
    ///
    /// Errors: the cause of a failed commit; `Io` if the data went to the recovery area; an
    /// unreported background failure.
    pub async fn flush(&self, fh: u64) -> Result<()> {
        self.opener.flush(fh).await
    }

    /// fsync(2): returns when all writes survive a power loss of the servers. Errors as for
    /// [`flush`](Content::flush), and `Io` if the servers cannot confirm it.
    pub async fn fsync(&self, fh: u64) -> Result<()> {
        self.opener.fsync(fh).await
    }

    /// Whether a file is open for writing or in strict mode.
    pub(crate) fn has_writers(&self, ino: Ino) -> bool {
        self.services.files.find(ino).is_some_and(|file| {
            let state = file.lock();
            state.machine.writers() > 0 || state.non_readers > 0
        })
    }

    /// See [`State::awaits_first_commit`](super::file::State::awaits_first_commit).
    pub(crate) fn awaits_first_commit(&self, ino: Ino) -> bool {
        self.services.files.find(ino).is_some_and(|file| file.lock().awaits_first_commit())
    }

    /// Whether a file has no unsaved work other than what was sent with its create. If so, the
    /// cached attributes have the times of that work from now on.
    pub(crate) fn is_work_sent(&self, ino: Ino) -> bool {
        self.opener.is_work_sent(ino)
    }

    /// The size of the version that a handle reads. Errors: `BadHandle`.
    pub fn size(&self, fh: u64) -> Result<u64> {
        Ok(self.services.files.handles.get(fh)?.view().working.size())
    }

    /// Fails with `Io` if record locks of the file were lost since it was opened.
    pub fn may_lock(&self, fh: u64) -> Result<()> {
        self.services.files.handles.get(fh)?.check()
    }

    /// The last reference to a handle is gone. Mapped pages written after the last close are
    /// committed in the background.
    pub fn release(&self, fh: u64) -> Result<()> {
        self.opener.release(fh)
    }

    /// Reads up to `len` bytes at `off`; fewer only at the end of the file. All bytes are of one
    /// version (G4).
    ///
    /// Errors: `BadHandle` if the file is not open for reading; `Io` if bytes cannot be fetched.
    pub async fn read(&self, fh: u64, off: u64, len: u32) -> Result<Vec<u8>> {
        self.reader.read(fh, off, len).await
    }

    /// As [`read`](Content::read), for pages that the kernel keeps for all handles of the file.
    pub async fn read_pages(&self, fh: u64, off: u64, len: u32) -> Result<Vec<u8>> {
        self.reader.read_pages(fh, off, len).await
    }

    /// The next byte from `off` on that is in data, or in a hole.
    ///
    /// Errors: `NoDevice` (ENXIO) past the end, or if no data follows.
    pub async fn lseek(&self, fh: u64, off: u64, seek: Seek) -> Result<u64> {
        self.reader.lseek(fh, off, seek).await
    }

    /// Writes `data` at `off`, or at the end of the file for an appending handle. Returns the bytes
    /// written, which is short only if the cache is full. `kill_suid`: the writer is unprivileged,
    /// so set-user-ID and set-group-ID are cleared.
    ///
    /// Errors: `BadHandle` if the file is not open for writing; `FileTooBig`; `NoSpace` if the
    /// cache is full of data that cannot be committed; `Io` after unsaved bytes were lost; those of
    /// waiting for the lease.
    pub async fn write(&self, fh: u64, off: u64, data: &[u8], kill_suid: bool) -> Result<usize> {
        let appends = self.services.files.handles.get(fh)?.flags.append;
        let at = if appends { WritePosition::End } else { WritePosition::Offset(off) };
        self.writer.write(fh, at, data, kill_suid).await
    }

    /// See [`Vfs::write_pages`](crate::vfs::Vfs::write_pages).
    pub async fn write_pages(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        kill_suid: bool,
    ) -> Result<usize> {
        let handle = self.services.files.handles.get(fh)?;
        let (ino, refused) = (handle.file.ino, &self.tokens.refused);
        // A page has the stores of all processes, and the kernel does not repeat a failed write.
        // The request names whichever thread has started it, even that of a killed daemon.
        let error = match interrupt::shield(self.writer.stage_pages(fh, off, data, kill_suid)).await
        {
            Ok(len) if len == data.len() => {
                refused.replaced(ino, Range::of_len(off, len as u64));
                return self.writer.commit_pages(&handle).await.map(|()| len);
            }
            Ok(_) => cache_full(),
            Err(error) if error.code == Code::BadHandle || must_split(&error, data) => {
                return Err(error);
            }
            Err(error) => error,
        };
        Box::pin(refused.add(ino, handle.creds.uid, &[(off, data)], &error)).await;
        // The next open must not see the stores.
        handle.file.lock().pages = Pages::Mixed;
        Err(error)
    }

    /// The non-blocking path of [`write`](Content::write); `None` if the write would have to wait.
    /// It may only be buffered, so call [`wrote`](Content::wrote) after replying.
    pub fn write_now(
        &self,
        fh: u64,
        off: u64,
        data: &[u8],
        kill_suid: bool,
    ) -> Option<Result<usize>> {
        self.writer.write_now(fh, off, data, kill_suid)
    }

    /// Applies the writes that [`write_now`](Content::write_now) buffered.
    pub fn wrote(&self, fh: u64) {
        self.writer.wrote(fh)
    }

    /// fallocate(2). Fails if the servers lack the space, but reserves none. Punched and zeroed
    /// ranges are staged as holes.
    ///
    /// Errors: `NotSupported` for modes Linux does not have; `NoSpace`; those of a write.
    pub async fn fallocate(&self, fh: u64, off: u64, len: u64, how: Fallocate) -> Result<()> {
        self.writer.fallocate(fh, off, len, how).await
    }

    /// Copies up to `len` bytes between open files; fewer at the end of the source.
    ///
    /// Errors: `BadHandle` for wrong open modes, also a target that appends; `Invalid` if source
    /// and target overlap; those of a commit and of waiting for the lease.
    pub async fn copy_file_range(
        &self,
        src: u64,
        src_off: u64,
        dst: u64,
        dst_off: u64,
        len: u64,
    ) -> Result<u64> {
        self.writer.copy_file_range(src, src_off, dst, dst_off, len).await
    }

    /// Files with work that the server does not have, the oldest first.
    pub(crate) fn unsaved(&self) -> Vec<UnsavedFile> {
        let mut unsaved = [self.services.files.unsaved(), self.tokens.unsaved()].concat();
        unsaved.sort_by_key(|file| std::cmp::Reverse(file.since_ms));
        unsaved
    }

    /// The recovery entry that holds unsaved bytes of the file, if there is one (the value of the
    /// attribute `user.dfs.conflict`).
    pub fn conflict_of(&self, ino: Ino) -> Option<String> {
        self.rescuer.conflict_of(ino)
    }
}
