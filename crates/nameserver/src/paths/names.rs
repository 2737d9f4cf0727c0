//! Maps inode numbers back to paths.

use super::{Paths, Place, User};
use crate::storage::metadata::{Dentry, MetaStore};
use dfs_core::attr::Attr;
use dfs_core::limits::PATH_COMPONENTS;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::{BTreeMap, BTreeSet};

impl Paths {
    /// The paths of these inodes that the user may see. Scans every directory entry.
    pub async fn names(&self, user: &User, inos: BTreeSet<Ino>) -> Result<Vec<(Place, Attr)>> {
        let session = self.session(user)?;
        let (store, root) = (self.server.store.clone(), user.who.reach.root);
        let read = self.server.spawn_blocking(async move { paths_to(&*store, inos, root) });
        let paths =
            read.await.map_err(|_| FsError::new(Code::Io, "the scan was interrupted"))??;
        let mut seen = Vec::new();
        for (ino, path) in paths {
            let place = Place::Path(path);
            match self.find(&session, &place).await {
                Ok(attr) if attr.ino == ino => seen.push((place, attr)),
                // It was renamed meanwhile, or the user may not access it.
                Ok(_) => {}
                Err(e) if matches!(e.code, Code::AccessDenied | Code::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(seen)
    }
}

/// Paths from a directory to those of these inodes that are below it.
pub fn paths_to(
    store: &dyn MetaStore,
    inos: BTreeSet<Ino>,
    root: Ino,
) -> Result<Vec<(Ino, Vec<Name>)>> {
    let mut files: Vec<Dentry> = Vec::new();
    let collect = |found: &mut Vec<Dentry>, wanted: &BTreeSet<Ino>| {
        store.each_name(&mut |entry| {
            if wanted.contains(&entry.ino) {
                found.push(entry);
            }
        })
    };
    collect(&mut files, &inos)?;
    let mut above = BTreeSet::new();
    for entry in &files {
        let mut dir = entry.dir;
        while dir != root && dir != Ino::ROOT && above.insert(dir) {
            let Some(row) = store.inode(dir)? else { break };
            dir = row.attr.parent;
        }
    }
    let mut dirs = Vec::new();
    if !above.is_empty() {
        collect(&mut dirs, &above)?;
    }
    let dirs: BTreeMap<Ino, Dentry> = dirs.into_iter().map(|entry| (entry.ino, entry)).collect();
    let path = |entry: &Dentry| {
        let (mut path, mut dir) = (vec![entry.name.clone()], entry.dir);
        while dir != root && path.len() < PATH_COMPONENTS {
            let parent = dirs.get(&dir)?;
            path.push(parent.name.clone());
            dir = parent.dir;
        }
        path.reverse();
        Some((entry.ino, path))
    };
    let mut paths: Vec<_> = files.iter().filter_map(path).collect();
    if inos.contains(&root) {
        paths.push((root, Vec::new()));
    }
    Ok(paths)
}
