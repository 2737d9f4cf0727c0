//! Space allocation and holes.

use super::{Fallocate, Vfs};
use dfs_core::{Code, Result};

impl Vfs {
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
