//! Keeps a directory on a dfs mount from being synced into itself, which would never end.

use dfs_paths::client::Client;
use dfs_paths::failure::{Failure, Result};
use dfs_paths::path::TreePath;
use dfs_paths::transfer::mtime;
use dfs_paths::{mounts, text};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Fails if `dir` is a mounted directory of `server` that contains `remote` or is inside it.
pub async fn refuse(dir: &Path, server: &str, remote: &TreePath) -> Result<()> {
    let Some(source) = mounts::source_at(&mounts::table(), dir) else { return Ok(()) };
    let mounted = TreePath::new(&source.here, b".");
    let [local, other] = [&mounted, remote].map(TreePath::absolute);
    let [local, other] = [&local, &other].map(|path| Path::new(OsStr::from_bytes(path)));
    let overlaps = local.starts_with(other) || other.starts_with(local);
    if !overlaps || is_same(dir, server, &mounted).await != Some(true) {
        return Ok(());
    }
    let text = format!(
        "is {} on the server, so syncing it with {} would copy it into itself",
        text::shown(local),
        text::shown(other)
    );
    let failure = Failure::new(text::shown(dir), text);
    Err(failure.hint("a mount needs no sync; use a directory on a local disk"))
}

/// Compares the directories themselves, because one server has many addresses.
async fn is_same(dir: &Path, server: &str, path: &TreePath) -> Option<bool> {
    let there = Client::connect(server, "stat").await.ok()?.stat(path).await.ok()?.attr;
    let here = dir.metadata().ok()?;
    // The root of a mount has the inode number 1, whichever directory it shows.
    Some([there.ino.0, 1].contains(&here.ino()) && there.mtime == mtime(&here))
}
