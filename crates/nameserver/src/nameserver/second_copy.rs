//! Makes calls wait until their changes survive the loss of the metadata's disk
//! (`docs/internals/design/durability.md`).
//!
//! Each function begins after the commit, so the change has taken effect whatever it returns. All
//! return immediately if the deployment has no second place, or the operator has opted out.

use super::NameServer;
use crate::storage::metadata::Standbys;
use dfs_core::{Code, FsError, Result};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A mount's commit waits this long. Its file, and a name that it creates, are busy meanwhile.
const COMMIT_WAIT: Duration = Duration::from_millis(250);
/// A flush is answered before its client repeats it.
const FLUSH_WAIT: Duration = Duration::from_secs(5);
const FLUSH_PAUSE: Duration = Duration::from_millis(20);
/// A call of the path API fails if the copy still fails after this time.
const PROGRAM_WAIT: Duration = Duration::from_secs(10);

/// The position that the copy must reach for all commits so far; 0 if they need no copy.
fn required(server: &NameServer) -> u64 {
    let is_required = server.activity.copy.policy().is_synchronous
        && server.store.standbys() != Standbys::Synchronous;
    if is_required { server.activity.changes.position() } else { 0 }
}

/// Waits for the position, or for the next failed attempt.
async fn attempt(server: &NameServer, position: u64) -> Result<()> {
    if server.activity.copy.has(position) {
        return Ok(());
    }
    server.history.may_change()?;
    server.activity.copy.wait_for(position).await
}

/// Waits briefly. Returns false if the client must continue with a flush.
pub async fn for_commit(server: &NameServer) -> bool {
    let position = required(server);
    position == 0 || timeout(COMMIT_WAIT, attempt(server, position)).await == Ok(Ok(()))
}

/// Fails with `Retry` while the copy is slow or unreachable, and with `NoSpace` or `ReadOnly`.
pub(super) async fn for_flush(server: &NameServer) -> Result<()> {
    let cause = match timeout(FLUSH_WAIT, attempt(server, required(server))).await {
        Ok(Err(error)) if !matches!(error.code, Code::NoSpace | Code::ReadOnly) => error.message,
        Ok(done) => return done,
        Err(_) => "it is in progress".into(),
    };
    let text = format!("waiting for the copy of the metadata: {cause}");
    Err(FsError::new(Code::Retry(FLUSH_PAUSE), text))
}

/// Waits for as long as it takes, for a reply that cannot ask for a flush. Fails with `Io` if this
/// server has become read-only.
pub async fn until_done(server: &NameServer) -> Result<()> {
    retry(server, |error| error.code != Code::ReadOnly).await
}

/// Waits while the copy works. Fails with `Io`.
pub(crate) async fn for_program(server: &NameServer) -> Result<()> {
    let until = Instant::now() + PROGRAM_WAIT;
    retry(server, |error| error.code != Code::ReadOnly && Instant::now() < until).await
}

async fn retry(server: &NameServer, may_pass: impl Fn(&FsError) -> bool) -> Result<()> {
    let position = required(server);
    while let Err(error) = attempt(server, position).await {
        let cause = &error.message;
        require!(may_pass(&error), Io, "the change was made, but is on only one disk: {cause}");
    }
    Ok(())
}
