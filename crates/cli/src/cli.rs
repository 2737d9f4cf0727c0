//! The command line. Each command's arguments are defined next to its implementation.

use crate::args::Table;
use crate::backup::{Backup, Restore};
use crate::command::cache::Cache;
use crate::command::cat::Cat;
use crate::command::clients::Clients;
use crate::command::health::Health;
use crate::command::history::History;
use crate::command::history::snapshot::Snapshot;
use crate::command::history::trash::Trash;
use crate::command::history::versions::Versions;
use crate::command::holders::ListArgs;
use crate::command::locks::Locks;
use crate::command::login::Login;
use crate::command::ls::{Find, Ls};
use crate::command::maintenance::{Fsck, Gc, Scrub};
use crate::command::manual::Manual;
use crate::command::names::{Mkdir, Mv, Rm};
use crate::command::permissions::{Chmod, Chown};
use crate::command::quota::Quota;
use crate::command::recovered::Recovered;
use crate::command::space::Du;
use crate::command::stat::Stat;
use crate::command::status::Status;
use crate::command::stores::Stores;
use crate::command::sync::Sync;
use crate::command::top::Top;
use crate::command::transfer::{Cp, Get, Put};
use crate::command::watch::Watch;
use crate::command::who_has::WhoHas;
use crate::command::why::Why;
use crate::txn::{self, Txn};
use clap::{Parser, Subcommand};

const ABOUT: &str = "\
The server is taken from --server, then $DFS_SERVER, then the mount that contains the current
directory, and defaults to 127.0.0.1:7440. If that fails, your only login is used. Remote paths
start at the server's root. Inside a mount of that server, paths without a leading / are relative to
the current directory.

`dfs SOURCE DIR -o OPTIONS` mounts the file system, as called by mount(8): see dfs-fuse --help.";

const AGAIN: &str = "\
Files with the same contents and modification time are skipped, so repeating an interrupted copy
resumes it. Use DIR/. to copy the contents of DIR into an existing directory.";

const BLOCKS: &str = "\
Files with the same contents and modification time are skipped, and of a large file only the
changed blocks are sent. A copy continues after a lost connection, and repeating an interrupted one
resumes it. Use DIR/. to copy the contents of DIR into an existing directory.";

const STEP: &str = "\
Sync runs until it is stopped. If a file changed on both sides, both versions are kept: the server's
version keeps the name, and the local one becomes NAME.conflict-HOST-TIME. DIR/.dfsignore lists the
paths to ignore, in the syntax of .gitignore, and DIR/.dfsignore.local those of this machine only.
Deleting more than half of the files needs --confirm. Local files that sync deletes or replaces are
kept for 30 days: see --kept and --restore.";

const BACKUP_HELP: &str = "\
Running it again updates the backup; it exits with 1 if anything was skipped or is corrupt.
Earlier backups are kept in DIR/generations while any --keep option selects them.
An interrupted backup continues when it is repeated.
`dfs restore` creates a data directory from a backup, or extracts one path.";

