//! `dfs sync`: two-way synchronization of a local directory with one on the server.
//!
//! `dfs_core::sync` decides what to do with a path. `local_fs`, `watcher` and `content` access the
//! local directory, `remote_watch` follows the server, and `journal` records the last common state.
//! `step`, `copy` and `replacement` synchronize one path, and `batch` many new small files. `engine`
//! schedules them, and `deletions` holds back mass deletions. `reconcile` validates the journal
//! before each run, and `guard` ends a run whose assumptions no longer hold. No data is lost: each
//! version is current, was replaced or deleted on purpose, or is in a conflict copy. `retention`
//! keeps the replaced and deleted local files.

mod access;
mod batch;
mod conflict;
mod content;
mod copy;
mod daemon;
mod deletions;
mod engine;
mod error;
mod examine;
mod guard;
mod host;
mod ignore;
mod journal;
mod local_fs;
mod log;
mod new_server;
mod overlap;
mod preview;
mod receive;
mod reconcile;
mod remote_watch;
mod rename;
mod replacement;
mod report;
mod restore;
mod retention;
mod run;
mod server_state;
mod sides;
mod start;
mod state_dir;
mod step;
mod submounts;
mod watcher;
mod workdir;

use crate::client::Bandwidth;
use crate::failure::{Failure, Result};
use crate::path::TreePath;
use crate::source::{Named, Source};
use clap::Args;
pub use daemon::Daemon;
use dfs_core::sync::Direction;
pub use host::{Host, NextEvents};
use journal::Journal;
use report::Answer;
use start::Start;
use state_dir::StateDir;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};

/// `dfs sync`
#[derive(Clone, Debug, Default, Args)]
pub struct Sync {
    /// Local directory to synchronize
    pub dir: PathBuf,
    /// Directory on the server [default: the one used last time, or the base of relative paths]
    #[arg(long, value_name = "PATH")]
    pub remote: Option<OsString>,
    /// both; upload: never change DIR; download: never change the server [default: as last time]
    #[arg(long, value_name = "DIRECTION", value_parser = direction)]
    pub direction: Option<Direction>,
    #[command(flatten)]
    pub bandwidth: Bandwidth,
    /// Exit when both sides are synchronized
    #[arg(long)]
    pub once: bool,
    /// Show the status of the `dfs sync` process for DIR
    #[arg(long, conflicts_with_all = ["once", "confirm"])]
    pub status: bool,
    /// Allow the pending deletions, or accept a replaced directory or server
    #[arg(long)]
    pub confirm: bool,
    /// Undo the pending deletions: copy those files back from the other side
    #[arg(long, conflicts_with_all = ["status", "confirm", "dry_run", "kept", "restore"])]
    pub reject: bool,
    /// Print what would be done, and change nothing
    #[arg(long, conflicts_with = "status")]
    pub dry_run: bool,
    /// List the deleted and replaced files that are kept
    #[arg(long, conflicts_with_all = ["once", "status", "confirm", "dry_run"])]
    pub kept: bool,
    /// Print the --kept list as JSON
    #[arg(long, requires = "kept")]
    pub json: bool,
    /// Copy a kept file back: a path in DIR, or an ID such as @12
    #[arg(long, value_name = "PATH")]
    #[arg(conflicts_with_all = ["once", "status", "confirm", "dry_run", "kept"])]
    pub restore: Option<OsString>,
    /// Days to keep deleted and replaced files
    #[arg(long, value_name = "DAYS", default_value_t = 30)]
    pub keep_days: u32,
    /// Disk space limit for kept files, such as 5G [default: a tenth of the file system]
    #[arg(long, value_name = "SIZE", value_parser = crate::text::bytes)]
    pub keep_size: Option<u64>,
}

fn direction(typed: &str) -> std::result::Result<Direction, &'static str> {
    Direction::named(typed).ok_or("expected both, upload or download")
}

impl Sync {
    fn answer(&self) -> Option<Answer> {
        self.confirm.then_some(Answer::Confirm).or(self.reject.then_some(Answer::Reject))
    }
}

