//! Listing directories, and changing names and attributes.

use crate::client::umask;
use crate::path::{ResolvedPath, exists, follow, has_trailing_slash, not_directory, require_name};
use crate::session::{DIR_MODE, Session};
use dfs_client::vfs::{Found, Listed, Positions, RenameFlags, Vfs};
use dfs_core::access::{self, Credentials};
use dfs_core::attr::{Attr, Kind, MODE_MASK, NewMode, SetAttr, SetTime};
use dfs_core::{Ino, Result};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

/// Entries of a directory requested at a time.
const PAGE: usize = 1000;

impl Session {
    /// The names in a directory, in no order. Bytes that are not UTF-8 become U+FFFD:
    /// [`names`](Session::names) keeps them.
    pub fn list(&self, path: impl AsRef<Path>) -> Result<Vec<String>> {
        Ok(self.names(path)?.iter().map(|name| name.to_string_lossy().into_owned()).collect())
    }

    /// The exact names in a directory, in no order.
    pub fn names(&self, path: impl AsRef<Path>) -> Result<Vec<OsString>> {
        let (_, listed) = self.0.run(self.read_dir(path.as_ref(), false))?;
        Ok(listed.into_iter().map(|item| OsString::from_vec(item.name)).collect())
    }

    /// The names in a directory with their attributes, in no order. Symbolic links are not
    /// followed. The attributes come with the listing, not with a request per entry.
    pub fn entries(&self, path: impl AsRef<Path>) -> Result<Vec<(OsString, Attr)>> {
        self.0.run(async {
            let (dir, listed) = self.read_dir(path.as_ref(), true).await?;
            let mut entries = Vec::with_capacity(listed.len());
            for Listed { name, entry, .. } in listed {
                let found = match entry {
                    Some(entry) => Found::Entry(entry),
                    // The listing was cached without them. A few lookups prefetch the rest.
                    None => self.0.vfs().lookup(&self.0.credentials(), dir, &name).await?,
                };
                if let Found::Entry(entry) = found {
                    entries.push((OsString::from_vec(name), entry.attr));
                }
            }
            Ok(entries)
        })
    }

    async fn read_dir(&self, path: &Path, want_attrs: bool) -> Result<(Ino, Vec<Listed>)> {
        let (vfs, who) = (self.0.vfs(), &self.0.credentials());
        let dir = follow(vfs, who, path, true).await?.into_attr(path)?;
        if dir.kind != Kind::Directory {
            return Err(not_directory(path));
        }
        vfs.access(who, dir.ino, access::READ).await?;
        let (handle, _) = vfs.opendir(who, dir.ino, Positions::Lasting).await?;
        let mut items: Vec<Listed> = Vec::new();
        let listed = loop {
            let after = items.last().map_or(0, |last| last.cookie);
            match vfs.readdir(handle, after, PAGE, want_attrs).await {
                Err(error) => break Err(error),
                Ok(page) if page.is_empty() => break Ok(()),
                Ok(page) => items.extend(page),
            }
        };
        vfs.releasedir(handle);
        listed?;
        items.retain(|item| item.name != b"." && item.name != b"..");
        Ok((dir.ino, items))
    }

    /// Creates a directory. Errors: `Exists`.
    pub fn create_dir(&self, path: impl AsRef<Path>) -> Result<()> {
        self.change(async |vfs, who| {
            let resolved = resolve_new(vfs, who, path.as_ref()).await?;
            let mode = NewMode { mode: DIR_MODE, umask: umask() };
            vfs.mkdir(who, resolved.dir, &resolved.name, mode).await.map(drop)
        })
    }

    /// Creates a symbolic link to `target` at `path`. Errors: `Exists`.
    pub fn symlink(&self, target: impl AsRef<Path>, path: impl AsRef<Path>) -> Result<()> {
        self.change(async |vfs, who| {
            let resolved = resolve_new(vfs, who, path.as_ref()).await?;
            let target = target.as_ref().as_os_str().as_bytes();
            vfs.symlink(who, resolved.dir, &resolved.name, target).await.map(drop)
        })
    }

    /// Gives the file at `from` the additional name `to`. Errors: `Exists`.
    pub fn hard_link(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<()> {
        let ino = self.lstat(from)?.ino;
        self.change(async |vfs, who| {
            let resolved = resolve_new(vfs, who, to.as_ref()).await?;
            vfs.link(who, ino, resolved.dir, &resolved.name).await.map(drop)
        })
    }

    /// Removes a file, a link, or an empty directory. Errors: `Invalid` for the root and for a
    /// path that ends with `.` or `..`.
    pub fn remove(&self, path: impl AsRef<Path>) -> Result<()> {
        self.change(async |vfs, who| {
            let path = path.as_ref();
            require_name(path)?;
            let resolved = follow(vfs, who, path, false).await?;
            let (dir, name) = (resolved.dir, resolved.name.clone());
            match resolved.into_attr(path)?.kind {
                Kind::Directory => vfs.rmdir(who, dir, &name).await,
                _ => vfs.unlink(who, dir, &name).await,
            }
        })
    }

    /// Renames `from` to `to`, replacing an existing file.
    pub fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<()> {
        self.change(async |vfs, who| {
            let (from, to) = (from.as_ref(), to.as_ref());
            require_name(from)?;
            require_name(to)?;
            let old = follow(vfs, who, from, false).await?;
            let new = follow(vfs, who, to, false).await?;
            let (dir, name) = (old.dir, old.name.clone());
            if old.into_attr(from)?.kind != Kind::Directory && has_trailing_slash(to) {
                return Err(not_directory(to));
            }
            vfs.rename(who, dir, &name, new.dir, &new.name, RenameFlags::default()).await
        })
    }

    /// Sets the permission bits (07777). A symbolic link is followed.
    pub fn set_mode(&self, path: impl AsRef<Path>, mode: u32) -> Result<()> {
        self.set(path.as_ref(), SetAttr { mode: Some(mode & MODE_MASK), ..SetAttr::default() })
    }

    /// Sets the access and modification times to the server's current time.
    pub fn touch(&self, path: impl AsRef<Path>) -> Result<()> {
        let now = Some(SetTime::Now);
        self.set(path.as_ref(), SetAttr { atime: now, mtime: now, ..SetAttr::default() })
    }

    fn set(&self, path: &Path, set: SetAttr) -> Result<()> {
        let ino = self.stat(path)?.ino;
        self.change(async |vfs, who| vfs.setattr(who, ino, None, set).await.map(drop))
    }

    /// Changes metadata, and returns when the server has the change.
    fn change(&self, change: impl AsyncFnOnce(&Vfs, &Credentials) -> Result<()>) -> Result<()> {
        self.0.run(async {
            change(self.0.vfs(), &self.0.credentials()).await?;
            self.0.vfs().fsyncdir().await
        })
    }
}

/// Resolves a path at which something is to be created. Errors: `Exists`.
async fn resolve_new(vfs: &Vfs, who: &Credentials, path: &Path) -> Result<ResolvedPath> {
    let resolved = follow(vfs, who, path, false).await?;
    match resolved.attr {
        Some(_) => Err(exists(path)),
        None => Ok(resolved),
    }
}
