//! Reads the upper layer of an overlay, as `overlayfs.rst` of the kernel documentation describes it.

use crate::failure::{Failure, Result};
use crate::local;
use rustix::fs::lgetxattr;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Most bytes of a mark; a redirect is a path.
const MARK_MAX: usize = 4096;

/// Adds the path to an error.
pub fn of_local<T>(path: &Path, done: io::Result<T>) -> Result<T> {
    done.map_err(|error| Failure::of_local(path, &error))
}

/// The names in a directory, sorted.
pub fn names(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = of_local(dir, std::fs::read_dir(dir))?;
    let names = entries.map(|entry| entry.map(|entry| entry.file_name().into()));
    let mut names = of_local(dir, names.collect::<io::Result<Vec<_>>>())?;
    names.sort();
    Ok(names)
}

/// Whether it stands for a name that was removed.
pub fn is_whiteout(entry: &Metadata) -> bool {
    entry.file_type().is_char_device() && entry.rdev() == 0
}

/// Whether a directory hides the lower directory of its name.
pub fn is_opaque(path: &Path) -> bool {
    mark(path, "opaque").is_some_and(|mark| mark == b"y")
}

/// Whether it was copied from the lower layer. Files with several names lack this mark.
pub fn is_copy(path: &Path) -> bool {
    mark(path, "origin").is_some()
}

/// The inode that it was copied from; the kernel records it only for root. The mark ends with a
/// FUSE file handle: the two halves of the inode number, and a generation.
pub fn original(path: &Path) -> Option<u64> {
    let mark = mark(path, "origin")?;
    let handle = mark.last_chunk::<12>()?;
    let half = |at: usize| {
        u64::from(u32::from_ne_bytes([handle[at], handle[at + 1], handle[at + 2], handle[at + 3]]))
    };
    Some(half(0) << 32 | half(4)).filter(|ino| *ino != 0)
}

/// The old path of each renamed directory, by its new path. Both are relative to the layer.
pub fn renamed_directories(upper: &Path) -> Result<BTreeMap<PathBuf, PathBuf>> {
    let mut renamed = BTreeMap::new();
    // Each directory with its path in the lower layer.
    let mut dirs = vec![(PathBuf::new(), PathBuf::new())];
    while let Some((dir, lower)) = dirs.pop() {
        for name in names(&upper.join(&dir))? {
            let (path, mut old) = (dir.join(&name), lower.join(&name));
            let full = upper.join(&path);
            if !of_local(&full, full.symlink_metadata())?.is_dir() {
                continue;
            }
            if let Some(redirect) = mark(&full, "redirect").filter(|_| !is_opaque(&full)) {
                old = match redirect.strip_prefix(b"/") {
                    Some(absolute) => OsStr::from_bytes(absolute).into(),
                    None => lower.join(OsStr::from_bytes(&redirect)),
                };
                renamed.insert(path.clone(), old.clone());
            }
            dirs.push((path, old));
        }
    }
    Ok(renamed)
}

fn mark(path: &Path, name: &str) -> Option<Vec<u8>> {
    let space = if local::is_root() { "trusted" } else { "user" };
    let mut value = vec![0; MARK_MAX];
    let len = lgetxattr(path, format!("{space}.overlay.{name}"), &mut value[..]).ok()?;
    value.truncate(len);
    Some(value)
}
