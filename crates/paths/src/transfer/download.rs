//! Downloads one file for `dfs get`.

use super::attributes::Attributes;
use super::{PIECES_AHEAD, forward, partial, reading, receive};
use crate::client::{Client, Retries};
use crate::failure::{Failure, Result, joined};
use crate::path::TreePath;
use crate::progress::Progress;
use dfs_core::Code;
use dfs_core::attr::Attr;
use dfs_core::sync::SyncedAttrs;
use std::fs::File;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// Attempts to download a file that is being replaced.
const ATTEMPTS: usize = 3;

/// Replaces `to`. The old file, and the data of an interrupted download, supply the blocks that
/// they have. The copy does not get the `withheld` permissions.
pub async fn file(
    client: Client,
    from: TreePath,
    to: PathBuf,
    withheld: u32,
    progress: Progress,
) -> Result<()> {
    let (retries, leftover, mut attempts) = (Retries::default(), partial::leftover(&to), 1);
    loop {
        let bases = [&leftover, &to].into_iter().filter_map(|base| reading::open(base).ok());
        // Without a base, the server holds one version for the whole download.
        let bases = bases.filter(|_| attempts == 1).collect();
        match Box::pin(attempt(&client, &from, &to, withheld, bases, &progress)).await {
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
    withheld: u32,
    bases: Vec<File>,
    progress: &Progress,
) -> dfs_core::Result<Result<()>> {
    let mut content = Box::pin(client.transfers().content_like(from, bases)).await?;
    let kept = attrs_to_copy(&content.entry.attr);
    let (others, read) = Attributes::read_remote(client, from, &content.entry.attr).await;
    let others = others.without_permissions(withheld);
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
