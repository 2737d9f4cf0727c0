//! Path resolution, which the kernel performs for a mount.

use dfs_client::vfs::{Found, Vfs};
use dfs_core::access::{self, Credentials};
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::VecDeque;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Maximum number of symbolic links to follow, as on Linux.
const LINKS_MAX: usize = 40;

/// A resolved path.
pub(crate) struct ResolvedPath {
    /// The directory that contains the last component.
    pub dir: Ino,
    /// The last name; empty if the path is that of the root or ends with `.` or `..`.
    pub name: Vec<u8>,
    /// The canonical path from the root, without symbolic links.
    pub path: Vec<u8>,
    /// The attributes, if the entry exists.
    pub attr: Option<Attr>,
}

impl ResolvedPath {
    /// The attributes. Errors: `NotFound`.
    pub fn into_attr(self, path: &Path) -> Result<Attr> {
        self.attr.ok_or_else(|| missing(path))
    }
}

fn missing(path: &Path) -> FsError {
    FsError::new(Code::NotFound, format!("'{}' does not exist", path.display()))
}

pub(crate) fn exists(path: &Path) -> FsError {
    FsError::new(Code::Exists, format!("'{}' already exists", path.display()))
}

pub(crate) fn not_directory(path: &Path) -> FsError {
    FsError::new(Code::NotDirectory, format!("cannot resolve '{}'", path.display()))
}

/// Whether a path can only name a directory.
pub(crate) fn has_trailing_slash(path: &Path) -> bool {
    path.as_os_str().as_bytes().ends_with(b"/")
}

/// Resolves a path from the root, following a final symbolic link if `last_link` is set. Errors:
/// `NotFound` or `NotDirectory` for an intermediate component, `AccessDenied`, `Loop`, and
/// `CrossDevice` for an absolute link target.
pub(crate) async fn follow(
    vfs: &Vfs,
    who: &Credentials,
    path: &Path,
    last_link: bool,
) -> Result<ResolvedPath> {
    let (mut names, shown) = (names_of(path.as_os_str().as_bytes()), path.display());
    let (mut above, mut links) = (vec![(vfs.root(), Vec::new())], 0);
    let mut resolved = None;
    while let Some(name) = names.pop_front() {
        let (dir, way) = above.last().cloned().unwrap_or((vfs.root(), Vec::new()));
        let whole = [&way[..], b"/", &name].concat();
        resolved = None;
        if name == b"." {
            continue;
        }
        if name == b".." {
            above.truncate(above.len().saturating_sub(1).max(1));
            continue;
        }
        vfs.access(who, dir, access::EXEC).await?;
        let Found::Entry(entry) = vfs.lookup(who, dir, &name).await? else {
            return match names.is_empty() {
                true => Ok(ResolvedPath { dir, name, path: whole, attr: None }),
                false => Err(missing(path)),
            };
        };
        match entry.attr.kind {
            Kind::Symlink if last_link || !names.is_empty() => {
                links += 1;
                if links > LINKS_MAX {
                    return Err(FsError::new(Code::Loop, format!("cannot resolve '{shown}'")));
                }
                let target = vfs.readlink(entry.attr.ino).await?;
                if target.starts_with(b"/") {
                    let text = format!("cannot resolve '{shown}': a symbolic link is absolute");
                    return Err(FsError::new(Code::CrossDevice, text));
                }
                let mut target = names_of(&target);
                target.append(&mut names);
                names = target;
            }
            Kind::Directory => above.push((entry.attr.ino, whole.clone())),
            _ if !names.is_empty() || has_trailing_slash(path) => return Err(not_directory(path)),
            _ => {}
        }
        resolved = Some(ResolvedPath { dir, name, path: whole, attr: Some(entry.attr) });
    }
    match resolved {
        Some(resolved) => Ok(resolved),
        None => {
            let (dir, path) = above.pop().unwrap_or((vfs.root(), Vec::new()));
            let attr = Some(vfs.getattr(dir, None).await?.attr);
            Ok(ResolvedPath { dir, name: Vec::new(), path, attr })
        }
    }
}

/// The components of a path. A `.` stays, because the preceding component must be a directory.
fn names_of(path: &[u8]) -> VecDeque<Vec<u8>> {
    let names = path.split(|byte| *byte == b'/');
    names.filter(|name| !name.is_empty()).map(<[u8]>::to_vec).collect()
}

/// Splits a path into its parent and its last component.
pub(crate) fn split(mut path: &[u8]) -> (&[u8], &[u8]) {
    while let Some(shorter) = path.strip_suffix(b"/") {
        path = shorter;
    }
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[], path),
    }
}

/// Refuses a path that does not name a directory entry, as rmdir(2) and rename(2) do.
pub(crate) fn require_name(path: &Path) -> Result<()> {
    match split(path.as_os_str().as_bytes()).1 {
        b"" | b"." | b".." => {
            let text = format!("'{}' is the root or ends with '.' or '..'", path.display());
            Err(FsError::new(Code::Invalid, text))
        }
        _ => Ok(()),
    }
}
