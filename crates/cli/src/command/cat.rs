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
    print_pieces(async |to| receive(&mut content, to, &Progress::none()).await).await
}

/// Prints the pieces that `send` produces.
pub async fn print_pieces(send: impl AsyncFnOnce(mpsc::Sender<Piece>) -> Result<()>) -> Result<()> {
    let (pieces, received) = mpsc::channel(PIECES_AHEAD);
    // Write on another thread, so that a slow reader cannot stall the connection's keep-alives.
    let writing = dfs_threads::spawn_blocking(move || write(received));
    let sent = send(pieces).await;
    joined(writing.await).map_err(Failure::from).and(sent)
}

/// Writes pieces to standard output until the end of the file.
fn write(mut pieces: mpsc::Receiver<Piece>) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    while let Some(piece) = pieces.blocking_recv() {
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
