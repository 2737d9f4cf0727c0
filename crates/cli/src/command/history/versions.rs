//! `dfs versions`

use super::{Destination, restore};
use crate::args::Table;
use clap::Args;
use dfs_paths::client::{Client, history_failure};
use dfs_paths::failure::Result;
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::{row, text};
use dfs_proto::convert;
use dfs_proto::v1::VersionsReq;
use dfs_proto::v1::restore_req::Source;
use serde_json::json;
use std::ffi::OsString;

/// `dfs versions`
#[derive(Debug, Args)]
#[command(mut_arg("to", |to| to.requires("restore")))]
pub struct Versions {
    /// A file, which may have been removed
    path: OsString,
    /// Restore this version, after taking a snapshot that undoes this
    #[arg(long, value_name = "VERSION", conflicts_with = "json")]
    restore: Option<String>,
    #[command(flatten)]
    destination: Destination,
    #[command(flatten)]
    table: Table,
}

/// Lists the versions of a file, or restores one.
pub async fn run(client: &Client, here: &[u8], args: &Versions) -> Result<()> {
    let path = client.resolve(here, &args.path).await?;
    if let Some(id) = &args.restore {
        return restore(client, here, &path, Source::Version(id.clone()), &args.destination).await;
    }
    let listed =
        client.history().versions(VersionsReq { user: None, place: Some(path.place()) }).await;
    let versions = listed.map_err(history_failure)?.versions;
    let owners = versions.iter().filter_map(|version| Some(version.attr.as_ref()?.uid));
    let names = client.user_names(owners.filter(|_| args.table.json)).await;
    let (mut out, mut documents) = (Output::default(), Vec::new());
    let mut rows = vec![row!["VERSION", "MODIFIED", "SIZE", "SOURCE"]];
    for version in versions {
        let attr = convert::need_attr(version.attr).map_err(history_failure)?;
        let (id, source, mtime) = (version.id, version.source, attr.mtime.to_string());
        documents.push(json!({
            "id": id,
            "mtime": mtime,
            "size": attr.size,
            "uid": attr.uid,
            "user": names.user_name(attr.uid),
            "source": source,
        }));
        let (modified, size) = (text::second(attr.mtime), text::size(attr.size));
        rows.push(row![id, modified, size, out.name(source.as_bytes())]);
    }
    match args.table.json {
        true => out.json(&documents.into())?,
        false => out.table(&[Left, Left, Right, Left], &rows)?,
    }
    out.flush()
}
