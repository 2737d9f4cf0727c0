//! The `dfs` command: file operations and administration without a mount.
//!
//! [`main`] parses the arguments (`cli`), selects the server (`source`) and runs one subcommand on
//! a single-threaded runtime. Subcommands reach the server through `dfs_paths`, and local mounts
//! through the daemons' sockets. Every error is a `Failure`, which sets the exit code.
//!
//! This library exists for the program. It is not a stable interface.

mod args;
mod backup;
mod cli;
mod command;
mod help;
mod mount;
mod mount_request;
mod same_server;
mod same_tree;
mod source;
mod txn;

use args::BandwidthArg;
use clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand as NoSubcommand;
use clap::{CommandFactory, FromArgMatches};
use cli::{Cli, Command};
use command::history::{self, snapshot, trash, versions};
use command::{
    cache, cat, clients, health, holders, login, ls, maintenance, manual, names, permissions,
    quota, recovered, space, stat, status, stores, sync, top, transfer, watch, who_has, why,
};
use dfs_core::text::{quote, quote_path};
use dfs_paths::address::Source;
use dfs_paths::client::{Bandwidth, Client};
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::mounts;
pub use dfs_paths::row;
use dfs_paths::transfer::{cp, put};
pub use dfs_sync::{Daemon, Host, NextEvents};
use source::{ServerChoice, SourceSettings};
use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;
use txn::{Run, Txn};

/// Time allowed for removing partial files after a command was interrupted.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the command with the arguments of this process.
pub fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // There is nowhere to report a failure to write to stderr.
            let _ = std::io::stderr().write_all(failure.text().as_bytes());
            ExitCode::from(failure.exit_code())
        }
    }
}

fn run() -> Result<()> {
    let args: Vec<OsString> = std::env::args_os().collect();
    let behind = args.get(1..).unwrap_or_default();
    let definition = help::grouped(Cli::command());
    if mount::is_requested(behind, definition.get_subcommands().map(|command| command.get_name())) {
        return mount::exec_program(mount::FUSE, behind);
    }
    let (cli, name) = match parse(definition, &args) {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() && error.kind() != NoSubcommand => {
            let (what, hint) = cli::brief(&error.render().to_string());
            return Err(Failure::usage(what).hint(hint));
        }
        // Help and version.
        Err(error) => {
            error.print()?;
            return if error.use_stderr() { Err(Failure::Usage) } else { Ok(()) };
        }
    };
    dfs_paths::text::set_scope_options(scope_options(&cli));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.about("runtime")?;
    let result = runtime.block_on(async {
        let (source, named) = Box::pin(source(&cli)).await?;
        let result = Box::pin(execute(&cli, &name, &source, named)).await;
        // Let cancelled tasks finish, which in turn stops the threads that write their files.
        tokio::task::yield_now().await;
        result
    });
    runtime.shutdown_timeout(CLEANUP_TIMEOUT);
    result
}

/// The options without which a printed command would act on another server or cache.
fn scope_options(cli: &Cli) -> String {
    let cache = if let Command::Recovered(args) = &cli.command { &args.cache } else { &None };
    let cache = cache.iter().map(|dir| format!(" --cache {}", quote_path(dir)));
    cli.server.iter().map(|server| format!(" --server {}", quote(server))).chain(cache).collect()
}

/// Returns the parsed arguments and the name of the subcommand.
fn parse(definition: clap::Command, args: &[OsString]) -> clap::error::Result<(Cli, String)> {
    let message = definition.clone().try_get_matches_from(args);
    let message = message.or_else(|error| {
        // In `FROM... TO`, clap takes a name that starts with `-` for an option even after `--`.
        let options = args.iter().position(|arg| arg == "--").unwrap_or(args.len());
        let escaped = args.iter().enumerate().map(|(n, arg)| {
            let is_dashed = n > options && arg.as_encoded_bytes().starts_with(b"-");
            OsString::from_iter([OsStr::new(if is_dashed { "./" } else { "" }), arg])
        });
        definition.try_get_matches_from(escaped).map_err(|_| error)
    })?;
    let name = message.subcommand_name().unwrap_or_default().to_owned();
    Ok((Cli::from_arg_matches(&message)?, name))
}

