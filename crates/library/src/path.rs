//! Where a path leads. The kernel does this for a mount.

use dfs_client::vfs::{Found, Vfs};
use dfs_core::access::{self, Credentials};
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::VecDeque;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// As many links as Linux follows.
const LINKS_MAX: usize = 40;

/// What a path leads to.
pub(crate) struct Spot {
    /// The directory that has the last name.
    pub dir: Ino,
    /// The last name; empty if the path is that of the root or ends with `.` or `..`.
    pub name: Vec<u8>,
    /// How it is called from the root on, without links.
    pub path: Vec<u8>,
    /// What is there, if anything.
    pub attr: Option<Attr>,
}

impl Spot {
    /// What is there. Errors: `NotFound`.
    pub fn found(self, path: &Path) -> Result<Attr> {
        self.attr.ok_or_else(|| missing(path))
    }
}

fn missing(path: &Path) -> FsError {
    FsError::new(Code::NotFound, format!("there is no '{}'", path.display()))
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

/// Follows a path from the root on, with or without a link that stands last. Errors: `NotFound` and `NotDirectory` on
/// the way, `AccessDenied`, `Loop`; `CrossDevice` for links that lead out of the tree.
pub(crate) async fn follow(
    vfs: &Vfs,
    who: &Credentials,
    path: &Path,
    last_link: bool,
) -> Result<Spot> {
    let (mut names, shown) = (names_of(path.as_os_str().as_bytes()), path.display());
    let (mut above, mut links) = (vec![(vfs.root(), Vec::new())], 0);
    let mut spot = None;
    while let Some(name) = names.pop_front() {
        let (dir, way) = above.last().cloned().unwrap_or((vfs.root(), Vec::new()));
        let whole = [&way[..], b"/", &name].concat();
        spot = None;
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
                true => Ok(Spot { dir, name, path: whole, attr: None }),
                false => Err(missing(path)),
            };
        };
        match entry.attr.kind {
            Kind::Symlink if last_link || !names.is_empty() => {
                links += 1;
                if links > LINKS_MAX {
                    return Err(FsError::new(Code::Loop, format!("'{shown}' has too many links")));
                }
                let target = vfs.readlink(entry.attr.ino).await?;
                if target.starts_with(b"/") {
                    let text = format!("a link on the way of '{shown}' leads out of the tree");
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
        spot = Some(Spot { dir, name, path: whole, attr: Some(entry.attr) });
    }
    match spot {
        Some(spot) => Ok(spot),
        None => {
            let (dir, path) = above.pop().unwrap_or((vfs.root(), Vec::new()));
            let attr = Some(vfs.getattr(dir, None).await?.attr);
            Ok(Spot { dir, name: Vec::new(), path, attr })
        }
    }
}

/// The names of a path. A `.` stays, because what precedes it must be a directory.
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
