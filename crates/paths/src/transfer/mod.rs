//! `dfs get`, `put` and `cp`: copy files from, to and on the server, several at a time.
//!
//! Each command plans its arguments, skips the targets that are up to date, and runs the rest in
//! a worker pool. A file is replaced atomically, so an interrupted copy leaves the old one.

pub mod attributes;
mod compare;
pub mod cp;
mod download;
mod exposure;
pub mod get;
#[doc(hidden)]
pub mod omission;
mod origin;
pub mod partial;
pub mod put;
mod reading;
pub mod replace;
pub mod same_file;
pub mod targets;
mod unfinished;

use crate::client::{Content, Entry, Piece};
use crate::failure::{ErrorReporter, Failure, Result, joined};
use crate::path::{self, DestinationKind, TreePath};
use crate::progress::Progress;
use dfs_core::attr::Kind;
use dfs_core::time::Timestamp;
use dfs_proto::window::{SharedWindow, Transfer};
use std::fs::Metadata;
use std::future::Future;
use std::os::unix::fs::MetadataExt;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Most symbolic links on one path (Linux `MAXSYMLINKS`).
const LINKS_MAX: usize = 40;
/// Maximum number of pieces of one file buffered between network and disk.
pub const PIECES_AHEAD: usize = 4;

/// A pool of copies in flight.
struct CopyPool {
    copies: JoinSet<Result<()>>,
    /// Each copy is one request.
    transfer: Transfer,
    errors: ErrorReporter,
}

impl CopyPool {
    fn new(errors: ErrorReporter) -> CopyPool {
        CopyPool { copies: JoinSet::new(), transfer: SharedWindow::default().transfer(), errors }
    }

    /// Starts a copy that moves about `bytes`, once the window has room. Fails after a fatal error.
    async fn begin(
        &mut self,
        bytes: u64,
        copy: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<()> {
        let ended = |ended| self.errors.take(joined(ended));
        let slot = self.transfer.slot_beside(bytes, &mut self.copies, ended).await?;
        self.copies.spawn(dfs_threads::boxed(async move { slot.end(copy.await) }));
        Ok(())
    }

    /// Waits for all.
    async fn wait(&mut self) -> Result<()> {
        while !self.copies.is_empty() {
            self.end_one().await?;
        }
        Ok(())
    }

    /// Waits for all, and returns their failures.
    async fn end(mut self) -> Result<ErrorReporter> {
        self.wait().await?;
        Ok(self.errors)
    }

    async fn end_one(&mut self) -> Result<()> {
        match self.copies.join_next().await {
            Some(ended) => self.errors.take(joined(ended)),
            None => Ok(()),
        }
    }
}

/// [`path::destination_kind`] for a destination on the server, whose entry is `there`. Fails if a directory
/// is required and the destination is not one.
pub fn destination_kind(
    sources: usize,
    from_directory: bool,
    to: &TreePath,
    there: Option<&Entry>,
) -> Result<DestinationKind> {
    let placement =
        path::destination_kind(sources, from_directory, &to.written, is_directory(there));
    placement.ok_or_else(|| match there {
        Some(_) => Failure::new(to, "not a directory").fatal(),
        None => {
            let command = crate::text::command(&format!("mkdir -p {}", to.quoted()));
            let hint = format!("`{command}` creates it");
            Failure::new(to, "no such directory").fatal().hint(hint)
        }
    })
}

fn is_directory(entry: Option<&Entry>) -> bool {
    directory_mode(entry).is_some()
}

/// The mode of an entry that exists and is a directory.
fn directory_mode(entry: Option<&Entry>) -> Option<u32> {
    entry.filter(|entry| entry.attr.kind == Kind::Directory).map(|entry| entry.attr.mode)
}

/// Forwards a download to its writer. A writer that stops early reports its own error.
pub async fn receive(
    content: &mut Content,
    to: mpsc::Sender<Piece>,
    progress: &Progress,
) -> Result<()> {
    forward(content, to, progress).await.map_err(|error| content.failure(&error))
}

/// Like [`receive`], but returns the server's error.
pub async fn forward(
    content: &mut Content,
    to: mpsc::Sender<Piece>,
    progress: &Progress,
) -> dfs_core::Result<()> {
    let mut progress = progress.attempt();
    let received = loop {
        let piece = match content.piece().await {
            Ok(piece) => piece,
            Err(error) => break Err(error),
        };
        let is_last = piece == Piece::End;
        progress.add(piece.length());
        if to.send(piece).await.is_err() || is_last {
            break Ok(());
        }
    };
    progress.end(received.is_ok());
    received
}

/// The modification time of a local file.
pub fn mtime(local: &Metadata) -> Timestamp {
    Timestamp { seconds: local.mtime(), nanos: local.mtime_nsec() as u32 }
}
