//! Commands that go on until somebody ends them.

use crate::failure::{Failure, Result};
use std::future::pending;
use std::os::fd::AsFd;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::signal::unix::{SignalKind, signal};

/// Works until there is a result, a signal, or nobody who reads the output.
pub async fn until_ended(work: impl Future<Output = Result<()>>) -> Result<()> {
    let ended = |kind| signal(kind).map_err(|error| Failure::of_system("signals", &error));
    let mut interrupt = ended(SignalKind::interrupt())?;
    let mut terminate = ended(SignalKind::terminate())?;
    tokio::select! {
        result = work => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        () = unread() => Err(Failure::Unread),
    }
}

/// Returns when whoever read standard output has left; never if that is a file.
async fn unread() {
    let stdout = std::io::stdout().as_fd().try_clone_to_owned();
    // Nothing is written through it, so that it may block.
    match stdout.and_then(|stdout| Sender::from_file_unchecked(stdout.into())) {
        Ok(stdout) => drop(stdout.ready(Interest::ERROR).await),
        Err(_) => pending().await,
    }
}