/// Copy and manage files on a dfs server without mounting it, and monitor and maintain the server
#[derive(Debug, Parser)]
#[command(name = "dfs", version = dfs_core::VERSION.as_str(), after_help = ABOUT)]
#[command(arg_required_else_help = true, disable_help_subcommand = true)]
pub struct Cli {
    /// Server to connect to: HOST, HOST:PORT or unix:/path
    #[arg(long, global = true, value_name = "SERVER", help_heading = "Server")]
    pub server: Option<String>,
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands of `dfs`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Log in with an invitation, as this user or (when run as root) as this machine
    Login(Login),
    /// Copy files and directories from the server
    #[command(after_help = BLOCKS)]
    Get(Get),
    /// Copy files and directories to the server
    #[command(after_help = BLOCKS)]
    Put(Put),
    /// List a directory, or the paths that match a pattern
    Ls(Ls),
    /// Synchronize a local directory with a directory on the server
    #[command(after_help = STEP)]
    Sync(Sync),
    /// Print the contents of files
    Cat(Cat),
    /// Show the attributes of files and directories
    Stat(Stat),
    /// Copy files and directories on the server
    #[command(after_help = AGAIN)]
    Cp(Cp),
    /// Rename or move files and directories
    Mv(Mv),
    /// Remove files
    Rm(Rm),
    /// Create directories
    Mkdir(Mkdir),
    /// Change the owner or the group of files
    Chown(Chown),
    /// Change the permissions of files
    Chmod(Chmod),
    /// Apply several changes atomically
    #[command(after_help = txn::LINES)]
    Txn(Txn),
    /// Search recursively for paths that match a pattern
    Find(Find),
    /// Show the disk usage of each entry in a directory, largest last
    Du(Du),
    /// Show the server's used and free space
    Df(Table),
    /// List, restore or purge removed files
    Trash(Trash),
    /// List or restore the earlier versions of a file
    Versions(Versions),
    /// Create, list, delete, compare, restore or schedule snapshots
    Snapshot(Snapshot),
    /// Show or change the settings of automatic history and the trash
    History(History),
    /// Limit the space and the number of files of directories, users and groups
    Quota(Quota),
    /// Print changes to a file or directory tree as they happen
    Watch(Watch),
    /// List the clients that cache a file, and the version that each has
    WhoHas(WhoHas),
    /// Show request rates and read and write throughput per client
    Top(Top),
    /// Show the status of the server and of local mounts, including unsaved data
    Status(Status),
    /// Show what blocked processes are waiting for, and which client holds it
    Why(Why),
    /// Inspect and manage the caches of local mounts
    Cache(Cache),
    /// List, restore or discard data that a mount could not save
    Recovered(Recovered),
    /// List the clients that have the file system mounted, or drop a dead one
    Clients(Clients),
    /// List write leases and the number of clients waiting for each
    Leases(ListArgs),
    /// List record locks and persistent locks, or break a persistent lock
    Locks(Locks),
    /// List the file stores of a cluster, drain one, or put one into maintenance
    Stores(Stores),
    /// Create or update a consistent backup of a running server
    #[command(after_help = BACKUP_HELP)]
    Backup(Backup),
    /// Create a data directory from a backup, or extract one path, verifying all checksums
    Restore(Restore),
    /// Check a running server for corruption; exit with 1 if any is found
    Fsck(Fsck),
    /// Verify the checksums of all data; exit with 1 if a file or snapshot is corrupt
    Scrub(Scrub),
    /// Remove stored objects that no file refers to
    Gc(Gc),
    /// Check the server and local mounts, and suggest fixes; exit with 1 if there is a problem
    Health(Health),
    /// Write manual pages and shell completions to a directory, for packaging
    #[command(hide = true)]
    Manual(Manual),
}

/// Condenses clap's multi-line error into a one-line message and a hint.
pub fn brief(long: &str) -> (String, String) {
    let mut paragraphs = long
        .trim()
        .split("\n\n")
        .map(|paragraph| paragraph.lines().map(str::trim).collect::<Vec<_>>().join(" "));
    let what = paragraphs.next().unwrap_or_default();
    let what = what.strip_prefix("error: ").unwrap_or(&what).to_owned();
    let rest: Vec<String> = paragraphs.collect();
    let message = ["tip: ", "Usage: "].into_iter().find_map(|start| {
        rest.iter().find_map(|paragraph| Some(paragraph.strip_prefix(start)?.to_owned()))
    });
    (what, message.unwrap_or_else(|| "see dfs --help".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn mistake_is_one_line() {
        let error_of = |line: &str| {
            let error = Cli::try_parse_from(line.split(' ')).unwrap_err();
            brief(&error.render().to_string())
        };
        let (what, hint) = error_of("dfs get a");
        assert_eq!(what, "the following required arguments were not provided: <REMOTE>...");
        assert_eq!(hint, "dfs get <REMOTE>... <LOCAL>");
        let (what, hint) = error_of("dfs lss");
        assert_eq!(what, "unrecognized subcommand 'lss'");
        assert!(hint.contains("'ls'"), "{hint}");
        assert_eq!(error_of("dfs ls --wrong").0, "unexpected argument '--wrong' found");
    }
}
