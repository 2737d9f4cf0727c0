//! `dfs locks`, and the descriptions of persistent locks that other commands print.

use super::holders::{self, ListArgs, Paths, owner, owner_names};
use clap::Args;
use dfs_paths::client::{AccountNames, Client};
use dfs_paths::failure::Result;
use dfs_paths::output::Output;
use dfs_proto::json::access;
use dfs_proto::v1::{HealthCheck, LockHolder};
use serde_json::{Value, json};
use std::ffi::OsString;

/// The most persistent locks that `dfs health` names.
const HEALTH_NAMED_MAX: usize = 5;

/// `dfs locks`
#[derive(Debug, Args)]
pub struct Locks {
    #[command(flatten)]
    held: ListArgs,
    /// Also list leases, which include timed locks
    #[arg(long)]
    all: bool,
    /// Remove all persistent locks of this file (administrators only)
    #[arg(long = "break", value_name = "PATH", conflicts_with_all = ["path", "all"])]
    break_path: Option<OsString>,
}

/// Lists locks, or breaks the persistent locks of a file.
pub async fn run(client: &Client, here: &[u8], args: &Locks) -> Result<()> {
    let Some(path) = &args.break_path else {
        return holders::locks(client, here, &args.held, args.all).await;
    };
    let path = client.resolve(here, path).await?;
    let broken = client.admin().break_locks(&path).await?;
    let names = owner_names(client, &broken).await;
    let (path, mut out) = (path.absolute(), Output::default());
    if args.held.table.json {
        let entry = |holder| {
            let mut entry = to_json(holder, &names);
            entry["path"] = String::from_utf8_lossy(&path).into();
            entry
        };
        return out.json(&broken.iter().map(entry).collect());
    }
    for holder in &broken {
        let text = format!(": broke the {}", describe(holder, &names));
        let line = [out.name(&path), out.name(text.as_bytes())].concat();
        out.name_line(&line)?;
    }
    out.flush()
}

/// The mode and owner of a persistent lock.
pub fn describe(holder: &LockHolder, names: &AccountNames) -> String {
    format!("persistent {} lock of {}", access(holder.write), owner(holder, names))
}

/// The same as JSON.
pub fn to_json(holder: &LockHolder, names: &AccountNames) -> Value {
    let user = names.user_name(holder.uid);
    json!({"client": holder.client, "uid": holder.uid, "user": user, "access": access(holder.write)})
}

/// The health check that names persistent locks, if there are any. They are not a failure.
pub async fn health_check(client: &Client) -> Option<HealthCheck> {
    let mut check = HealthCheck { name: "persistent".into(), ok: true, ..HealthCheck::default() };
    let (locks, has_more) = match client.admin().first_persistent_locks().await {
        Ok((locks, _)) if locks.is_empty() => return None,
        Ok(found) => found,
        Err(failure) => {
            let found = format!("cannot list persistent locks: {}", failure.brief());
            return Some(HealthCheck { ok: false, found, ..check });
        }
    };
    let named = &locks[..locks.len().min(HEALTH_NAMED_MAX)];
    let paths = Paths::of(client, named.iter().map(|lock| lock.ino)).await;
    let names = owner_names(client, named.iter().flat_map(|lock| &lock.persistent)).await;
    let describe = |lock: &dfs_proto::v1::LockInfo| {
        let holder = lock.persistent.as_ref()?;
        let path = String::from_utf8_lossy(&paths.display(lock.ino)).into_owned();
        Some(format!("{} lock on {path} by {}", access(holder.write), owner(holder, &names)))
    };
    let mut list: Vec<String> = named.iter().filter_map(describe).collect();
    list.extend((named.len() < locks.len()).then(|| "...".to_owned()));
    let bound = if has_more { "at least " } else { "" };
    check.found = format!("{bound}{} held: {}", locks.len(), list.join(", "));
    check.hint = "`dfs locks` lists them, `dfs locks --break PATH` removes one".into();
    Some(check)
}
