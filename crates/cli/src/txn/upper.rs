//! The format of an overlay's upper layer, as `overlayfs.rst` of the kernel documentation describes
//! it.

use dfs_paths::failure::{Context, Result};
use dfs_paths::local;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, lsetxattr, mknodat};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Most bytes of a mark; a redirect is a path.
const MARK_MAX: usize = 4096;

/// Bytes that a comparison reads at a time.
const COMPARED_BYTES: u64 = 1 << 20;

/// The names in a directory, sorted.
pub fn names(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir).at_path(dir)?;
    let names = entries.map(|entry| entry.map(|entry| entry.file_name().into()));
    let mut names = names.collect::<io::Result<Vec<_>>>().at_path(dir)?;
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

/// Whether it was copied from the lower layer. The kernel omits this mark from files with several
/// names.
pub fn is_copy(path: &Path) -> bool {
    mark(path, "origin").is_some()
}

/// The inode that it was copied from. Overlayfs records it only for root; our FUSE overlay always
/// does. The mark ends with a FUSE file handle: both halves of the inode number, and a generation.
pub fn original(path: &Path) -> Option<u64> {
    let mark = mark(path, "origin")?;
    let handle = mark.last_chunk::<12>()?;
    let half = |at: usize| {
        u64::from(u32::from_ne_bytes([handle[at], handle[at + 1], handle[at + 2], handle[at + 3]]))
    };
    Some(half(0) << 32 | half(4)).filter(|ino| *ino != 0)
}

/// Whether a copy still has the data of the lower file.
pub fn has_same_data(copy: &Path, lower: &Path) -> Result<bool> {
    let files = (File::open(copy).at_path(copy)?, File::open(lower).at_path(lower)?);
    let next = |path: &Path, file: &File| {
        let mut data = Vec::new();
        file.take(COMPARED_BYTES).read_to_end(&mut data).at_path(path).map(|_| data)
    };
    loop {
        let (new, old) = (next(copy, &files.0)?, next(lower, &files.1)?);
        if new != old || new.is_empty() {
            return Ok(new == old);
        }
    }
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
            if !full.symlink_metadata().at_path(&full)?.is_dir() {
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

/// Whether a `user.*` attribute belongs to the overlay.
pub fn is_mark(xattr: &[u8]) -> bool {
    xattr.starts_with(b"user.overlay.")
}

/// Records that a name was removed.
pub fn make_whiteout(path: &Path) -> io::Result<()> {
    Ok(mknodat(CWD, path, FileType::CharacterDevice, Mode::empty(), 0)?)
}

/// Makes a directory hide the lower directory of its name.
pub fn mark_opaque(path: &Path) -> io::Result<()> {
    set_mark(path, "opaque", b"y")
}

/// Records the inode that it was copied from, for [`original`].
pub fn mark_copy(path: &Path, ino: u64) -> io::Result<()> {
    let handle = [(ino >> 32) as u32, ino as u32, 0].map(u32::to_ne_bytes);
    set_mark(path, "origin", handle.as_flattened())
}

/// Records the old path of a renamed directory, relative to the layer.
pub fn mark_renamed(path: &Path, old: &Path) -> io::Result<()> {
    set_mark(path, "redirect", Path::new("/").join(old).as_os_str().as_bytes())
}

/// Checks that the file system of a directory can hold whiteouts and marks.
pub fn probe(dir: &Path) -> io::Result<()> {
    let probe = tempfile::tempdir_in(dir)?;
    make_whiteout(&probe.path().join("whiteout"))?;
    mark_opaque(probe.path())
}

fn xattr_of_mark(name: &str) -> String {
    format!("{}.overlay.{name}", if local::is_root() { "trusted" } else { "user" })
}

fn set_mark(path: &Path, name: &str, value: &[u8]) -> io::Result<()> {
    Ok(lsetxattr(path, xattr_of_mark(name), value, XattrFlags::empty())?)
}

fn mark(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = vec![0; MARK_MAX];
    let len = lgetxattr(path, xattr_of_mark(name), &mut value[..]).ok()?;
    value.truncate(len);
    Some(value)
}
