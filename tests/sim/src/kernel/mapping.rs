//! Shared mappings, whose dirty pages the kernel writes back later.

use super::calls::{Outcome, code, serve};
use super::{Kernel, Open};
use dfs_core::access::Credentials;
use dfs_core::{Ino, Result};

impl Kernel {
    /// Writes to the start of a mapping of the file, which must be at least as long as `bytes`.
    pub async fn store(&self, open: &Open, bytes: &[u8]) -> Outcome<()> {
        let (ino, fh) = (open.ino, open.opened.fh);
        loop {
            code(self.page(ino, fh, 0).await)?;
            if self.cache().store(ino, fh, bytes) {
                return Ok(());
            }
        }
    }

    /// munmap(2) of a mapping.
    pub async fn unmap(&self, open: &Open) -> Outcome<()> {
        code(self.write_back(open.ino).await)
    }

    /// Writes the dirty page back to the file system.
    pub(super) async fn write_back(&self, ino: Ino) -> Result<()> {
        let locks = self.locks(ino);
        let _under_way = locks.written.lock().await;
        let dirty = self.cache().take_dirty(ino);
        let Some((fh, bytes)) = dirty else { return Ok(()) };
        let written = self.vfs.write_pages(fh, 0, &bytes, None::<fn() -> Credentials>);
        let written = serve(written).await;
        self.cache().forget_attr(ino);
        written.map(drop)
    }
}
