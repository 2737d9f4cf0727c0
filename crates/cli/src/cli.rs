//! The command line. The arguments of a command stand beside what carries it out.

use crate::backup::{Backup, Restore};
use crate::command::cache::Cache;
use crate::command::care::{Fsck, Gc, Scrub};
use crate::command::cat::Cat;
use crate::command::health::Health;
use crate::command::holders::Held;
use crate::command::locks::Locks;
use crate::command::login::Login;
use crate::command::ls::{Find, Ls};
use crate::command::manual::Manual;
use crate::command::names::{Mkdir, Mv, Rm};
use crate::command::recovered::Recovered;
use crate::command::space::Du;
use crate::command::stat::Stat;
use crate::command::status::Status;
use crate::command::stores::Stores;
use crate::command::top::Top;
use crate::command::watch::Watch;
use crate::command::who_has::WhoHas;
use crate::command::why::Why;
use crate::output::Table;
use crate::sync::Sync;
use crate::transfer::cp::Cp;
use crate::transfer::get::Get;
use crate::transfer::put::Put;
use crate::txn::{self, Txn};
use clap::{Parser, Subcommand};

const ABOUT: &str = "\
The server is that of --server, else of $DFS_SERVER, else that of the mount that the current
directory is in, else 127.0.0.1:7440. Paths there begin at the root of its tree; in a mount of
that server, those without a leading / begin in the current directory.

`dfs SOURCE DIR -o OPTIONS` mounts, as mount(8) asks for it: see dfs-fuse --help.";

const AGAIN: &str = "\
What is there with the same size and time is skipped, so a copy that was cut off goes on with the
next one. DIR/. stands for what is in DIR: it goes into a directory that is there.";

const STEP: &str = "\
It runs until it is stopped. A file that was changed on both sides is kept twice: the server's
version keeps the name, and the local one becomes NAME.conflict-HOST-TIME. DIR/.dfsignore lists the
paths to ignore, in the syntax of .gitignore. Deleting more than half of the files needs --confirm.
Local files that sync deletes or replaces are kept for 30 days: see --kept and --restore.";

const ANEW: &str = "\
Running it again updates the backup; it exits with 1 if anything was skipped or is corrupt.
`dfs restore` creates a data directory from a backup.";

/// Copy and manage the files of a dfs server without a mount, and see who uses them
#[derive(Debug, Parser)]
#[command(name = "dfs", version = dfs_core::VERSION.as_str(), after_help = ABOUT)]
#[command(arg_required_else_help = true, disable_help_subcommand = true)]
pub struct Cli {
    /// Ask this server: HOST, HOST:PORT or unix:/path
    #[arg(long, global = true, value_name = "SERVER", help_heading = "Server")]
    pub server: Option<String>,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What the program can do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Use an invitation: from then on the server knows this user, or this machine if root does it
    Login(Login),
    /// Copy files and directories from the server
    #[command(after_help = AGAIN)]
    Get(Get),
    /// Copy files and directories to the server
    #[command(after_help = AGAIN)]
    Put(Put),
    /// List a directory, or what matches a pattern
    Ls(Ls),
    /// Keep a local directory and one of the server in step, both ways
    #[command(after_help = STEP)]
    Sync(Sync),
    /// Print files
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
    /// Make directories
    Mkdir(Mkdir),
    /// Make many changes at one moment, or none of them
    #[command(after_help = txn::LINES)]
    Txn(Txn),
    /// List what matches a pattern, however deep
    Find(Find),
    /// Show the space that each entry of a directory takes, the largest last
    Du(Du),
    /// Show the space of the server
    Df(Table),
    /// Print the changes of a directory with all below it, or of a file, as they happen
    Watch(Watch),
    /// List who was given a file and is told of its changes, with the version that each has
    WhoHas(WhoHas),
    /// Show who makes how many calls, and reads and writes how much
    Top(Top),
    /// Show how the server and this machine's mounts are, and what is not saved yet
    Status(Status),
    /// Say what blocked programs wait for, and on whom
    Why(Why),
    /// Look into the caches of mounts, and keep files there
    Cache(Cache),
    /// Look after work of mounts that could not be saved
    Recovered(Recovered),
    /// List the machines that mount the tree
    Clients(Table),
    /// List who may write which file, and how many wait for it
    Leases(Held),
    /// List record locks and persistent locks, or break a persistent lock
    Locks(Locks),
    /// List the file stores of a cluster, or empty one
    Stores(Stores),
    /// Copy all that the server stores, as of one moment, while it serves
    #[command(after_help = ANEW)]
    Backup(Backup),
    /// Make a new data folder from a backup, and check every byte of it
    Restore(Restore),
    /// Look for damage while the server serves; exit with 1 if there is any
    Fsck(Fsck),
    /// Compare all stored content with its checksums; exit with 1 if something is damaged
    Scrub(Scrub),
    /// Remove stored content that no file has any more
    Gc(Gc),
    /// Check the server and this machine's mounts, and say what to do; exit with 1 if something is wrong
    Health(Health),
    /// Write manual pages and shell completions below a directory, for packages
    #[command(hide = true)]
    Manual(Manual),
}

/// A mistake on the command line in one line, and what to do about it, from what clap says at length.
pub fn brief(long: &str) -> (String, String) {
    let mut paragraphs = long
        .trim()
        .split("\n\n")
        .map(|paragraph| paragraph.lines().map(str::trim).collect::<Vec<_>>().join(" "));
    let what = paragraphs.next().unwrap_or_default();
    let what = what.strip_prefix("error: ").unwrap_or(&what).to_owned();
    let rest: Vec<String> = paragraphs.collect();
    let said = ["tip: ", "Usage: "].into_iter().find_map(|start| {
        rest.iter().find_map(|paragraph| Some(paragraph.strip_prefix(start)?.to_owned()))
    });
    (what, said.unwrap_or_else(|| "see dfs --help".to_owned()))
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
        let said = |line: &str| {
            let error = Cli::try_parse_from(line.split(' ')).unwrap_err();
            brief(&error.render().to_string())
        };
        let (what, hint) = said("dfs get a");
        assert_eq!(what, "the following required arguments were not provided: <REMOTE>...");
        assert_eq!(hint, "dfs get <REMOTE>... <LOCAL>");
        let (what, hint) = said("dfs lss");
        assert_eq!(what, "unrecognized subcommand 'lss'");
        assert!(hint.contains("'ls'"), "{hint}");
        assert_eq!(said("dfs ls --wrong").0, "unexpected argument '--wrong' found");
    }
}
