//! `dfs recovered`: unsaved work of mounts that could not be saved.

mod areas;
mod compare;
mod put_back;
mod whole;

use crate::failure::{Complaints, Failure, Result};
use crate::output::{Align, Output, Table};
use crate::{row, text};
use areas::Found;
use clap::{Args, Subcommand};
use serde_json::json;
use std::ffi::OsString;
use std::path::PathBuf;

/// `dfs recovered`
#[derive(Debug, Args)]
pub struct Recovered {
    /// Look into this cache folder only [default: those of all mounts, and those that no mount uses]
    #[arg(long, global = true, value_name = "DIR")]
    pub cache: Option<PathBuf>,
    /// What to do.
    #[command(subcommand)]
    pub action: Action,
}

/// What can be done with recovered files.
#[derive(Debug, Subcommand)]
pub enum Action {
    /// List them
    Ls(Table),
    /// Print one
    Show {
        /// As `ls` calls it
        entry: String,
    },
    /// Compare one with the file of today
    Diff {
        /// As `ls` calls it
        entry: String,
    },
    /// Put one back, if the file has not changed since
    Apply(Apply),
    /// Remove them: their unsaved bytes are nowhere else
    Drop {
        /// As `ls` calls them
        #[arg(required = true)]
        entries: Vec<String>,
    },
}

/// `dfs recovered apply`
#[derive(Debug, Args)]
pub struct Apply {
    /// As `ls` calls it
    pub entry: String,
    /// Make this file of it, and leave the other one alone
    #[arg(long, value_name = "PATH")]
    pub to: Option<OsString>,
    /// Put it over what is there, though that is newer
    #[arg(long)]
    pub force: bool,
}

/// Does what is asked for. `named`: the server that the user names, in place of that of the mount.
pub async fn run(here: &[u8], args: &Recovered, named: Option<&str>) -> Result<()> {
    let found = areas::find(args.cache.as_deref(), named).await?;
    match &args.action {
        Action::Ls(table) => ls(&found, *table),
        Action::Show { entry } => whole::show(areas::one(&found, entry)?).await,
        Action::Diff { entry } => compare::run(areas::one(&found, entry)?).await,
        Action::Apply(apply) => put_back::run(areas::one(&found, &apply.entry)?, here, apply).await,
        Action::Drop { entries } => {
            let mut complaints = Complaints::new();
            for entry in entries {
                complaints.take(areas::one(&found, entry).and_then(Found::remove))?;
            }
            complaints.end()
        }
    }
}

fn ls(found: &[Found], table: Table) -> Result<()> {
    let mut out = Output::new();
    if table.json {
        let line = |found: &Found| {
            let entry = &found.entry;
            json!({
                "entry": entry.name,
                "file": String::from_utf8_lossy(&found.path()),
                "inode": entry.ino.0,
                "server": found.source.as_ref().map(|source| &source.server),
                "cache": found.cache.to_string_lossy(),
                "unsaved_bytes": found.unsaved(),
                "size": entry.size,
                "base_version": entry.base_ver,
                "user": entry.meta.uid,
                "time": entry.meta.time.seconds,
                "reason": entry.meta.reason,
            })
        };
        out.json(&found.iter().map(line).collect())?;
        return out.flush();
    }
    let mut rows = vec![row!["ENTRY", "SAVED", "UNSAVED", "FILE", "REASON"]];
    for found in found {
        rows.push(row![
            found.entry.name.as_str(),
            text::minute(found.entry.meta.time),
            text::size(found.unsaved()),
            out.name(&found.path()),
            out.name(found.entry.meta.reason.as_bytes()),
        ]);
    }
    use Align::{Left, Right};
    out.table(&[Left, Left, Right, Left, Left], &rows)?;
    out.flush()
}

/// What is wrong with an entry, by its name.
fn failure(found: &Found, what: impl std::fmt::Display) -> Failure {
    Failure::new(&found.entry.name, what)
}
