//! `dfs backup` and `dfs restore`: a consistent copy of everything that a server stores.

mod bucket;
mod directory;
mod generations;
mod history;
mod retention;
mod update;

use crate::args::BandwidthArg;
use crate::mount;
use bucket::Target;
use clap::Args;
use dfs_bucket::Location;
use dfs_paths::client::Client;
use dfs_paths::failure::{Context, ErrorReporter, Failure, Result, joined};
use dfs_paths::output::Output;
use dfs_paths::text;
use retention::RetentionArgs;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use tokio::runtime::Handle;

/// The options that apply only to an update.
const UPDATE_OPTIONS: [&str; 5] = ["repair", "force", "unencrypted", "bwlimit", "RetentionArgs"];

/// `dfs backup`
#[derive(Clone, Debug, Args)]
pub struct Backup {
    /// A local directory or s3://NAME/PREFIX: a new one, or an existing backup to update
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Only verify the backup's checksums; needs no running server
    #[arg(long, group = "of_generation", conflicts_with_all = UPDATE_OPTIONS)]
    pub verify: bool,
    /// Only list the generations and the retention rule; needs no running server
    #[arg(long, group = "listing", conflicts_with = "verify", conflicts_with_all = UPDATE_OPTIONS)]
    pub list: bool,
    /// Only list the files in the backup; needs no running server
    #[arg(long, groups = ["of_generation", "listing"], conflicts_with_all = UPDATE_OPTIONS)]
    pub files: bool,
    /// With --verify or --files: use this generation from --list instead of the newest backup
    #[arg(long, value_name = "NAME", requires = "of_generation")]
    #[arg(conflicts_with = "list", conflicts_with_all = UPDATE_OPTIONS)]
    pub generation: Option<String>,
    /// With --files: list only this file or directory
    #[arg(long, value_name = "PATH", requires = "files")]
    #[arg(conflicts_with_all = ["verify", "list"], conflicts_with_all = UPDATE_OPTIONS)]
    pub path: Option<PathBuf>,
    /// With --list or --files: print JSON
    #[arg(long, requires = "listing")]
    #[arg(conflicts_with = "verify", conflicts_with_all = UPDATE_OPTIONS)]
    pub json: bool,
    /// Limit the traffic of the backup to this many bytes per second, such as 500K or 2MB/s; 0: no limit
    #[arg(long, value_name = "RATE", value_parser = crate::args::rate)]
    pub bwlimit: Option<u64>,
    /// Also verify the data already in the backup, and replace corrupt objects
    #[arg(long)]
    pub repair: bool,
    /// Accept another file system or an earlier state; the old backup is kept in DIR/previous-N
    #[arg(long)]
    pub force: bool,
    /// With a bucket: the file with its encryption key
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// With a bucket: allow a backup without a key, although the server encrypts its own bucket
    #[arg(long, conflicts_with = "key_file")]
    pub unencrypted: bool,
    #[command(flatten)]
    pub keep: RetentionArgs,
}

impl Backup {
    /// The limit for the connection to the server. A backup into a bucket limits the bucket
    /// instead, because it receives all metadata and uploads little of it.
    pub fn server_limit(&self) -> BandwidthArg {
        BandwidthArg { bwlimit: self.bwlimit.filter(|_| Location::of_path(&self.dir).is_none()) }
    }
}

/// `dfs restore`
#[derive(Debug, Args)]
pub struct Restore {
    /// A backup directory, or s3://NAME/PREFIX of a backup or a server; it is not modified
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
    /// With a bucket: the file with its encryption key
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
}

/// Executes `dfs-server`, which knows the format of the metadata.
pub async fn restore(args: &Restore) -> Result<()> {
    let (key_file, generation) = (args.key_file.as_deref(), args.generation.as_deref());
    let mut words = source_options("--restore", &args.backup, key_file, generation).await?;
    words.extend(["--data".into(), args.dir.clone().into()]);
    words.extend(args.path.iter().flat_map(|path| ["--path".into(), path.into()]));
    mount::exec_program("dfs-server", &words)
}

/// Executes `dfs-server`, as [`restore`] does.
pub async fn verify(args: &Backup) -> Result<()> {
    let (key_file, generation) = (args.key_file.as_deref(), args.generation.as_deref());
    let words = source_options("--verify", &args.dir, key_file, generation).await?;
    mount::exec_program("dfs-server", &words)
}

/// Executes `dfs-server`, as [`restore`] does.
pub async fn files(args: &Backup) -> Result<()> {
    let (key_file, generation) = (args.key_file.as_deref(), args.generation.as_deref());
    let mut words = vec!["list-files".into()];
    words.extend(source_options("--backup", &args.dir, key_file, generation).await?);
    words.extend(args.path.iter().flat_map(|path| ["--path".into(), path.into()]));
    words.extend(args.json.then(|| "--json".into()));
    mount::exec_program("dfs-server", &words)
}

/// The options that select a generation for `dfs-server`. `option` takes the backup.
async fn source_options(
    option: &str,
    backup: &Path,
    key_file: Option<&Path>,
    generation: Option<&str>,
) -> Result<Vec<OsString>> {
    let (mut words, target) = (vec![option.into(), backup.into()], Target::of(backup, key_file)?);
    if target.is_none() {
        std::fs::metadata(backup).at_path(backup)?;
    }
    match (generation, target) {
        (Some(name), Some(bucket)) => {
            words.extend(["--generation".into(), bucket.find(name).await?.to_string().into()]);
        }
        (Some(name), None) => words[1] = generations::find(backup, name)?.into(),
        (None, _) => {}
    }
    words.extend(key_file.into_iter().flat_map(|path| ["--key-file".into(), path.into()]));
    Ok(words)
}

/// Prints the generations of a backup.
pub async fn list(args: &Backup) -> Result<()> {
    match Target::of(&args.dir, args.key_file.as_deref())? {
        Some(bucket) => bucket.list(args.json).await,
        None => generations::list(&args.dir, args.json),
    }
}

/// Creates or updates a backup. Fails if anything was skipped or is corrupt.
pub async fn run(client: &Client, args: &Backup) -> Result<()> {
    let target = Target::of(&args.dir, args.key_file.as_deref())?;
    let (client, options, runtime) = (client.clone(), args.clone(), Handle::current());
    // The runtime thread must keep the connection alive while the disk is busy.
    let update = dfs_threads::spawn_blocking(move || match target {
        Some(bucket) => runtime.block_on(Box::pin(bucket.update(&client, &options))),
        None => update::run(&runtime, &client, &options),
    });
    let summary = joined(update.await)?;
    let mut complaints = ErrorReporter::new();
    for problem in summary.problems {
        let hint = "`dfs scrub` names all affected files";
        complaints.add(Failure::new("damaged at the server", problem).hint(hint))?;
    }
    if summary.omitted > 0 {
        eprintln!(
            "dfs: warning: objects of the trash or time travel that the server cannot supply: {}; \
             the backup keeps its copies, if any, and `dfs scrub` names the files",
            summary.omitted
        );
    }
    if let Some(failure) = summary.unpruned {
        complaints.add(failure)?;
    }
    if summary.corrupt_packs > 0 {
        let failure = Failure::line("the metadata of the previous generation is corrupt");
        complaints.add(failure.hint("the new generation was written, and does not need it"))?;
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
