//! Files that several clients read and write concurrently, under byte-range tokens.

use crate::file::File;
use crate::session::Session;
use dfs_client::vfs::{OpenFlags, StrictOptions};
use dfs_core::{Ino, Result, access};

/// How [`Session::open_shared`] opens a file. With `write` alone, it equals
/// [`Access::Shared`](crate::Access::Shared).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SharedOptions {
    /// For writing as well as reading.
    pub write: bool,
    /// Writes stay in memory until another client needs their bytes, until [`File::sync`] or
    /// [`File::close`], and at most 5 s. They are lost if the program is killed before that.
    pub write_back: bool,
    /// A read or write that begins past the end of the file fails with `Invalid`.
    pub no_holes: bool,
}

impl Session {
    /// Opens a file by inode number. Each read sees all writes of shared files that have returned
    /// on any client, and never a part of one. Errors: those of [`open_id`](Session::open_id).
    pub fn open_shared(&self, id: u64, options: SharedOptions) -> Result<File> {
        let (ino, SharedOptions { write, write_back, no_holes }) = (Ino(id), options);
        let flags =
            OpenFlags { read: true, write, strict: true, sync: true, ..OpenFlags::default() };
        let opened = self.0.run(async {
            let (vfs, who) = (self.0.vfs(), &self.0.credentials());
            self.0.require_path(ino).await?;
            vfs.access(who, ino, access::READ | if write { access::WRITE } else { 0 }).await?;
            vfs.open_strict_with(who, ino, flags, StrictOptions { write_back, no_holes }).await
        })?;
        Ok(File::new(self.0.clone(), ino, opened.fh, flags))
    }
}
