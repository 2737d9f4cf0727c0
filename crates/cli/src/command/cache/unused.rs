//! `dfs cache unused`

use crate::args::Table;
use clap::Args;
use dfs_client::cache::home;
use dfs_paths::failure::{Context, Result};
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::{row, text};
use serde_json::json;
use std::os::unix::ffi::OsStrExt;

/// `dfs cache unused`
#[derive(Debug, Args)]
pub struct Unused {
    /// Remove caches unused for this many days, except those that may hold unsaved data
    #[arg(long, value_name = "DAYS")]
    remove: Option<u64>,
    #[command(flatten)]
    table: Table,
}

/// Lists the unused caches in this user's default cache directory, and removes old ones.
pub fn run(args: &Unused) -> Result<()> {
    let caches = home::caches();
    let unused = home::unused(&caches).at_path(&caches)?;
    let mut out = Output::default();
    let (mut lines, mut rows) =
        (Vec::new(), vec![row!["SIZE", "UNUSED", "STATE", "SOURCE", "CACHE"]]);
    for cache in &unused {
        let removed = args.remove.map_or(Ok(false), |days| cache.remove_after(days));
        let removed = removed.at_path(&cache.folder)?;
        let state = match (removed, cache.precious) {
            (true, _) => "removed",
            (false, true) => "may have unsaved work",
            (false, false) => "",
        };
        lines.push(json!({
            "cache": cache.folder.to_string_lossy(),
            "source": cache.source,
            "bytes": cache.bytes,
            "unused_days": cache.days(),
            "may_have_unsaved_work": cache.precious,
            "removed": removed,
        }));
        rows.push(row![
            text::size(cache.bytes),
            text::duration(cache.idle),
            state,
            out.name(cache.source.as_bytes()),
            out.name(cache.folder.as_os_str().as_bytes()),
        ]);
    }
    match args.table.json {
        true => out.json(&lines.into())?,
        false => out.table(&[Right, Right, Left, Left, Left], &rows)?,
    }
    out.flush()
}