/// Synchronizes a directory, or executes one of the other modes. A directory that is named together
/// with the server takes the place of `--remote`.
pub async fn run(source: &Source, args: &Sync, named: Named) -> Result<()> {
    let remote = args.remote.clone().or((named == Named::Directory).then(|| ".".into()));
    let args = &Sync { remote, ..args.clone() };
    if args.remote.as_ref().is_some_and(|remote| remote.is_empty()) {
        return Err(Failure::usage("--remote is empty").hint("write / for the root directory"));
    }
    if args.kept {
        return restore::list(&args.dir, args.json);
    }
    if let Some(wanted) = &args.restore {
        return restore::restore(&args.dir, wanted);
    }
    let state_dir = StateDir::of(source, &args.dir)?;
    if args.status {
        return state_dir.status();
    }
    let is_daemon = !args.once && !args.dry_run;
    if is_daemon && let Some((answer, daemon)) = args.answer().zip(state_dir.running()) {
        check_same_remote(&state_dir, &daemon, source, args, named)?;
        return daemon.answer(answer);
    }
    if !Journal::exists(&state_dir.path) {
        args.remote.as_deref().map_or(Ok(()), refuse_address)?;
    }
    let ended = |kind| signal(kind).map_err(|error| Failure::of_system("signals", &error));
    let mut interrupt = ended(SignalKind::interrupt())?;
    let mut terminate = ended(SignalKind::terminate())?;
    let interrupted = if is_daemon { Ok(()) } else { Err(Failure::Interrupted) };
    let work = async {
        Box::pin(new_server::check(&state_dir, source, args, named)).await?;
        match args.dry_run {
            true => Box::pin(dry_run(&state_dir, source, args)).await,
            false => Box::pin(run::synchronize(&state_dir, source, args)).await,
        }
    };
    tokio::select! {
        result = work => result,
        _ = interrupt.recv() => interrupted,
        _ = terminate.recv() => interrupted,
    }
}

/// Whether the directory has been synced with this server.
pub fn is_known(source: &Source, args: &Sync) -> bool {
    StateDir::of(source, &args.dir).is_ok_and(|state_dir| Journal::exists(&state_dir.path))
}

/// Refuses a `--remote` that looks like `SERVER:/PATH`.
fn refuse_address(remote: &OsStr) -> Result<()> {
    let remote = remote.to_string_lossy();
    match remote.split_once(":/").filter(|(server, _)| !server.contains('/')) {
        Some((server, path)) => Err(Failure::usage("--remote takes a path without a server").hint(
            format!("write --server {server} --remote /{path}, or ./{remote} for that path"),
        )),
        None => Ok(()),
    }
}

/// Refuses to answer a daemon whose server or remote directory is not the one that the user names.
fn check_same_remote(
    state_dir: &StateDir,
    daemon: &StateDir,
    source: &Source,
    args: &Sync,
    named: Named,
) -> Result<()> {
    let refuse = |what: String| {
        let text = format!("the running sync uses {what}; nothing was confirmed or rejected");
        Err(Failure::new(crate::text::shown(&state_dir.dir), text))
    };
    let other = state_dir.others().into_iter().find(|(other, _)| other.path == daemon.path);
    if let Some((_, server)) = other.filter(|_| named != Named::Nothing) {
        return refuse(format!("--server {server}"));
    }
    let root = local_fs::Root::open(&state_dir.dir).ok();
    let running = root.as_ref().and_then(|root| workdir::direction(root).ok());
    if let Some(running) = running.filter(|its| args.direction.is_some_and(|new| new != *its)) {
        return refuse(format!("--direction {}", running.name()));
    }
    let recorded = root.and_then(|root| workdir::remote(&root));
    let wanted =
        args.remote.as_ref().map(|path| TreePath::new(&source.here, path.as_encoded_bytes()));
    match recorded.zip(wanted) {
        Some((recorded, wanted)) if recorded.absolute() != wanted.absolute() => {
            refuse(format!("--remote {recorded}"))
        }
        _ => Ok(()),
    }
}

/// Works on a temporary copy of the journal, so it needs no lock.
async fn dry_run(state_dir: &StateDir, source: &Source, args: &Sync) -> Result<()> {
    let copy = tempfile::tempdir();
    let copy = copy.map_err(|error| Failure::of_local(&std::env::temp_dir(), &error))?;
    Journal::copy(&state_dir.path, copy.path())?;
    let sides = Start::new(state_dir, copy.path(), source, args)?.sides(args.confirm).await?;
    preview::run(&Arc::new(sides), args.confirm).await
}
