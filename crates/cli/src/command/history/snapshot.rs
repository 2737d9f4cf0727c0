//! `dfs snapshot`

use super::{Destination, absolute, diff, path_json, restore, time_of};
use crate::args::Table;
use clap::{Args, Subcommand};
use dfs_paths::client::{AccountNames, Client, history_failure};
use dfs_paths::failure::Result;
use dfs_paths::output::{Left, Output};
use dfs_paths::{row, text};
use dfs_proto::v1::restore_req::Source;
use dfs_proto::v1::{ScheduleInfo, ScheduleReq, SnapshotInfo, SnapshotReq, SnapshotsRep};
use serde_json::{Value, json};
use std::ffi::{OsStr, OsString};

/// `dfs snapshot`
#[derive(Debug, Args)]
pub struct Snapshot {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Take a snapshot of a directory, readable as PATH/.snapshots/NAME
    Create(SnapshotName),
    /// List the snapshots and schedules at, above and below a path
    List {
        /// A path on the server
        #[arg(default_value = ".", hide_default_value = true)]
        path: OsString,
        #[command(flatten)]
        table: Table,
    },
    /// Delete a snapshot
    Delete(SnapshotName),
    /// List what was added (+), removed (-) or modified (M) between two states
    Diff {
        /// A directory
        path: OsString,
        /// A snapshot, or @TIME
        from: String,
        /// A later one [default: the present]
        to: Option<String>,
        #[command(flatten)]
        table: Table,
    },
    /// Return a directory or file to an earlier state, after taking a snapshot that undoes this
    Restore {
        /// A directory or file, which may have been removed
        path: OsString,
        /// A snapshot, or @TIME such as '@10m ago'
        name: String,
        #[command(flatten)]
        destination: Destination,
    },
    /// Replace the schedule of a directory's snapshots
    Schedule {
        /// A directory
        path: OsString,
        #[command(flatten)]
        counts: ScheduleCounts,
    },
}

#[derive(Debug, Args)]
struct SnapshotName {
    /// A directory
    path: OsString,
    /// The name of the snapshot
    name: String,
}

#[derive(Debug, Args)]
#[group(required = true)]
struct ScheduleCounts {
    /// Keep this many hourly snapshots
    #[arg(long, value_name = "N")]
    hourly: Option<u16>,
    /// Keep this many daily snapshots
    #[arg(long, value_name = "N")]
    daily: Option<u16>,
    /// Keep this many weekly snapshots
    #[arg(long, value_name = "N")]
    weekly: Option<u16>,
    /// Keep this many monthly snapshots
    #[arg(long, value_name = "N")]
    monthly: Option<u16>,
    /// Take no more snapshots; existing ones stay
    #[arg(long, conflicts_with_all = ["hourly", "daily", "weekly", "monthly"])]
    off: bool,
}

/// Runs a subcommand.
pub async fn run(client: &Client, here: &[u8], args: &Snapshot) -> Result<()> {
    let request = async |path: &OsStr, name: &str| -> Result<_> {
        let place = Some(client.resolve(here, path).await?.place());
        Ok(SnapshotReq { user: None, place, name: name.to_owned() })
    };
    let reply = match &args.action {
        Action::Create(SnapshotName { path, name }) => {
            client.history().create_snapshot(request(path, name).await?).await
        }
        Action::Delete(SnapshotName { path, name }) => {
            client.history().delete_snapshot(request(path, name).await?).await
        }
        Action::List { path, table } => {
            let listed = client.history().list_snapshots(request(path, "").await?).await;
            let listed = listed.map_err(history_failure)?;
            if listed.snapshots.is_empty() {
                client.stat(&client.resolve(here, path).await?).await?;
            }
            let names = client.user_names(listed.snapshots.iter().map(|info| info.creator)).await;
            return list(&listed, &names, *table);
        }
        Action::Diff { path, from, to, table } => {
            let dir = client.resolve(here, path).await?;
            let from = client.old_tree(&dir, &state_name(client, from).await?).await?;
            let to = match to {
                Some(to) => client.old_tree(&dir, &state_name(client, to).await?).await?,
                None => dir.clone(),
            };
            return Box::pin(diff::print(client, &dir.without_dot(), [&from, &to], *table)).await;
        }
        Action::Restore { path, name, destination } => {
            let (path, name) = (client.resolve(here, path).await?, state_name(client, name).await?);
            return Box::pin(restore(client, here, &path, Source::Snapshot(name), destination))
                .await;
        }
        Action::Schedule { path, counts } => {
            let all = [counts.hourly, counts.daily, counts.weekly, counts.monthly];
            let [hourly, daily, weekly, monthly] = all.map(|count| count.unwrap_or(0).into());
            let schedule =
                Some(ScheduleInfo { hourly, daily, weekly, monthly, ..ScheduleInfo::default() });
            let place = Some(client.resolve(here, path).await?.place());
            client.history().schedule(ScheduleReq { user: None, place, schedule }).await
        }
    };
    reply.map(drop).map_err(history_failure)
}

/// The name in `.snapshots` of a snapshot or of `@TIME`.
async fn state_name(client: &Client, typed: &str) -> Result<String> {
    match typed.strip_prefix('@') {
        Some(time) => client.time_name(time).await,
        None => Ok(typed.to_owned()),
    }
}

fn to_json(snapshot: &SnapshotInfo, names: &AccountNames) -> Value {
    json!({
        "path": path_json(&snapshot.path),
        "name": snapshot.name,
        "time": time_of(snapshot.time).to_string(),
        "uid": snapshot.creator,
        "user": names.user_name(snapshot.creator),
        "scheduled": snapshot.scheduled,
        "expires": snapshot.expires.map(|time| time_of(Some(time)).to_string()),
        "directory_removed": snapshot.removed,
    })
}

fn list(listed: &SnapshotsRep, names: &AccountNames, table: Table) -> Result<()> {
    let mut out = Output::default();
    let counts = |&ScheduleInfo { hourly, daily, weekly, monthly, .. }: &ScheduleInfo| {
        [("hourly", hourly), ("daily", daily), ("weekly", weekly), ("monthly", monthly)]
    };
    if table.json {
        let schedule = |info: &ScheduleInfo| {
            let fields = counts(info).map(|(period, count)| (period, Value::from(count)));
            Value::from_iter(fields.into_iter().chain([("path", path_json(&info.path))]))
        };
        return out.json(&json!({
            "snapshots": Value::from_iter(listed.snapshots.iter().map(|info| to_json(info, names))),
            "schedules": Value::from_iter(listed.schedules.iter().map(schedule)),
        }));
    }
    let mut rows = vec![row!["TIME", "USER", "NAME", "PATH"]];
    for info in &listed.snapshots {
        let path =
            [&absolute(&info.path)[..], if info.removed { b" (removed)" } else { b"" }].concat();
        let (time, user) = (text::second(time_of(info.time)), names.user(info.creator));
        rows.push(row![time, user, out.name(info.name.as_bytes()), out.name(&path)]);
    }
    out.table(&[Left; 4], &rows)?;
    for info in &listed.schedules {
        let kept = counts(info).into_iter().filter(|(_, count)| *count > 0);
        let kept: Vec<_> = kept.map(|(period, count)| format!("{count} {period}")).collect();
        let path = absolute(&info.path);
        out.line(&format!("schedule of {}: {}", text::safe(&path), kept.join(", ")))?;
    }
    out.flush()
}