/// Selects the server, and returns how the user specified it.
async fn source(cli: &Cli) -> Result<(Source, ServerChoice)> {
    let variable = std::env::var("DFS_SERVER").ok();
    let mounted = mounts::source_at(&mounts::table(), &mounts::current_dir());
    let settings =
        SourceSettings { flag: cli.server.as_deref(), variable: variable.as_deref(), mounted };
    let named_source = settings.named_source()?;
    let named = match &named_source {
        None => ServerChoice::Default,
        Some(source) if source.here.is_empty() => ServerChoice::Server,
        Some(_) => ServerChoice::Directory,
    };
    if named == ServerChoice::Default {
        // A mount may have followed a failover to a name server that its source does not list.
        for mount in mounts::all_mounts() {
            dfs_client::transport::include_known_name_servers(&mount.source.server);
        }
    }
    let (chosen, _) = source::choose(&settings)?;
    let source = match (&cli.command, named_source) {
        // A named directory is the other side of the sync, wherever the command is started.
        (Command::Sync(_), Some(source)) if named == ServerChoice::Directory => source,
        // These must not wait for the server of a mount.
        (
            Command::Status(_)
            | Command::Health(_)
            | Command::Why(_)
            | Command::Cache(_)
            | Command::Recovered(_)
            | Command::Login(_)
            | Command::Manual(_)
            | Command::Txn(Txn { run: Some(_), .. }),
            _,
        ) => chosen,
        // A sync waits for the server that it has used.
        (Command::Sync(args), None) if dfs_sync::is_known(&chosen, &args.dir) => chosen,
        (_, None) if settings.mounted.is_none() => Box::pin(login::default_source(chosen)).await,
        _ => same_tree::confirm(&settings).await?,
    };
    Ok((source, named))
}

/// Executes the command that is called `name`.
async fn execute(cli: &Cli, name: &str, source: &Source, named: ServerChoice) -> Result<()> {
    let Source { server, here } = source;
    let of = (named != ServerChoice::Default).then_some(server.as_str());
    let client = || Client::connect_waiting(server, name, Bandwidth::default());
    let limited = |arg: BandwidthArg| Client::connect_waiting(server, name, Bandwidth(arg.bwlimit));
    match &cli.command {
        Command::Get(args) => transfer::get(&limited(args.bandwidth).await?, here, args).await,
        Command::Put(args) => {
            put::run(&limited(args.bandwidth).await?, here, &args.local, &args.remote).await
        }
        Command::Ls(args) => ls::ls(&client().await?, here, args).await,
        Command::Sync(args) => Box::pin(sync::run(source, args, named)).await,
        Command::Cat(args) => cat::run(&client().await?, here, args).await,
        Command::Stat(args) => stat::run(&client().await?, here, args).await,
        Command::Cp(args) => {
            cp::run(&client().await?, here, &args.from, &args.to, args.recursive).await
        }
        Command::Mv(args) => names::mv(&client().await?, here, args).await,
        Command::Rm(args) => names::rm(&client().await?, here, args).await,
        Command::Mkdir(args) => names::mkdir(&client().await?, here, args).await,
        Command::Chown(args) => permissions::chown(&client().await?, here, args).await,
        Command::Chmod(args) => permissions::chmod(&client().await?, here, args).await,
        Command::Txn(Txn { run: Some(Run::Inside(view)), .. }) => view.enter(),
        Command::Txn(Txn { run: Some(Run::Run { command }), .. }) => {
            Box::pin(txn::run(command)).await
        }
        Command::Txn(Txn { file, .. }) => {
            txn::file(&client().await?, here, &file.clone().unwrap_or_default()).await
        }
        Command::Find(args) => ls::find(&client().await?, here, args).await,
        Command::Du(args) => space::du(&client().await?, here, args).await,
        Command::Df(table) => space::df(&client().await?, server, *table).await,
        Command::Trash(args) => Box::pin(trash::run(&client().await?, here, args)).await,
        Command::Versions(args) => Box::pin(versions::run(&client().await?, here, args)).await,
        Command::Snapshot(args) => Box::pin(snapshot::run(&client().await?, here, args)).await,
        Command::History(args) => history::run(&client().await?, args).await,
        Command::Quota(args) => quota::run(&client().await?, here, args).await,
        Command::Watch(args) => Box::pin(watch::run(&client().await?, here, args)).await,
        Command::WhoHas(args) => who_has::run(&client().await?, here, args).await,
        Command::Top(args) => Box::pin(top::run(&client().await?, server, *args)).await,
        Command::Status(args) => Box::pin(status::status(server, args, of)).await,
        Command::Why(args) => Box::pin(why::run(args, of)).await,
        Command::Cache(args) => Box::pin(cache::run(args, of)).await,
        Command::Recovered(args) => Box::pin(recovered::run(here, args, of)).await,
        Command::Clients(args) => clients::run(&client().await?, args).await,
        Command::Leases(args) => holders::leases(&client().await?, here, args).await,
        Command::Locks(args) => command::locks::run(&client().await?, here, args).await,
        Command::Stores(args) => stores::run(&client().await?, args).await,
        Command::Backup(args) if args.verify => backup::verify(args).await,
        Command::Backup(args) if args.files => backup::files(args).await,
        Command::Backup(args) if args.list => backup::list(args).await,
        Command::Backup(args) => backup::run(&limited(args.server_limit()).await?, args).await,
        Command::Restore(args) => backup::restore(args).await,
        Command::Fsck(args) => maintenance::fsck(&client().await?, args).await,
        Command::Scrub(args) => maintenance::scrub(&client().await?, args).await,
        Command::Gc(args) => maintenance::gc(&client().await?, args).await,
        Command::Health(args) => Box::pin(health::run(server, args, of)).await,
        Command::Login(args) => login::run(args, server, cli.server.is_some()).await,
        Command::Manual(args) => manual::write(Cli::command(), args),
    }
}
