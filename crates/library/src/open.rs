//! Opening and creating files.

use crate::client::umask;
use crate::file::{Access, File};
use crate::path::{ResolvedPath, exists, follow, has_trailing_slash, split};
use crate::session::{FILE_MODE, Session};
use dfs_client::vfs::OpenFlags;
use dfs_core::access;
use dfs_core::attr::{Kind, NewMode};
use dfs_core::{Code, FsError, Ino, Result};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Attempts to open a path whose file another thread or client creates or removes meanwhile.
const ATTEMPTS: usize = 100;

/// How [`Session::open_with`] opens a file. The fields are the flags of open(2).
///
/// A file that is open for writing is locked as with [`Access::ReadWrite`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenOptions {
    /// For reading.
    pub read: bool,
    /// For writing. All options below need it.
    pub write: bool,
    /// Every write goes to the end of the file in one piece, also when other threads append.
    pub append: bool,
    /// The file starts empty. Other clients see that only after a sync or the close.
    pub truncate: bool,
    /// A missing file is created.
    pub create: bool,
    /// The file is created and must not exist.
    pub create_new: bool,
}

impl Session {
    /// Opens an existing file. [`Access::ReadWrite`] waits until no other client is writing it.
    pub fn open_file(&self, path: impl AsRef<Path>, access: Access) -> Result<File> {
        let path = path.as_ref();
        let resolved = self.0.run(follow(self.0.vfs(), &self.0.credentials(), path, true))?;
        self.open_resolved(resolved, path, access.flags())
    }

    /// As [`open_file`](Session::open_file), by inode number, which a rename does not change.
    pub fn open_id(&self, id: u64, access: Access) -> Result<File> {
        self.0.run(self.0.require_path(Ino(id)))?;
        self.open_inode(Ino(id), access.flags())
    }

    /// Creates a file, for reading and writing. Errors: `Exists`.
    pub fn create(&self, path: impl AsRef<Path>) -> Result<File> {
        let options = OpenOptions { read: true, write: true, ..OpenOptions::default() };
        self.open_with(path, OpenOptions { create_new: true, ..options })
    }

    /// Replaces the contents of a file, creating it if it does not exist.
    pub fn write(&self, path: impl AsRef<Path>, bytes: &[u8]) -> Result<()> {
        let replace = OpenOptions { write: true, truncate: true, ..OpenOptions::default() };
        let file = self.open_with(path, OpenOptions { create: true, ..replace })?;
        file.write_at(bytes, 0)?;
        file.close()
    }

    /// Opens or creates a file. Errors: those of open(2); `Busy` if another client keeps the file
    /// open for writing for 30 s.
    pub fn open_with(&self, path: impl AsRef<Path>, options: OpenOptions) -> Result<File> {
        let OpenOptions { read, write, append, truncate, create, create_new } = options;
        if !write && (!read || append || truncate || create || create_new) {
            return Err(FsError::new(Code::Invalid, format!("cannot open with {options:?}")));
        }
        let is_race = |code| code == Code::Stale || (code == Code::Exists && !create_new);
        let mut attempts = 1;
        loop {
            match self.open_once(path.as_ref(), options) {
                Err(error) if is_race(error.code) && attempts < ATTEMPTS => attempts += 1,
                opened => return opened,
            }
        }
    }

    fn open_once(&self, path: &Path, options: OpenOptions) -> Result<File> {
        let OpenOptions { read, write, append, truncate, create, create_new } = options;
        let flags = OpenFlags { read, write, append, truncate, ..OpenFlags::default() };
        let (vfs, who) = (self.0.vfs(), &self.0.credentials());
        let creates = create || create_new;
        if creates && has_trailing_slash(path) {
            // As on Linux, only an error in the parent takes precedence.
            let parent = [split(path.as_os_str().as_bytes()).0, b"/"].concat();
            self.stat(OsStr::from_bytes(&parent))?;
            return Err(is_directory(path));
        }
        let resolved = self.0.run(follow(vfs, who, path, !create_new))?;
        if resolved.attr.is_some() && create_new {
            return Err(exists(path));
        }
        if resolved.attr.is_some() || !creates {
            return self.open_resolved(resolved, path, flags);
        }
        let mode = NewMode { mode: FILE_MODE, umask: umask() };
        let new = OpenFlags { exclusive: true, ..flags };
        let (entry, opened) = self.0.run(async {
            let _creating = self.0.create_locks.lock(&resolved.name).await?;
            vfs.create(who, resolved.dir, &resolved.name, mode, new).await
        })?;
        let created = File::new(self.0.clone(), entry.attr.ino, opened.fh, flags);
        // Another client can take the lease of a new file before its creator has the reply. A
        // second open waits for the lease in that case, and otherwise sends no request.
        let opened = self.0.run(vfs.open(who, created.ino, flags))?;
        Ok(File::new(self.0.clone(), created.ino, opened.fh, flags))
    }

    fn open_resolved(&self, resolved: ResolvedPath, path: &Path, flags: OpenFlags) -> Result<File> {
        if flags.write {
            drop(self.0.run(self.0.create_locks.lock(&resolved.name))?);
        }
        let attr = resolved.into_attr(path)?;
        match attr.kind {
            Kind::Directory => Err(is_directory(path)),
            _ => self.open_inode(attr.ino, flags),
        }
    }

    fn open_inode(&self, ino: Ino, flags: OpenFlags) -> Result<File> {
        let read = if flags.read { access::READ } else { 0 };
        let write = if flags.write { access::WRITE } else { 0 };
        let opened = self.0.run(async {
            let (vfs, who) = (self.0.vfs(), &self.0.credentials());
            vfs.access(who, ino, read | write).await?;
            vfs.open(who, ino, flags).await
        })?;
        Ok(File::new(self.0.clone(), ino, opened.fh, flags))
    }
}

fn is_directory(path: &Path) -> FsError {
    FsError::new(Code::IsDirectory, format!("cannot open '{}'", path.display()))
}
