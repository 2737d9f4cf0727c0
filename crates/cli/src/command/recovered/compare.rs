//! `dfs recovered diff`

use super::areas::RecoveredFile;
use super::assemble;
use dfs_core::sync::SyncedAttrs;
use dfs_paths::client::Piece;
use dfs_paths::failure::{Context, Failure, Result, joined};
use dfs_paths::path::TreePath;
use dfs_paths::progress::Progress;
use dfs_paths::text;
use dfs_paths::transfer::attributes::Attributes;
use dfs_paths::transfer::{PIECES_AHEAD, partial, receive};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc;

/// Compares a recovered file with the current file on the server, using diff(1).
pub async fn run(found: &RecoveredFile) -> Result<()> {
    let client = found.connect().await?;
    let mut current = found.current(&client).await?;
    if let Some((path, doubt)) =
        current.as_ref().and_then(|(at, it)| Some((at, found.doubt(at, it)?)))
    {
        eprintln!("dfs: {path}: {doubt}");
    }
    if current.is_none() && found.missing().is_empty() {
        // Another file may have replaced it.
        let path = TreePath::new(b"", &found.path());
        current = client.find(&path).await?.map(|entry| (path, entry));
    }
    let Some((path, entry)) = current else {
        let hint = format!("`{}` prints what was recovered", found.command("show"));
        return Err(found.failure("the original file is not on the server").hint(hint));
    };
    let dir = tempfile::tempdir().about("diff")?;
    dfs_private::restrict(dir.path()).about("diff")?;
    let (current, recovered) = (dir.path().join("today"), dir.path().join("recovered"));
    let mut content = client.transfers().fetch(&path).await?;
    write(&current, async move |to| receive(&mut content, to, &Progress::none()).await).await?;
    let theirs = match found.missing().is_empty() {
        true => None,
        false => Some(client.transfers().fetch(&path).await?),
    };
    write(&recovered, async |to| assemble::send(found, theirs, to).await).await?;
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
        // The reader has closed the pipe.
        None if compared.signal() == Some(SignalKind::pipe().as_raw_value()) => Ok(()),
        _ => Err(Failure::new("diff", text::safe(compared.to_string().as_bytes()))),
    }
}

/// Writes the pieces that `send` produces to a file.
async fn write(
    path: &Path,
    send: impl AsyncFnOnce(mpsc::Sender<Piece>) -> Result<()>,
) -> Result<()> {
    let (pieces, mut arrived) = mpsc::channel(PIECES_AHEAD);
    let (target, kept) = (path.to_owned(), SyncedAttrs { mode: 0o600, ..SyncedAttrs::default() });
    let writing = dfs_threads::spawn_blocking(move || {
        partial::write(&target, kept, &Attributes::default(), || arrived.blocking_recv())
    });
    let sent = send(pieces).await;
    joined(writing.await).at_path(path).and(sent)
}
