//! `dfs recovered diff`

use super::areas::RecoveredFile;
use super::{assemble, failure};
use dfs_core::sync::SyncedAttrs;
use dfs_paths::client::{Content, Piece};
use dfs_paths::failure::{Failure, Result, joined};
use dfs_paths::progress::Progress;
use dfs_paths::text;
use dfs_paths::transfer::attributes::Attributes;
use dfs_paths::transfer::{PIECES_AHEAD, partial, receive};
use std::future::Future;
use std::path::Path;
use std::process::Command;
use tokio::sync::mpsc;

/// Compares a recovered file with the current file on the server, using diff(1).
pub async fn run(found: &RecoveredFile) -> Result<()> {
    let client = found.connect().await?;
    let Some((path, entry)) = found.current(&client).await? else {
        let hint = format!("`dfs recovered show {}` prints what was recovered", found.entry.name);
        return Err(failure(found, "the original file is not on the server").hint(hint));
    };
    let dir = tempfile::tempdir().map_err(|error| Failure::of_system("diff", &error))?;
    let (current, recovered) = (dir.path().join("today"), dir.path().join("recovered"));
    let content = client.transfers().fetch(&path).await?;
    write(&current, |to| forward(content, to)).await?;
    let theirs = match found.missing().is_empty() {
        true => None,
        false => Some(client.transfers().fetch(&path).await?),
    };
    write(&recovered, |to| assemble::send(found, theirs, to)).await?;
    let versions = (entry.attr.content_ver, found.entry.base_ver);
    let changed = if versions.0 == versions.1 { "" } else { ", changed since" };
    let of_today = format!("{path}{changed}");
    let compared = Command::new("diff")
        .args(["-u", "--label", &of_today, "--label", &found.entry.name, "--"])
        .args([&current, &recovered])
        .status()
        .map_err(|error| Failure::of_system("diff", &error).hint("install diffutils"))?;
    match compared.code() {
        // diff exits with 0 for equal files and with 1 for different ones.
        Some(0 | 1) => Ok(()),
        _ => Err(Failure::new("diff", text::safe(compared.to_string().as_bytes()))),
    }
}

async fn forward(mut content: Content, to: mpsc::Sender<Piece>) -> Result<()> {
    receive(&mut content, to, &Progress::none()).await
}

/// Writes the pieces that `send` produces to a file.
async fn write<F: Future<Output = Result<()>>>(
    path: &Path,
    send: impl FnOnce(mpsc::Sender<Piece>) -> F,
) -> Result<()> {
    let (pieces, mut arrived) = mpsc::channel(PIECES_AHEAD);
    let (target, kept) = (path.to_owned(), SyncedAttrs { mode: 0o600, ..SyncedAttrs::default() });
    let writing = tokio::task::spawn_blocking(move || {
        partial::write(&target, kept, &Attributes::default(), || arrived.blocking_recv())
    });
    let sent = send(pieces).await;
    joined(writing.await).map_err(|error| Failure::of_local(path, &error)).and(sent)
}
