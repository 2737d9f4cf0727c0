//! `dfs trash`

use super::{Destination, absolute, path_json, restore, time_of};
use crate::args::Table;
use clap::{Args, Subcommand};
use dfs_core::attr::Kind;
use dfs_paths::client::{AccountNames, Client, history_failure};
use dfs_paths::failure::{Failure, Result};
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::path::TreePath;
use dfs_paths::{row, text};
use dfs_proto::convert;
use dfs_proto::v1::restore_req::Source;
use dfs_proto::v1::{PurgeReq, TrashRep, TrashReq};
use serde_json::json;
use std::ffi::OsString;

const NOT_IN_TRASH: &str = "nor is it in your trash; paths are those on the server";

/// `dfs trash`
#[derive(Debug, Args)]
pub struct Trash {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List what was removed at or below a path, oldest first
    List {
        /// Also list the contents of removed directories
        #[arg(short = 'R')]
        recursive: bool,
        /// A path on the server, which need not exist
        #[arg(default_value = ".", hide_default_value = true)]
        path: OsString,
        #[command(flatten)]
        table: Table,
    },
    /// Bring back what the latest deletion removed at or below a path; nothing is overwritten
    Restore {
        /// A removed file or directory, or a directory from which something was removed
        path: OsString,
        #[command(flatten)]
        destination: Destination,
    },
    /// Permanently delete removed files at or below a path: your own, or everyone's as root
    ///
    /// Snapshots keep their files.
    Purge {
        /// A path on the server; / covers all directories
        path: OsString,
        /// Delete every version of this removed file, also from snapshots (administrators only)
        #[arg(long)]
        everywhere: bool,
    },
}

/// Runs a subcommand.
pub async fn run(client: &Client, here: &[u8], args: &Trash) -> Result<()> {
    let (Action::List { path, .. } | Action::Restore { path, .. } | Action::Purge { path, .. }) =
        &args.action;
    let path = client.resolve(here, path).await?;
    match &args.action {
        Action::List { recursive, table, .. } => {
            let request = TrashReq { user: None, place: Some(path.place()), recursive: *recursive };
            let listed = client.history().list_trash(request).await.map_err(history_failure)?;
            if listed.entries.is_empty() {
                client.stat(&path).await.map_err(|failure| failure.hint(NOT_IN_TRASH))?;
            }
            let names = client.user_names(listed.entries.iter().map(|entry| entry.remover)).await;
            list(&listed, &names, *table)
        }
        Action::Restore { destination, .. } => {
            restore(client, here, &path, Source::Trash(true), destination).await
        }
        Action::Purge { everywhere, .. } => purge(client, &path, *everywhere).await,
    }
}

fn list(listed: &TrashRep, names: &AccountNames, table: Table) -> Result<()> {
    let (mut out, mut documents) = (Output::default(), Vec::new());
    let mut rows = vec![row!["REMOVED", "BY", "SPACE", "ENTRIES", "PATH"]];
    for entry in &listed.entries {
        let (kind, time) =
            (convert::kind_from(entry.kind).unwrap_or(Kind::File), time_of(entry.time));
        let slash: &[u8] = if kind == Kind::Directory { b"/" } else { b"" };
        let path = out.name(&[&absolute(&entry.path), slash].concat()).into_owned();
        let (user, count) = (names.user(entry.remover), entry.entries.to_string());
        rows.push(row![text::second(time), user, text::size(entry.bytes), count, path]);
        documents.push(json!({
            "path": path_json(&entry.path),
            "kind": kind.name(),
            "time": time.to_string(),
            "uid": entry.remover,
            "user": names.user_name(entry.remover),
            "disk_bytes": entry.bytes,
            "entries": entry.entries,
        }));
    }
    match table.json {
        true => out.json(&documents.into())?,
        false => out.table(&[Left, Left, Right, Right, Left], &rows)?,
    }
    out.flush()?;
    match listed.omitted {
        0 => Ok(()),
        count => Err(Failure::line(format!("{count} earlier entries are not shown"))
            .hint("list a narrower path")),
    }
}

async fn purge(client: &Client, path: &TreePath, everywhere: bool) -> Result<()> {
    let request = PurgeReq { user: None, place: Some(path.place()), everywhere };
    let done = client.history().purge(request).await.map_err(history_failure)?;
    if done.purged == 0 && done.still_linked == 0 && !path.name().is_empty() {
        client.stat(path).await.map_err(|failure| failure.hint(NOT_IN_TRASH))?;
    }
    let mut out = Output::default();
    out.line(&format!("{path}: {} purged", done.purged))?;
    let count = done.still_linked;
    if count > 0 && !everywhere {
        let text = "files keep their data: they are in the trash under other names";
        out.line(&format!("{count} {text}"))?;
    }
    out.flush()?;
    if count == 0 || !everywhere {
        return Ok(());
    }
    let text = format!("{count} files that had this path still exist under other names");
    Err(Failure::new(path, text).hint("remove and purge those too"))
}
