//! Checks a server with which a directory has not been synced, if it has been with another one.
//! This comes before anything is written, so a start with the wrong server changes nothing.

use crate::Options;
use crate::state::dir::StateDir;
use crate::state::journal::Journal;
use crate::state::server::{SERVER, ServerState};
use dfs_core::identity::FileSystemId;
use dfs_paths::address::Source;
use dfs_paths::failure::{Context, Failure, Result};
use std::path::Path;
use std::time::Duration;

/// Delay before a daemon's next attempt to reach the server.
const PAUSE: Duration = Duration::from_secs(1);

/// Fails unless the server has the same file system as before, or the user confirms another one.
pub async fn check(state_dir: &StateDir, source: &Source, options: &Options) -> Result<()> {
    let Some((earlier, server)) = state_dir.previous_sync() else { return Ok(()) };
    let text = format!("was synced with the server {server}, not with {}", source.server);
    let failure = || Failure::new(dfs_paths::text::shown(&state_dir.dir), &text);
    let server = dfs_core::text::quote(&server);
    let use_earlier = || failure().hint(format!("add --server {server}"));
    if options.reject || options.confirm && !options.is_server_named {
        return Err(use_earlier());
    }
    let mut has_warned = false;
    let id = loop {
        match Box::pin(observe(state_dir, source, options)).await {
            Ok(id) => break id,
            Err(_) if options.confirm => return Err(use_earlier()),
            Err(cause) if !std::mem::replace(&mut has_warned, true) => {
                state_dir.host.print(&use_earlier().text(), true);
                if options.once || options.dry_run {
                    return Err(cause);
                }
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    };
    let is_foreign = recorded(&earlier.path)?.zip(id).is_some_and(|(old, new)| old != new);
    match (is_foreign, options.confirm) {
        (true, false) => Err(failure().hint(format!(
            "that is another file system: add --server {server}, or --confirm for a first run"
        ))),
        (false, true) => Err(use_earlier()),
        _ => {
            let warning = failure().hint("this is a first run, which deletes nothing");
            state_dir.host.print(&warning.text(), true);
            Ok(())
        }
    }
}

/// The file system of the server, if it reports one.
async fn observe(
    state_dir: &StateDir,
    source: &Source,
    options: &Options,
) -> Result<Option<FileSystemId>> {
    let client = state_dir.host.connect(&source.server, options.bandwidth, true).await?;
    let observed = ServerState::default().observe(&client, false).await;
    Ok(observed.about(&source.server)?.0.id)
}

/// The file system that the journal in a state directory is for. Another process may be using it.
fn recorded(state_dir: &Path) -> Result<Option<FileSystemId>> {
    let copy = Journal::temporary_copy(state_dir)?;
    Ok(ServerState::decode(&Journal::open(copy.path())?.value(SERVER)?.unwrap_or_default()).id)
}
