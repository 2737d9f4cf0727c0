//! Moves the staged inodes into the upper layer, in the format of overlayfs.

use super::inodes::{Entry, Inode, Overlay, TOP, copy_times};
use crate::txn::layer::{LinkedFiles, conflict};
use crate::txn::upper;
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::text;
use dfs_paths::transfer::replace::temporary_name;
use rustix::fs::Mode;
use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

struct Export<'a> {
    overlay: &'a Overlay,
    /// The first path of each inode in the upper layer.
    placed: HashMap<u64, PathBuf>,
}

/// Writes the upper layer. Fails if it would lack a change.
pub fn export(mut overlay: Overlay) -> Result<LinkedFiles> {
    let (mut linked, mut entries) = (LinkedFiles::new(), Vec::new());
    for (ino, _, origin) in copies(&overlay).filter(|(_, inode, _)| inode.has_unknown_names()) {
        let name = OsString::from_vec(temporary_name());
        linked.insert(name.clone().into(), origin.into());
        entries.push((name, Entry { ino: Some(ino), hides_lower: false }));
    }
    let upper = overlay.upper.clone();
    overlay.inode_mut(TOP).at_path(&upper)?.entries.extend(entries);
    let mut export = Export { overlay: &overlay, placed: HashMap::new() };
    export.place(TOP, &upper, Some(Path::new(""))).at_path(&upper)?;
    for (ino, inode, origin) in copies(&overlay) {
        // Only another client's renames can detach a copy from the tree.
        if inode.lower_links == 1 && !export.placed.contains_key(&ino) {
            return Err(conflict(text::shown(origin)));
        }
    }
    match &overlay.writeback_error {
        Some(error) => Err(Failure::of_system("nothing is changed: a mapped file", error)),
        None => Ok(linked),
    }
}

/// The staged inodes of the lower layer that still have a name, with their origins.
fn copies(overlay: &Overlay) -> impl Iterator<Item = (u64, &Inode, &Path)> {
    let live = |inode: &Inode| inode.staged_mode.is_some() && inode.links() > 0;
    let copies = overlay.inodes.iter().filter(move |(_, inode)| live(inode));
    copies.filter_map(|(ino, inode)| Some((*ino, inode, inode.origin.as_deref()?)))
}

impl Export<'_> {
    /// Moves an inode and its contents to `path`, which covers the path `covered` of the lower
    /// layer.
    fn place(&mut self, ino: u64, path: &Path, covered: Option<&Path>) -> io::Result<()> {
        if let Some(first) = self.placed.get(&ino) {
            return std::fs::hard_link(first, path);
        }
        let (inode, (staged, meta)) = (self.overlay.inode(ino)?, self.overlay.locate(ino)?);
        // Not staged, it would be moved out of the lower layer.
        let mode = inode.staged_mode.ok_or(io::ErrorKind::InvalidData)?;
        std::fs::rename(staged, path)?;
        self.placed.insert(ino, path.into());
        match inode.origin.as_deref() {
            None if inode.kind.is_dir() => upper::mark_opaque(path)?,
            Some(origin) if inode.kind.is_dir() && Some(origin) != covered => {
                upper::mark_renamed(path, origin)?;
            }
            Some(_) if ino != TOP && (inode.kind.is_dir() || inode.kind.is_file()) => {
                upper::mark_copy(path, ino)?;
            }
            _ => {}
        }
        for (name, entry) in &inode.entries {
            let covered = inode.origin.as_ref().map(|origin| origin.join(name));
            match entry.ino {
                Some(ino) => self.place(ino, &path.join(name), covered.as_deref())?,
                None => upper::make_whiteout(&path.join(name))?,
            }
        }
        if !inode.kind.is_symlink() {
            rustix::fs::chmod(path, Mode::from_raw_mode(mode))?;
        }
        copy_times(&meta, path)
    }
}
