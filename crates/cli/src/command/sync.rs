//! `dfs sync`: selects the mode of the sync engine.

use crate::args::BandwidthArg;
use crate::source::ServerChoice;
use clap::Args;
use dfs_core::sync::Direction;
use dfs_paths::address::Source;
use dfs_paths::client::Bandwidth;
use dfs_paths::failure::{Failure, Result};
use dfs_paths::text;
use dfs_sync::Options;
use std::ffi::OsString;
use std::path::PathBuf;

/// `dfs sync`
#[derive(Debug, Args)]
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
    pub bandwidth: BandwidthArg,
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
    #[arg(long, value_name = "SIZE", value_parser = text::bytes)]
    pub keep_size: Option<u64>,
}

fn direction(typed: &str) -> std::result::Result<Direction, &'static str> {
    Direction::named(typed).ok_or("expected both, upload or download")
}

/// Synchronizes a directory, or executes one of the other modes. A directory that is named together
/// with the server takes the place of `--remote`.
pub async fn run(source: &Source, args: &Sync, named: ServerChoice) -> Result<()> {
    let remote = args.remote.clone().or((named == ServerChoice::Directory).then(|| ".".into()));
    if remote.as_ref().is_some_and(|remote| remote.is_empty()) {
        return Err(Failure::usage("--remote is empty").hint("write / for the root directory"));
    }
    if args.kept {
        return dfs_sync::list_kept(&args.dir, args.json);
    }
    if let Some(wanted) = &args.restore {
        return dfs_sync::restore(&args.dir, wanted);
    }
    if args.status {
        return dfs_sync::status(source, &args.dir);
    }
    let options = Options {
        remote,
        is_server_named: named != ServerChoice::Default,
        direction: args.direction,
        bandwidth: Bandwidth(args.bandwidth.bwlimit),
        once: args.once,
        confirm: args.confirm,
        reject: args.reject,
        dry_run: args.dry_run,
        keep_days: args.keep_days,
        keep_size: args.keep_size,
    };
    dfs_sync::run(source, &args.dir, &options).await
}
