//! `dfs backup` and `dfs restore`: a consistent copy of everything that a server stores.

mod directory;
mod generations;
mod history;
mod retention;
mod update;

use crate::mount;
use clap::Args;
use dfs_paths::client::Client;
use dfs_paths::failure::{ErrorReporter, Failure, Result, joined};
use dfs_paths::output::Output;
use dfs_paths::text;
pub use generations::list;
use retention::RetentionArgs;
use std::ffi::OsString;
use std::path::PathBuf;
use tokio::runtime::Handle;

/// `dfs backup`
#[derive(Clone, Debug, Args)]
pub struct Backup {
    /// Local backup directory: a new one, or an existing backup to update
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Only verify the backup's checksums; needs no running server
    #[arg(long, conflicts_with_all = ["repair", "force", "RetentionArgs"])]
    pub verify: bool,
    /// Only list the generations and the retention rule; needs no running server
    #[arg(long, conflicts_with_all = ["verify", "repair", "force", "RetentionArgs"])]
    pub list: bool,
    /// With --list: print JSON
    #[arg(long, requires = "list")]
    #[arg(conflicts_with_all = ["verify", "repair", "force", "RetentionArgs"])]
    pub json: bool,
    /// Also verify the data already in the backup, and replace corrupt objects
    #[arg(long)]
    pub repair: bool,
    /// Accept another file system or an earlier state; the old backup is kept in DIR/previous-N
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub keep: RetentionArgs,
}

/// `dfs restore`
#[derive(Debug, Args)]
pub struct Restore {
    /// Backup directory; it is not modified
    pub backup: PathBuf,
    /// Data directory to create, for `dfs-server --data`; with --path, the file or directory to create
    #[arg(value_name = "NEW_DIR")]
    pub dir: PathBuf,
    /// Extract only this file or directory, as ordinary local files
    #[arg(long, value_name = "PATH")]
    pub path: Option<PathBuf>,
    /// Use this generation from `dfs backup --list` instead of the newest backup
    #[arg(long, value_name = "NAME")]
    pub generation: Option<String>,
}

/// Executes `dfs-server`, which knows the format of the metadata.
pub fn restore(args: &Restore) -> Result<()> {
    let backup = match &args.generation {
        Some(name) => generations::find(&args.backup, name)?,
        None => args.backup.clone(),
    };
    let mut words: Vec<OsString> =
        vec!["--restore".into(), backup.into(), "--data".into(), args.dir.clone().into()];
    words.extend(args.path.iter().flat_map(|path| ["--path".into(), path.into()]));
    mount::exec_program("dfs-server", &words)
}

/// Executes `dfs-server`, as [`restore`] does.
pub fn verify(args: &Backup) -> Result<()> {
    mount::exec_program("dfs-server", &["--verify".into(), args.dir.clone().into()])
}

/// Creates or updates a backup. Fails if anything was skipped or is corrupt.
pub async fn run(client: &Client, args: &Backup) -> Result<()> {
    let (client, options, runtime) = (client.clone(), args.clone(), Handle::current());
    // The runtime thread must keep the connection alive while the disk is busy.
    let update = tokio::task::spawn_blocking(move || update::run(&runtime, &client, &options));
    let summary = joined(update.await)?;
    let mut complaints = ErrorReporter::new();
    for problem in summary.problems {
        let hint = "`dfs scrub` names the affected files";
        complaints.add(Failure::new("damaged at the server", problem).hint(hint))?;
    }
    if let Some(failure) = summary.unpruned {
        complaints.add(failure)?;
    }
    let mut out = Output::default();
    if let Some(previous) = summary.previous {
        out.line(&format!("the previous backup is kept in {}", text::shown(&previous)))?;
    }
    if summary.repaired > 0 {
        out.line(&format!("{} corrupt objects in the backup were replaced", summary.repaired))?;
    }
    let (all, new) = (text::size(summary.all_bytes), text::size(summary.new_bytes));
    out.line(&format!("{all}, {new} of it new"))?;
    out.flush()?;
    complaints.end()
}
