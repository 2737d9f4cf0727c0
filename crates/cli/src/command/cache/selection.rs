//! Resolves a local path to the files that it covers, without accessing the mount. The server lists
//! directories, and the mount daemon reports which files are cached.

use crate::mount_request::request_mount;
use dfs_core::Ino;
use dfs_core::attr::Kind;
use dfs_paths::client::{Client, Entry, Filter};
use dfs_paths::failure::{Failure, Result};
use dfs_paths::mounts::{self, Mount};
use dfs_paths::path::{self, TreePath};
use dfs_paths::text;
use dfs_proto::v1::{CacheListReq, CachedFile};
use std::collections::HashMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// A path in a mount.
pub struct Selection {
    /// The mount.
    pub mount: Mount,
    path: PathBuf,
    written: PathBuf,
}

impl Selection {
    /// Finds the mount that contains a path argument.
    pub fn find(written: &Path) -> Result<Selection> {
        let path = path::lexical(&mounts::current_dir(), written);
        match mounts::at(&mounts::table(), &path) {
            Some(mount) => Ok(Selection { mount, path, written: written.to_owned() }),
            None => Err(Failure::new(text::shown(written), "not in a dfs mount")),
        }
    }

    /// Builds an error about this path.
    pub fn failure(&self, what: impl Display) -> Failure {
        Failure::new(text::shown(&self.written), what)
    }

    /// Lists all files at or below this path, according to the server.
    pub async fn in_tree(&self) -> Result<Vec<CachedFile>> {
        let source = self.mount.source_of(&self.path).unwrap_or(self.mount.source.clone());
        let client = Client::connect(&source.server, "cache").await?;
        let path = TreePath::new(b"", &[b"/", &source.here[..]].concat());
        let file = |entry: &Entry| CachedFile {
            ino: entry.attr.ino.0,
            size: entry.attr.size,
            path: self.mount.path_in_mount(&[&source.here[..], &entry.path].join(&b'/')).into(),
            ..CachedFile::default()
        };
        let entry = client.find(&path).await?;
        let entry = entry.ok_or_else(|| self.failure("no such file or directory"))?;
        match entry.attr.kind {
            Kind::File => Ok(vec![file(&Entry { path: Vec::new(), ..entry })]),
            Kind::Directory => {
                let filter = Filter { recursive: true, glob: "" };
                let below = client.pages(&path, filter).remaining().await?.entries;
                let files = below.iter().filter(|entry| entry.attr.kind == Kind::File);
                Ok(files.map(file).collect())
            }
            _ => Err(self.failure("neither a file nor a directory")),
        }
    }

    /// Lists the cached or pinned files at or below this path. For the mount point itself, this
    /// does not contact the server.
    pub async fn in_cache(&self) -> Result<Vec<CachedFile>> {
        let cached = request_mount(&self.mount, CacheListReq {}).await?.files;
        if self.path == self.mount.at && self.mount.root == Path::new("/") {
            return Ok(cached);
        }
        let tree = self.in_tree().await?.into_iter();
        let paths: HashMap<_, _> = tree.map(|file| (file.ino, file.path)).collect();
        let named =
            |file: CachedFile| Some(CachedFile { path: paths.get(&file.ino)?.clone(), ..file });
        Ok(cached.into_iter().filter_map(named).collect())
    }
}

/// Asks the server for the paths that the daemon does not know, among the first `most` files. Does
/// nothing if the server is unreachable.
pub async fn name(mount: &Mount, files: &mut [CachedFile], most: usize) {
    let nameless = || files.iter().take(most).filter(|file| file.path.is_empty());
    let inos: Vec<Ino> = nameless().map(|file| Ino(file.ino)).collect();
    if inos.is_empty() {
        return;
    }
    let Ok(client) = Client::connect(&mount.source.server, "cache").await else { return };
    for entry in client.names(inos).await.unwrap_or_default() {
        if let Some(file) = files.iter_mut().find(|file| file.ino == entry.attr.ino.0) {
            file.path = mount.path_in_mount(&entry.path).into();
        }
    }
}
