//! Keeps a directory on a dfs mount from being synced into itself, which would never end.

use super::error::StepError;
use super::local_fs::{Root, WORK_DIR};
use super::workdir::GENERATION;
use crate::client::Client;
use crate::failure::Failure;
use crate::path::TreePath;
use crate::transfer::mtime;
use crate::{mounts, text};
use dfs_core::Code;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Fails if `root` is a mounted directory of the server that contains `remote` or is inside it.
///
/// One server has many addresses, and a restored copy has the same files. So the server is
/// recognized by the generation file, which this run has just written through the mount.
pub async fn refuse(client: &Client, root: &Root, remote: &TreePath) -> Result<(), StepError> {
    let Some(source) = mounts::source_at(&mounts::table(), &root.path) else { return Ok(()) };
    let mounted = TreePath::new(&source.here, b".");
    let [local, other] = [&mounted, remote].map(TreePath::absolute);
    let [local, other] = [&local, &other].map(|path| Path::new(OsStr::from_bytes(path)));
    if !local.starts_with(other) && !other.starts_with(local) {
        return Ok(());
    }
    let Ok(here) = root.work_path(GENERATION).metadata() else { return Ok(()) };
    let generation = mounted.below(format!("{WORK_DIR}/{GENERATION}").as_bytes());
    match client.lookup(&generation).await {
        Ok(Some(there)) if there.attr.mtime == mtime(&here) => {}
        Err(error) if error.code == Code::Unavailable => return Err(error.into()),
        // Another server can have anything at this path.
        _ => return Ok(()),
    }
    let text = format!(
        "is {} on the server, so syncing it with {} would copy it into itself",
        text::shown(local),
        text::shown(other)
    );
    let failure = Failure::new(text::shown(&root.path), text);
    Err(failure.hint("a mount needs no sync; use a directory on a local disk").into())
}
