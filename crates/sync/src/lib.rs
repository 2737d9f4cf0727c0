//! The engine of `dfs sync`: two-way synchronization of a local directory with one on the server.
//!
//! `dfs_core::sync` decides what to do with a path. `local` accesses the local directory, `state`
//! records the last common state, and `sides` reads and changes both sides. `step` synchronizes one
//! path or a batch of new small files. `engine` schedules the steps and holds back mass deletions.
//! `start` validates the journal before each run, and `sides::guard` ends a run whose assumptions
//! no longer hold. No data is lost: each version is current, was replaced or deleted on purpose, or
//! is in a conflict copy. `local::retention` keeps the replaced and deleted local files.
//!
//! This library serves the `dfs` command and the simulator. It is not a stable interface.

mod daemon;
mod engine;
mod error;
mod host;
mod local;
mod preview;
mod restore;
mod run;
mod sides;
mod start;
mod state;
mod step;

pub use daemon::Daemon;
use dfs_core::sync::Direction;
use dfs_core::text::quote;
use dfs_paths::address::Source;
use dfs_paths::client::Bandwidth;
use dfs_paths::failure::{Failure, Result, listen};
use dfs_paths::path::TreePath;
pub use host::{Host, NextEvents};
use local::fs::Root;
use local::workdir;
pub use restore::{list_kept, restore};
use start::{RunSetup, new_server};
use state::dir::StateDir;
use state::journal::Journal;
use state::report::Decision;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use tokio::signal::unix::SignalKind;

/// The settings of a sync.
#[derive(Debug, Default)]
pub struct Options {
    /// The directory on the server; by default that of the last run.
    pub remote: Option<OsString>,
    /// Whether the user has specified the server.
    pub is_server_named: bool,
    /// The sides that may be changed; by default those of the last run.
    pub direction: Option<Direction>,
    /// The limit for file data.
    pub bandwidth: Bandwidth,
    /// Return when both sides are synchronized.
    pub once: bool,
    /// Allow the pending deletions, or accept a replaced directory or server.
    pub confirm: bool,
    /// Undo the pending deletions.
    pub reject: bool,
    /// Print the steps instead of executing them.
    pub dry_run: bool,
    /// Days to keep deleted and replaced files.
    pub keep_days: u32,
    /// The limit for kept files in bytes; by default a tenth of the file system.
    pub keep_size: Option<u64>,
}

/// Synchronizes `dir`, or passes a confirmation or rejection to the process that does.
pub async fn run(source: &Source, dir: &Path, options: &Options) -> Result<()> {
    let state_dir = StateDir::of(source, dir)?;
    let answer =
        options.confirm.then_some(Decision::Confirm).or(options.reject.then_some(Decision::Reject));
    let is_daemon = !options.once && !options.dry_run;
    if is_daemon && let Some((answer, daemon)) = answer.zip(state_dir.running()) {
        check_same_remote(&state_dir, &daemon, source, options)?;
        return daemon.answer(answer);
    }
    if !Journal::exists(&state_dir.path) {
        options.remote.as_deref().map_or(Ok(()), refuse_address)?;
    }
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let interrupted = if is_daemon { Ok(()) } else { Err(Failure::Interrupted) };
    let work = async {
        Box::pin(new_server::check(&state_dir, source, options)).await?;
        match options.dry_run {
            true => Box::pin(dry_run(&state_dir, source, options)).await,
            false => Box::pin(run::synchronize(&state_dir, source, options)).await,
        }
    };
    tokio::select! {
        result = work => result,
        _ = interrupt.recv() => interrupted,
        _ = terminate.recv() => interrupted,
    }
}

/// Prints the status of the sync of `dir`. Fails if none runs, or if something cannot be synced.
pub fn status(source: &Source, dir: &Path) -> Result<()> {
    StateDir::of(source, dir)?.status()
}

/// Whether the directory has been synced with this server.
pub fn is_known(source: &Source, dir: &Path) -> bool {
    StateDir::of(source, dir).is_ok_and(|state_dir| Journal::exists(&state_dir.path))
}

/// Refuses a `--remote` that looks like `SERVER:/PATH`.
fn refuse_address(remote: &OsStr) -> Result<()> {
    let bytes = remote.as_bytes();
    let colon = bytes.windows(2).position(|pair| pair == b":/");
    let Some(at) = colon.filter(|at| !bytes[..*at].contains(&b'/')) else { return Ok(()) };
    let [server, path, whole] =
        [&bytes[..at], &bytes[at + 1..], bytes].map(|it| quote(OsStr::from_bytes(it)));
    let hint = format!("write --server {server} --remote {path}, or ./{whole} for that path");
    Err(Failure::usage("--remote takes a path without a server").hint(hint))
}

/// Refuses to answer a daemon whose server or remote directory is not the one that the user names.
fn check_same_remote(
    state_dir: &StateDir,
    daemon: &StateDir,
    source: &Source,
    options: &Options,
) -> Result<()> {
    let refuse = |what: String| {
        let text = format!("the running sync uses {what}; nothing was confirmed or rejected");
        Err(Failure::new(dfs_paths::text::shown(&state_dir.dir), text))
    };
    let other = state_dir.others().into_iter().find(|(other, _)| other.path == daemon.path);
    if let Some((_, server)) = other.filter(|_| options.is_server_named) {
        return refuse(format!("--server {server}"));
    }
    let root = Root::open(&state_dir.dir).ok();
    let running = root.as_ref().and_then(|root| workdir::direction(root).ok());
    if let Some(running) =
        running.filter(|current| options.direction.is_some_and(|new| new != *current))
    {
        return refuse(format!("--direction {}", running.name()));
    }
    let recorded = root.and_then(|root| workdir::remote(&root));
    let wanted =
        options.remote.as_ref().map(|path| TreePath::new(&source.here, path.as_encoded_bytes()));
    match recorded.zip(wanted) {
        Some((recorded, wanted)) if recorded.absolute() != wanted.absolute() => {
            refuse(format!("--remote {recorded}"))
        }
        _ => Ok(()),
    }
}

/// Works on a temporary copy of the journal, so it needs no lock.
async fn dry_run(state_dir: &StateDir, source: &Source, options: &Options) -> Result<()> {
    let copy = Journal::temporary_copy(&state_dir.path)?;
    let sides =
        RunSetup::new(state_dir, copy.path(), source, options)?.sides(options.confirm).await?;
    preview::run(&Arc::new(sides), options.confirm).await
}
