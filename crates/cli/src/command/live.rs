//! Support for commands that run until they are stopped.

use dfs_paths::failure::{Failure, Result, listen};
use std::future::pending;
use std::os::fd::AsFd;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::signal::unix::SignalKind;

/// Runs `work` until it ends, a signal arrives, or the reader of standard output exits.
pub async fn until_ended(work: impl Future<Output = Result<()>>) -> Result<()> {
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    tokio::select! {
        result = work => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        () = stdout_closed() => Err(Failure::BrokenPipe),
    }
}

/// Returns when the reader of standard output has closed it. Never returns for a file.
async fn stdout_closed() {
    let stdout = std::io::stdout().as_fd().try_clone_to_owned();
    // Nothing is written through this handle, so it can stay in blocking mode.
    match stdout.and_then(|stdout| Sender::from_file_unchecked(stdout.into())) {
        Ok(stdout) => drop(stdout.ready(Interest::ERROR).await),
        Err(_) => pending().await,
    }
}
