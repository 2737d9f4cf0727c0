//! `dfs who-has`

use crate::args::Table;
use clap::Args;
use dfs_paths::client::Client;
use dfs_paths::failure::Result;
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::row;
use dfs_proto::v1::Holder;
use serde_json::json;
use std::ffi::OsString;

/// `dfs who-has`
#[derive(Debug, Args)]
pub struct WhoHas {
    #[command(flatten)]
    pub table: Table,
    /// A file or a directory on the server
    pub path: OsString,
}

/// Lists the clients that cache a file.
pub async fn run(client: &Client, here: &[u8], args: &WhoHas) -> Result<()> {
    let found = client.admin().who_has(&client.resolve(here, &args.path).await?).await?;
    let names = super::holders::owner_names(client, &found.persistent_locks).await;
    let state = |holder: &Holder| match holder {
        Holder { writes: true, .. } => "writes",
        Holder { ver, .. } if *ver == found.ver => "current",
        _ => "old",
    };
    let mut out = Output::default();
    if args.table.json {
        let line = |holder: &Holder| {
            json!({
                "client": holder.client,
                "session": Some(holder.sid).filter(|sid| *sid != 0),
                "version": holder.ver,
                "state": state(holder),
            })
        };
        let lock_line = |holder| {
            let mut line = super::locks::to_json(holder, &names);
            line["session"] = serde_json::Value::Null;
            line["version"] = found.ver.into();
            line["state"] = "locked".into();
            line
        };
        let locks = found.persistent_locks.iter().map(lock_line);
        return out.json(&found.holders.iter().map(line).chain(locks).collect());
    }
    let mut rows = vec![row!["VERSION", "STATE", "CLIENT"]];
    for holder in &found.holders {
        let client = out.name(holder.client.as_bytes());
        rows.push(row![holder.ver.to_string(), state(holder), client]);
    }
    for holder in &found.persistent_locks {
        let lock = super::locks::describe(holder, &names);
        rows.push(row![found.ver.to_string(), "locked", out.name(lock.as_bytes())]);
    }
    out.table(&[Right, Left, Left], &rows)?;
    out.flush()
}
