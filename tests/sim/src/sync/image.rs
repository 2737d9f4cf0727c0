//! A copy of a directory tree in memory: for comparisons, and for what a power loss leaves.

use super::inodes::{self, Inode};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// What an entry is, as far as sync keeps it equal on all machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    File { data: Vec<u8>, mode: u32, modified: SystemTime },
    Directory { mode: u32 },
    Symlink(PathBuf),
}

/// All entries of a tree by their relative paths, with the top directory under the empty one.
#[derive(Default)]
pub struct Image(BTreeMap<PathBuf, (Content, Inode)>);

impl Image {
    /// Copies the tree at `top`.
    pub fn of(top: &Path) -> io::Result<Image> {
        let mut image = Image::default();
        inodes::without_preemption(|| image.add(top, Path::new("")))?;
        Ok(image)
    }

    fn add(&mut self, top: &Path, path: &Path) -> io::Result<()> {
        let at = top.join(path);
        let meta = at.symlink_metadata()?;
        let mode = meta.mode() & 0o777;
        let content = if meta.is_dir() {
            let names = at.read_dir()?.map(|entry| Ok(entry?.file_name()));
            let mut names = names.collect::<io::Result<Vec<_>>>()?;
            names.sort();
            names.iter().try_for_each(|name| self.add(top, &path.join(name)))?;
            Content::Directory { mode }
        } else if meta.is_symlink() {
            Content::Symlink(at.read_link()?)
        } else {
            Content::File { data: fs::read(&at)?, mode, modified: meta.modified()? }
        };
        let inode = inodes::get(meta.ino()).expect("the tree is simulated");
        self.0.insert(path.to_owned(), (content, inode));
        Ok(())
    }

    /// Replaces the tree at `top`, with the same inode numbers and times.
    pub fn restore(&self, top: &Path) -> io::Result<()> {
        inodes::without_preemption(|| {
            fs::remove_dir_all(top)?;
            for (path, (content, _)) in &self.0 {
                create(&top.join(path), content)?;
            }
            for (path, (_, inode)) in &self.0 {
                inodes::adopt(top.join(path).symlink_metadata()?.ino(), *inode);
            }
            Ok(())
        })
    }

    /// The entries that sync is responsible for.
    pub fn synced(&self) -> BTreeMap<&Path, &Content> {
        let is_synced = |path: &Path| path != Path::new("") && !path.starts_with(".dfs-sync");
        let entries = self.0.iter().map(|(path, (content, _))| (path.as_path(), content));
        entries.filter(|(path, _)| is_synced(path)).collect()
    }
}

fn create(at: &Path, content: &Content) -> io::Result<()> {
    let mode = match content {
        Content::Symlink(target) => return std::os::unix::fs::symlink(target, at),
        Content::Directory { mode } => fs::create_dir(at).map(|()| mode)?,
        Content::File { data, mode, modified } => {
            fs::write(at, data)?;
            File::open(at)?.set_modified(*modified).map(|()| mode)?
        }
    };
    fs::set_permissions(at, Permissions::from_mode(*mode))
}
