//! `dfs get`, `put` and `cp`.

use crate::args::BandwidthArg;
use clap::Args;
use dfs_paths::client::Client;
use dfs_paths::failure::{Failure, Result, listen};
use dfs_paths::transfer::get;
use std::ffi::OsString;
use std::path::PathBuf;
use tokio::signal::unix::SignalKind;

/// `dfs get`
#[derive(Debug, Args)]
pub struct Get {
    #[command(flatten)]
    pub bandwidth: BandwidthArg,
    /// Has no effect: directories are always copied with their contents
    #[arg(short = 'r', short_alias = 'R', long)]
    pub recursive: bool,
    /// Use the state at this time: '10m ago', '2026-01-31 10:00'
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub at: Option<String>,
    /// Files and directories on the server
    #[arg(required = true)]
    pub remote: Vec<OsString>,
    /// Local destination directory, or a name for the copy
    pub local: PathBuf,
}

/// `dfs put`
#[derive(Debug, Args)]
pub struct Put {
    #[command(flatten)]
    pub bandwidth: BandwidthArg,
    /// Has no effect: directories are always copied with their contents
    #[arg(short = 'r', short_alias = 'R', long)]
    pub recursive: bool,
    /// Local files and directories
    #[arg(required = true)]
    pub local: Vec<PathBuf>,
    /// Destination directory on the server, or a name for the copy
    pub remote: OsString,
}

/// `dfs cp`
#[derive(Debug, Args)]
pub struct Cp {
    /// Copy directories recursively
    #[arg(short)]
    pub recursive: bool,
    /// Files and directories on the server
    #[arg(required = true)]
    pub from: Vec<OsString>,
    /// Destination directory or new name; an existing file is replaced
    pub to: OsString,
}

/// Downloads files and trees. On a signal, removes the partial files.
pub async fn get(client: &Client, here: &[u8], args: &Get) -> Result<()> {
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hang_up = listen(SignalKind::hangup())?;
    let copy = Box::pin(get::run(client, here, &args.remote, &args.local, args.at.as_deref()));
    tokio::select! {
        result = copy => result,
        _ = interrupt.recv() => Err(Failure::Interrupted),
        _ = terminate.recv() => Err(Failure::Interrupted),
        _ = hang_up.recv() => Err(Failure::Interrupted),
    }
}
