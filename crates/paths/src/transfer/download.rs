//! Downloads one file for `dfs get`.

use super::attributes::Attributes;
use super::{PIECES_AHEAD, forward, partial, reading, receive};
use crate::client::{Client, Retries};
use crate::failure::{Failure, Result, joined};
use crate::path::TreePath;
use crate::progress::Progress;
use dfs_core::Code;
use dfs_core::attr::Attr;
use dfs_core::new_inode::Original;
use dfs_core::sync::SyncedAttrs;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Attempts to download a file that is being replaced.
const ATTEMPTS: usize = 3;

/// The limits that the directories above a download set for its permissions.
pub struct Limits {
    /// The permissions that the copy must not have.
    pub withheld: u32,
    /// The directory that the user has named, or that of the named file.
    pub top: Option<Arc<Original>>,
}

impl Limits {
    /// See [`Attributes::read_remote`].
    pub async fn attributes(
        &self,
        client: &Client,
        from: &TreePath,
        attr: &Attr,
    ) -> (Attributes, Result<()>) {
        let (others, read) = Attributes::read_remote(client, from, attr, self.top.as_deref()).await;
        (others.without_permissions(self.withheld), read)
    }
}

/// Replaces `to`. The old file, and the data of an interrupted download, supply the blocks that
/// they have.
pub async fn file(
    client: Client,
    from: TreePath,
    to: PathBuf,
    limits: Limits,
    progress: Progress,
) -> Result<()> {
    let (retries, leftover, mut attempts) = (Retries::default(), partial::leftover(&to), 1);
    loop {
        let bases = [&leftover, &to].into_iter().filter_map(|base| reading::open(base).ok());
        // Without a base, the server holds one version for the whole download.
        let bases = bases.filter(|_| attempts == 1).collect();
        match Box::pin(attempt(&client, &from, &to, &limits, bases, &progress)).await {
            Ok(written) => {
                // There is normally none.
                let _ = written.is_ok().then(|| std::fs::remove_file(&leftover));
                return written;
            }
            Err(error) if error.code == Code::StaleVersion && attempts < ATTEMPTS => attempts += 1,
            Err(error) if retries.again(&error).await => {}
            Err(error) => return Err(Failure::of_server(&from, &error)),
        }
    }
}

/// The outer error is that of the download; the inner one is local or concerns the attributes.
async fn attempt(
    client: &Client,
    from: &TreePath,
    to: &Path,
    limits: &Limits,
    bases: Vec<File>,
    progress: &Progress,
) -> dfs_core::Result<Result<()>> {
    let mut content = Box::pin(client.transfers().content_like(from, bases)).await?;
    let kept = attrs_to_copy(&content.entry.attr);
    let (others, read) = limits.attributes(client, from, &content.entry.attr).await;
    let (pieces, mut arrived) = mpsc::channel(PIECES_AHEAD);
    let target = to.to_owned();
    let write = move || partial::write(&target, kept, &others, || arrived.blocking_recv());
    let writing = dfs_threads::spawn_blocking(write);
    let received = forward(&mut content, pieces, progress).await;
    match (received, joined(writing.await)) {
        (Err(error), Ok(Some(unfinished))) if error.code == Code::Unavailable => {
            unfinished.keep_for(to);
            Err(error)
        }
        (Err(error), _) => Err(error),
        (Ok(()), written) => Ok(written.map_err(|error| Failure::of_local(to, &error)).and(read)),
    }
}

/// Writes into a device, a pipe or a file descriptor.
pub async fn stream(client: Client, from: TreePath, to: PathBuf, progress: Progress) -> Result<()> {
    let mut content = Box::pin(client.transfers().fetch(&from)).await?;
    let (pieces, mut arrived) = mpsc::channel(PIECES_AHEAD);
    let target = to.clone();
    let write = move || partial::write_stream(&target, || arrived.blocking_recv());
    let writing = dfs_threads::spawn_blocking(write);
    let received = receive(&mut content, pieces, &progress).await;
    let written = joined(writing.await).map_err(|error| Failure::of_local(&to, &error));
    // The writer's error is the cause of an interrupted transfer, so it takes precedence.
    written.and(received)
}

/// Drops the set-ID bits: a copy must not grant its owner's privileges to others.
pub fn attrs_to_copy(attr: &Attr) -> SyncedAttrs {
    SyncedAttrs { mode: attr.mode & 0o777, mtime: attr.mtime, xattrs: 0 }
}
