//! `dfs cat`

use clap::Args;
use dfs_paths::client::{Client, Piece};
use dfs_paths::failure::{ErrorReporter, Failure, Result, joined};
use dfs_paths::path::TreePath;
use dfs_paths::progress::Progress;
use dfs_paths::transfer::{PIECES_AHEAD, receive};
use std::ffi::OsString;
use std::io::{self, Read, Write};
use tokio::sync::mpsc;

/// `dfs cat`
#[derive(Debug, Args)]
pub struct Cat {
    /// Use the state at this time: '10m ago', '2026-01-31 10:00'
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub at: Option<String>,
    /// Files on the server
    #[arg(required = true, value_name = "PATH")]
    pub paths: Vec<OsString>,
}

/// Prints the files in order.
pub async fn run(client: &Client, here: &[u8], args: &Cat) -> Result<()> {
    let mut complaints = ErrorReporter::new();
    let root = client.root_at(args.at.as_deref()).await?;
    for written in &args.paths {
        let printed =
            async { print(client, &client.resolve_in(&root, here, written).await?).await };
        complaints.take(printed.await)?;
    }
    complaints.end()
}

async fn print(client: &Client, path: &TreePath) -> Result<()> {
    let mut content = client.transfers().fetch(path).await?;
    let (pieces, mut received) = mpsc::channel(PIECES_AHEAD);
    // Write on another thread, so that a slow reader cannot stall the connection's keep-alives.
    let writing = tokio::task::spawn_blocking(move || write(|| received.blocking_recv()));
    let received = receive(&mut content, pieces, &Progress::none()).await;
    joined(writing.await).map_err(Failure::from).and(received)
}

/// Writes pieces to standard output until the end of the file.
pub fn write(mut next: impl FnMut() -> Option<Piece>) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    while let Some(piece) = next() {
        match piece {
            Piece::Data(data) => stdout.write_all(&data)?,
            Piece::Hole(len) => {
                io::copy(&mut io::repeat(0).take(len), &mut stdout)?;
            }
            Piece::End => break,
        }
    }
    stdout.flush()
}
