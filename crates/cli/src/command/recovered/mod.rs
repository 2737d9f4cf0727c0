//! `dfs recovered`: manages data that a mount could not save and moved to its recovery area.

mod apply;
mod areas;
mod assemble;
mod compare;

use crate::args::Table;
use areas::RecoveredFile;
use clap::{Args, Subcommand};
use dfs_paths::failure::{ErrorReporter, Result};
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::{row, text};
use serde_json::json;
use std::ffi::OsString;
use std::path::PathBuf;

/// `dfs recovered`
#[derive(Debug, Args)]
pub struct Recovered {
    /// Use only this cache directory [default: all caches, mounted or not]
    #[arg(long, global = true, value_name = "DIR")]
    pub cache: Option<PathBuf>,
    #[command(subcommand)]
    pub action: Action,
}

/// The subcommands of `dfs recovered`.
#[derive(Debug, Subcommand)]
pub enum Action {
    /// List recovered files
    Ls(Table),
    /// Print a recovered file
    Show {
        /// Entry name, as shown by `ls`
        entry: String,
    },
    /// Compare a recovered file with the current file on the server
    Diff {
        /// Entry name, as shown by `ls`
        entry: String,
    },
    /// Write a recovered file back to the server, unless the file has changed there
    Apply(Apply),
    /// Delete recovered files; their unsaved data is lost for good
    Drop {
        /// Entry names, as shown by `ls`
        #[arg(required = true)]
        entries: Vec<String>,
    },
}

/// `dfs recovered apply`
#[derive(Debug, Args)]
pub struct Apply {
    /// Entry name, as shown by `ls`
    pub entry: String,
    /// Write to this path on the server instead, and leave the original file unchanged
    #[arg(long, value_name = "PATH")]
    pub to: Option<OsString>,
    /// Overwrite the destination even if it is newer
    #[arg(long)]
    pub force: bool,
}

/// Runs the subcommand. `named` is a server that the user specified instead of the mount's.
pub async fn run(here: &[u8], args: &Recovered, named: Option<&str>) -> Result<()> {
    let found = areas::find(args.cache.as_deref(), named).await?;
    match &args.action {
        Action::Ls(table) => ls(&found, *table),
        Action::Show { entry } => assemble::show(areas::find_by_name(&found, entry)?).await,
        Action::Diff { entry } => compare::run(areas::find_by_name(&found, entry)?).await,
        Action::Apply(apply) => {
            apply::run(areas::find_by_name(&found, &apply.entry)?, here, apply).await
        }
        Action::Drop { entries } => {
            let mut errors = ErrorReporter::new();
            for entry in entries {
                errors.take(areas::find_by_name(&found, entry).and_then(RecoveredFile::remove))?;
            }
            errors.end()
        }
    }
}

fn ls(found: &[RecoveredFile], table: Table) -> Result<()> {
    let mut out = Output::default();
    if table.json {
        let line = |found: &RecoveredFile| {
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
                "copy": found.copy().as_deref().map(String::from_utf8_lossy),
            })
        };
        return out.json(&found.iter().map(line).collect());
    }
    let mut rows = vec![row!["ENTRY", "SAVED", "UNSAVED", "FILE", "REASON"]];
    for found in found {
        let copy = found.copy().map(|path| [b"; copied to ", &path[..]].concat());
        let reason = [found.entry.meta.reason.as_bytes(), &copy.unwrap_or_default()].concat();
        rows.push(row![
            found.entry.name.as_str(),
            text::minute(found.entry.meta.time),
            text::size(found.unsaved()),
            out.name(&found.path()),
            out.name(&reason),
        ]);
    }
    out.table(&[Left, Left, Right, Left, Left], &rows)?;
    out.flush()
}
