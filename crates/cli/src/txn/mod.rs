//! `dfs txn`: applies a set of changes atomically.
//!
//! The changes come from a file (`script`), or from a command that runs in a private overlay
//! (`private`, `overlay`, `layer`). Either becomes a `Plan` of conditions and changes, sent as one
//! transaction.

mod attributes;
mod layer;
mod overlay;
mod plan;
mod private;
mod script;
mod upper;

use clap::{Args, Subcommand};
use dfs_client::rpc::transaction::Transaction;
use dfs_core::Code;
use dfs_core::time::Timestamp;
use dfs_paths::client::Client;
use dfs_paths::failure::{Context, Failure, Result, listen};
use dfs_paths::path::TreePath;
use dfs_paths::{local, mounts, text};
use dfs_proto::call::Reply;
use layer::{Baseline, Layer};
use overlay::Server;
use plan::Refusal;
use std::ffi::OsString;
use std::fs::Permissions;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::UNIX_EPOCH;
use tokio::signal::unix::SignalKind;

/// The description of the file format in `--help`.
pub const LINES: &str = "\
Lines of FILE; changes are applied in order, and only if all conditions hold:
  if-exists PATH           require that PATH exists
  if-absent PATH           require that PATH does not exist
  if-version PATH NUMBER   require this file version, as shown by `dfs stat`
  put LOCAL PATH           upload a local file
  mkdir PATH
  rm PATH                  remove a file, a link or an empty directory
  mv PATH NEW-PATH
  ln [-s] TARGET PATH
  chmod MODE PATH
Words may be quoted as in a shell; # begins a comment.";

/// `dfs txn`
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Txn {
    /// File that lists the conditions and changes, or - for standard input
    #[arg(required = true)]
    pub file: Option<PathBuf>,
    /// The alternative to a file.
    #[command(subcommand)]
    pub run: Option<Run>,
}

/// `dfs txn run`
#[derive(Debug, Subcommand)]
pub enum Run {
    /// Run a command in a mount and commit its changes atomically
    ///
    /// The command runs in the current directory. Other clients see all of its changes when it
    /// exits, or none if it fails or another client has changed the same files. For a user other
    /// than root, the transaction covers the topmost directory that the user owns on the path to
    /// the current directory, and the rest of the mount is read-only.
    Run {
        /// The command and its arguments
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Execute the command in a private overlay
    #[command(hide = true)]
    Inside(private::View),
}

/// Executes the transaction that a file describes.
pub async fn file(client: &Client, here: &[u8], file: &Path) -> Result<()> {
    let mut input = Vec::new();
    let read = match file.as_os_str().as_bytes() {
        b"-" => std::io::stdin().read_to_end(&mut input),
        _ => std::fs::File::open(file).and_then(|mut file| file.read_to_end(&mut input)),
    };
    read.at_path(file)?;
    let name = if file == Path::new("-") { "standard input".into() } else { text::shown(file) };
    script::execute(&script::parse(&name, &input, here)?, client).await
}

/// The state of the server before a command starts in the mounted directory `at`.
async fn baseline(client: &Client, at: &Path) -> Result<Baseline> {
    // The mount sends its pending changes before it replies. They would be conflicts otherwise.
    rustix::fs::statfs(at).map_err(|error| Failure::of_local(at, &error.into()))?;
    let reply = client.transact(Transaction::default()).await.and_then(Reply::into_result);
    let reply = reply.map_err(Refusal::from)?;
    let local_time = Timestamp::from_unix(UNIX_EPOCH.elapsed().unwrap_or_default());
    Ok(Baseline { version: reply.version, time: reply.time, local_time })
}

/// Runs a command in a private overlay, and commits its changes as one transaction.
pub async fn run(command: &[OsString]) -> Result<()> {
    let here = mounts::current_dir();
    let mount = mounts::at(&mounts::table(), &here).ok_or_else(|| {
        Failure::usage("the current directory is not in a dfs mount")
            .hint("change to the directory in which the command should run")
    })?;
    let at = private::top(&mount.at, &here)?;
    let there = mount.source_of(&at).map_or(Vec::new(), |source| source.here);
    let client = Client::connect_waiting(&mount.source.server, "txn", Default::default()).await?;
    let baseline = baseline(&client, &at).await?;
    let above = local::temporary_dir();
    // It holds copies of files whose directories other users may not enter.
    let private = Permissions::from_mode(0o700);
    let made = tempfile::Builder::new().prefix("dfs-txn-").permissions(private).tempdir_in(&above);
    let layer_dir = made.map_err(|error| {
        Failure::of_local(&above, &error)
            .hint("TMPDIR must be a writable directory of a local file system")
    })?;
    let mut view = private::View::new(&mount.at, at.clone(), layer_dir.path(), command)?;
    let upper = private::upper(layer_dir.path());
    let top = upper.metadata().at_path(&upper)?;
    let server = view.start_server();
    let ended = wait_for(view, server.as_ref()).await?;
    if !ended.success() {
        private::unprotect(&upper);
        return Err(Failure::Ended(code_of(ended)));
    }
    let there = TreePath::new(b"", &there);
    let linked = server.map_or(Ok(None), |server| server.finish());
    let layer =
        linked.map(|linked| Layer { upper: &upper, top, linked, lower: &at, there, baseline });
    let done = match layer.and_then(|layer| layer.changes()) {
        Ok(plan) if plan.is_empty() => Ok(()),
        Ok(plan) => plan.commit(&client).await.map_err(|refusal| {
            match (refusal.error.code, &refusal.label) {
                (Code::TxnConflict(_), Some(path)) => layer::conflict(path),
                _ => refusal.into(),
            }
        }),
        Err(failure) => Err(failure),
    };
    done.map(|()| private::unprotect(&upper)).map_err(|failure| {
        let kept = layer_dir.keep();
        failure
            .hint(format!("what the command wrote is in {}", text::shown(&private::upper(&kept))))
    })
}

/// Runs the command of a view. Signals from the terminal are left to the command.
async fn wait_for(view: private::View, server: Option<&Server>) -> Result<ExitStatus> {
    let mut interrupts = listen(SignalKind::interrupt())?;
    let mut command = dfs_threads::spawn_blocking(move || view.run());
    // A signal that is passed on to the server thread arrives here again, and must not loop.
    let mut is_echo = false;
    loop {
        tokio::select! {
            ended = &mut command => {
                return ended.map_err(|_| Failure::line("cannot wait for the command"))?;
            }
            Some(()) = interrupts.recv() => {
                is_echo = !is_echo && server.is_some_and(Server::interrupt);
            }
        }
    }
}

/// The exit code by shell convention.
fn code_of(ended: ExitStatus) -> u8 {
    let code = ended.code().or(ended.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(dfs_paths::failure::FAILED)
}
