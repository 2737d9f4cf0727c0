//! `dfs ls` and `dfs find`

use super::stat::{mode, named_json};
use crate::args::Table;
use clap::Args;
use dfs_core::Code;
use dfs_core::attr::Kind;
use dfs_paths::client::{AccountNames, Client, Entry, Filter, Page};
use dfs_paths::failure::{ErrorReporter, Failure, Result};
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::path::{self, TreePath};
use dfs_paths::{row, text};
use std::collections::HashMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

/// `dfs ls`
#[derive(Debug, Args)]
pub struct Ls {
    /// Show permissions, owners, sizes and times
    #[arg(short)]
    pub long: bool,
    /// List subdirectories recursively
    #[arg(short = 'R')]
    pub recursive: bool,
    /// Use the state at this time: '10m ago', '2026-01-31 10:00'
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub at: Option<String>,
    #[command(flatten)]
    pub table: Table,
    /// Directory, file, or quoted pattern with *, ?, [a-z], {a,b} or **
    #[arg(default_value = ".", hide_default_value = true)]
    pub path: OsString,
}

/// `dfs find`
#[derive(Debug, Args)]
pub struct Find {
    #[command(flatten)]
    pub table: Table,
    /// Quoted pattern with *, ?, [a-z], {a,b} or **; one with a / matches the path relative to PATH
    pub glob: String,
    /// Directory to search
    #[arg(default_value = ".", hide_default_value = true)]
    pub path: OsString,
}

/// Lists a directory, or the paths that match a pattern.
pub async fn ls(client: &Client, here: &[u8], args: &Ls) -> Result<()> {
    let written = args.path.as_bytes();
    let root = client.root_at(args.at.as_deref()).await?;
    let path = client.resolve_in(&root, here, &args.path).await?;
    // Try the literal name first: it may contain pattern characters.
    let (dir, page) = match (client.find(&path).await?, path::split_glob(written)) {
        (Some(entry), _) if entry.attr.kind == Kind::Directory => {
            let filter = Filter { recursive: args.recursive, glob: "" };
            let page = client.pages(&path, filter).remaining().await?;
            if args.recursive && !args.table.json {
                return by_directory(
                    &path,
                    &page,
                    &owners(client, &page, args.long).await,
                    args.long,
                );
            }
            // Print only the names, as ls(1) does.
            (path.unnamed(), page)
        }
        (Some(entry), _) => {
            (path, Page { entries: vec![Entry { path: vec![], ..entry }], inaccessible: vec![] })
        }
        (None, Some((dir, glob))) => {
            let glob = pattern(glob)?;
            let dir = TreePath::new(here, dir).within(&root);
            let filter = Filter { recursive: args.recursive || glob.contains('/'), glob };
            let page = client.pages(&dir, filter).remaining().await?;
            if page.entries.is_empty() {
                return Err(Failure::new(path, "nothing matches"));
            }
            (dir, page)
        }
        (None, None) => return Err(Failure::of_server(path, &Code::NotFound.into())),
    };
    let names = owners(client, &page, args.long || args.table.json).await;
    let mut out = Output::default();
    let found: Vec<_> = page.entries.iter().map(|e| (dir.below(&e.path), e)).collect();
    if args.table.json {
        out.json(
            &found.iter().map(|(path, entry)| named_json(&names, path, &entry.attr)).collect(),
        )?;
    } else {
        print(&mut out, &names, &found, args.long)?;
    }
    out.flush()?;
    report_inaccessible(&dir, &page)
}

/// Prints the matches below a directory, in the order in which the server finds them.
pub async fn find(client: &Client, here: &[u8], args: &Find) -> Result<()> {
    let dir = client.resolve(here, &args.path).await?.without_dot();
    let (mut out, mut errors) = (Output::default(), ErrorReporter::new());
    if args.glob.starts_with('/') {
        eprintln!(
            "hint: a pattern is relative to PATH; `dfs find '*' PATH` lists a whole directory"
        );
    }
    let mut documents = Vec::new();
    let mut pages = client.pages(&dir, Filter { recursive: true, glob: &args.glob });
    while let Some(page) = pages.next().await? {
        let names = owners(client, &page, args.table.json).await;
        for entry in &page.entries {
            let path = dir.below(&entry.path);
            match args.table.json {
                true => documents.push(named_json(&names, &path, &entry.attr)),
                false => out.name_line(&path.written)?,
            }
        }
        out.flush()?;
        errors.take(report_inaccessible(&dir, &page))?;
    }
    if args.table.json {
        out.json(&documents.into())?;
    }
    errors.end()
}

/// The names of the owners and groups in a page, if the output shows them.
async fn owners(client: &Client, page: &Page, are_shown: bool) -> AccountNames {
    let shown = if are_shown { &page.entries[..] } else { &[] };
    client.owner_names(shown.iter().map(|entry| &entry.attr)).await
}

fn pattern(glob: &[u8]) -> Result<&str> {
    let failure =
        |_| Failure::usage(format!("{}: a pattern must be valid UTF-8", text::safe(glob)));
    str::from_utf8(glob).map_err(failure)
}

/// Reports the directories that could not be listed.
fn report_inaccessible(dir: &TreePath, page: &Page) -> Result<()> {
    let mut errors = ErrorReporter::new();
    errors.add_denied(dir, &page.inaccessible)?;
    errors.end()
}

/// Prints each directory under its own heading, as `ls -R` does.
fn by_directory(dir: &TreePath, page: &Page, names: &AccountNames, long: bool) -> Result<()> {
    let mut inside: HashMap<&[u8], Vec<(TreePath, &Entry)>> = HashMap::new();
    for entry in &page.entries {
        let (above, name) = path::split(&entry.path);
        inside.entry(above).or_default().push((TreePath::new(b"", name), entry));
    }
    let mut out = Output::default();
    let dirs = page.entries.iter().filter(|entry| entry.attr.kind == Kind::Directory);
    for (at, below) in [&b""[..]].into_iter().chain(dirs.map(|d| d.path.as_slice())).enumerate() {
        if at > 0 {
            out.line("")?;
        }
        out.name_line(&[&dir.below(below).written, &b":"[..]].concat())?;
        print(&mut out, names, inside.get(below).map_or(&[], Vec::as_slice), long)?;
    }
    out.flush()?;
    report_inaccessible(dir, page)
}

fn print(
    out: &mut Output,
    names: &AccountNames,
    found: &[(TreePath, &Entry)],
    long: bool,
) -> Result<()> {
    if !long {
        return found.iter().try_for_each(|(path, _)| out.name_line(&path.written));
    }
    let line = |(path, entry): &(TreePath, &Entry)| {
        let attr = &entry.attr;
        let mut name = out.name(&path.written).into_owned();
        if attr.kind == Kind::Symlink {
            name.extend([b" -> ", out.name(&attr.link_target).as_ref()].concat());
        }
        row![
            mode(attr),
            attr.nlink.to_string(),
            names.user(attr.uid),
            names.group(attr.gid),
            attr.size.to_string(),
            text::minute(attr.mtime),
            name,
        ]
    };
    let rows: Vec<_> = found.iter().map(line).collect();
    out.table(&[Left, Right, Left, Left, Right, Left, Left], &rows)
}
