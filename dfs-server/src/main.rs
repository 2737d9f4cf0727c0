//! `dfs-server`: serves one directory to many machines.

use dfs_server::app::cli::{self, Command};
use dfs_server::cluster::rebuild;
use dfs_server::maintenance::moving::{from_database, reactivate, to_database};
use dfs_server::maintenance::{bucket, extract, restore};
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    dfs_core::version::set_commit(option_env!("DFS_COMMIT"));
    let args = Vec::from_iter(std::env::args_os().skip(1));
    if let Some(listed) = cli::list_files(&args) {
        return checked(listed);
    }
    let options = match cli::parse(args) {
        Ok(Command::Serve(options)) => options,
        Ok(Command::Restore { from, to }) => return checked(restore::run(&from, &to)),
        Ok(Command::Extract { from, path, to }) => return checked(extract::run(&from, &path, &to)),
        Ok(Command::Verify(backup)) => return checked(restore::run_verify(&backup)),
        Ok(Command::Bucket(source, action)) => return checked(bucket::run(&source, &action)),
        Ok(Command::Salvage(data)) => return print(dfs_server::maintenance::salvage::run(&data)),
        Ok(Command::Security(command)) => {
            let done = command.run();
            if let Some(warning) = done.as_ref().ok().and_then(|_| command.warning()) {
                eprintln!("dfs-server: warning: {warning}");
            }
            return print(done);
        }
        Ok(Command::Rebuild(request)) => return print(rebuild::run(&request)),
        Ok(Command::Move { data, url, back: false }) => return print(to_database(&data, &url)),
        Ok(Command::Move { data, url, back: true }) => return print(from_database(&url, &data)),
        Ok(Command::Reactivate(source)) => return print(reactivate(&source)),
        Ok(Command::Print(text)) => {
            print!("{text}");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            // The error may quote a connection string.
            eprintln!("dfs-server: {}", dfs_server::storage::metadata::redact(&error.to_string()));
            return ExitCode::from(2);
        }
    };
    let filter = dfs_server::current_log_filter(&options.log);
    let ours = ["dfs_core", "dfs_logs", "dfs_nameserver", "dfs_server", "dfs_storage"];
    let filter = match dfs_logs::filter(&filter, &ours) {
        Ok(filter) => filter,
        Err(why) => {
            eprintln!("dfs-server: --log {} {why}", options.log);
            return ExitCode::from(2);
        }
    };
    if let Err(error) = dfs_logs::start_as(options.log_format, filter, options.log_file.as_deref())
    {
        let path = options.log_file.unwrap_or_default();
        eprintln!("dfs-server: cannot open log file {}: {error}", path.display());
        return ExitCode::FAILURE;
    }
    if let Err(error) = dfs_server::timers::load() {
        eprintln!("dfs-server: {error}");
        return ExitCode::from(2);
    }
    stop_on_panic();
    allow_connections();
    match dfs_server::app::server::run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if options.log_format == dfs_logs::Format::Json {
                tracing::error!(error = format!("{error:#}"), "the server has failed");
            }
            if !dfs_logs::is_json_on_stderr() {
                eprintln!("dfs-server: {error:#}");
            }
            ExitCode::FAILURE
        }
    }
}

fn print(done: dfs_core::Result<String>) -> ExitCode {
    match done {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("dfs-server: {}", error.message);
            ExitCode::FAILURE
        }
    }
}

fn checked(is_intact: dfs_core::Result<bool>) -> ExitCode {
    match is_intact {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("dfs-server: {}", error.message);
            ExitCode::FAILURE
        }
    }
}

/// A panic is a broken invariant: the process ends at once, and the next start recovers from what
/// is durable.
fn stop_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        report(info);
        std::process::abort();
    }));
}

/// Each client takes a few descriptors, each object being read one: use all the system allows.
fn allow_connections() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}
