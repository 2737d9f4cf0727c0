//! Locks of programs: flock(2) and fcntl(2), as `dfs-fuse/src/driver/locks.rs` passes them on.

use super::calls::{Outcome, code, serve, who};
use super::{Kernel, Open};
use dfs_client::vfs::RecordLock;
use dfs_core::lock::Kind;

impl Kernel {
    /// Takes an exclusive lock on the whole file, waiting if necessary. `process` is the owner of
    /// an fcntl(2) lock.
    pub async fn lock(&self, open: &mut Open, kind: Kind, process: u64) -> Outcome<()> {
        let fh = open.opened.fh;
        let owner = if kind == Kind::Process { process } else { fh };
        let lock = RecordLock { owner, kind, pid: 1, exclusive: true, start: 0, end: u64::MAX };
        open.lock = Some(lock);
        let vfs = &self.vfs;
        let work = async {
            vfs.may_lock(fh)?;
            vfs.setlk(&who(), open.ino, &lock, false, true).await
        };
        code(serve(work).await)
    }

    /// Releases the lock.
    pub async fn unlock(&self, open: &Open) -> Outcome<()> {
        let lock = open.lock.expect("it was locked");
        let lock = RecordLock { exclusive: false, ..lock };
        code(serve(self.vfs.setlk(&who(), open.ino, &lock, true, false)).await)
    }
}
