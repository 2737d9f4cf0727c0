//! `dfs mv`, `dfs rm` and `dfs mkdir`

use clap::Args;
use dfs_core::attr::Kind;
use dfs_paths::client::{Client, Entry};
use dfs_paths::failure::{ErrorReporter, Failure, Result};
use dfs_paths::path::{self, DestinationKind, TreePath};
use dfs_paths::transfer::targets::Targets;
use dfs_paths::{local, transfer};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// `dfs mv`
#[derive(Debug, Args)]
pub struct Mv {
    /// Files and directories on the server
    #[arg(required = true)]
    pub from: Vec<OsString>,
    /// Destination directory or new name; an existing file is replaced
    pub to: OsString,
}

/// `dfs rm`
#[derive(Debug, Args)]
pub struct Rm {
    /// Remove directories and their contents recursively
    #[arg(short)]
    pub recursive: bool,
    /// Files and empty directories on the server
    #[arg(required = true, value_name = "PATH")]
    pub paths: Vec<OsString>,
}

/// `dfs mkdir`
#[derive(Debug, Args)]
pub struct Mkdir {
    /// Create missing parent directories, and do not fail if the directory exists
    #[arg(short)]
    pub parents: bool,
    /// Directories on the server
    #[arg(required = true, value_name = "PATH")]
    pub paths: Vec<OsString>,
}

/// Renames a file or directory, or moves several into a directory.
pub async fn mv(client: &Client, here: &[u8], args: &Mv) -> Result<()> {
    let to = client.resolve(here, &args.to).await?;
    let destination = client.find(&to).await?;
    let mut moving =
        Mover { client, to, destination, sources: args.from.len(), targets: Targets::default() };
    let mut errors = ErrorReporter::new();
    for written in &args.from {
        errors.take(moving.move_entry(here, written).await)?;
    }
    errors.end()
}

struct Mover<'c> {
    client: &'c Client,
    to: TreePath,
    destination: Option<Entry>,
    sources: usize,
    targets: Targets,
}

impl Mover<'_> {
    async fn move_entry(&mut self, here: &[u8], written: &OsStr) -> Result<()> {
        let from = self.client.resolve(here, written).await?;
        let name = own_name(&from, "move")?;
        let source = self.client.stat(&from).await?;
        let is_dir = source.attr.kind == Kind::Directory;
        let kind =
            transfer::destination_kind(self.sources, is_dir, &self.to, self.destination.as_ref());
        let (to, there) = match kind? {
            DestinationKind::Inside => {
                (self.to.below(name), self.client.find(&self.to.below(name)).await?)
            }
            DestinationKind::Exact => (self.to.clone(), self.destination.clone()),
        };
        if let Some(there) = &there {
            transfer::same_file::refuse(self.client, &from, &source, &to, there).await?;
        }
        if is_dir && from.contains(&to) {
            return Err(Failure::new(&from, format!("cannot be moved into itself, {to}")));
        }
        let file = (!is_dir).then_some((0, source.attr.ino.0));
        self.targets.check(&from, Some(name), file)?;
        self.client.rename(&from, &to).await?;
        self.targets.take(Some(name), file);
        Ok(())
    }
}

/// The last name of an argument. Fails for `/`, `.` and `..`.
fn own_name<'p>(path: &'p TreePath, verb: &str) -> Result<&'p [u8]> {
    path::last_name(&path.written).ok_or_else(|| match path.name().is_empty() {
        true => Failure::new(path, format!("the root directory cannot be {verb}d")),
        false => Failure::new(path, format!("refusing to {verb} '.' or '..'")),
    })
}

/// Removes files and, with `-r`, directory trees.
pub async fn rm(client: &Client, here: &[u8], args: &Rm) -> Result<()> {
    let mut errors = ErrorReporter::new();
    for written in &args.paths {
        let removed = async {
            let path = client.resolve(here, written).await?;
            own_name(&path, "remove")?;
            client.delete(&path, args.recursive).await
        };
        errors.take(removed.await)?;
    }
    errors.end()
}

/// Creates directories.
pub async fn mkdir(client: &Client, here: &[u8], args: &Mkdir) -> Result<()> {
    let mut errors = ErrorReporter::new();
    // As with mkdir(1), the owner can create entries in the directories on the way.
    let mode = Some(local::requested_directory_mode() | if args.parents { 0o300 } else { 0 });
    for written in &args.paths {
        let made = async {
            for dir in path::traversed_directories(written.as_bytes()).filter(|_| args.parents) {
                client.make_dir(&TreePath::new(here, dir), mode, true).await?;
            }
            let path = client.resolve(here, written).await?;
            client.make_dir(&path, mode, args.parents).await.map(drop)
        };
        errors.take(made.await)?;
    }
    errors.end()
}
