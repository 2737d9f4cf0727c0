//! `dfs history`, and the commands that undo changes.

mod diff;
pub mod snapshot;
pub mod trash;
pub mod versions;

use crate::args::Table;
use clap::{Args, Subcommand};
use dfs_core::time::Timestamp;
use dfs_paths::client::{AccountNames, Client, history_failure};
use dfs_paths::failure::{ErrorReporter, Failure, Result};
use dfs_paths::output::{Left, Output};
use dfs_paths::path::TreePath;
use dfs_paths::{row, text};
use dfs_proto::convert;
use dfs_proto::v1::{
    self, ConfigureHistoryReq, HistoryStatusRep, HistoryStatusReq, RestoreReq, restore_req,
};
use serde_json::{Value, json};
use std::ffi::OsString;

/// `dfs history`
#[derive(Debug, Args)]
pub struct History {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    table: Table,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Turn on automatic history, the trash, snapshots and quotas; earlier releases then refuse the data
    Enable,
    /// Turn off automatic history and the trash, and delete them; snapshots and quotas stay
    Disable {
        /// Confirm the deletion
        #[arg(long)]
        yes: bool,
    },
    /// Change the settings
    Set(Settings),
}

#[derive(Debug, Args)]
#[group(required = true)]
struct Settings {
    /// Space for automatic history and the trash; 0 selects a tenth of the capacity
    #[arg(long, value_name = "SIZE", value_parser = text::bytes)]
    budget: Option<u64>,
    /// Days that removed files stay in the trash
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..=36_500))]
    trash_days: Option<u32>,
    /// Whether .snapshots directories can be read
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    browsing: Option<bool>,
    /// Whether a user whose snapshots retain more than the quota is refused further ones
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    snapshot_limit: Option<bool>,
}

/// The destination of a restore.
#[derive(Debug, Args)]
struct Destination {
    /// Restore to this new path on the server, and leave PATH as it is
    #[arg(long, value_name = "NEW")]
    to: Option<OsString>,
}

fn time_of(time: Option<v1::Timestamp>) -> Timestamp {
    convert::time_from(time).unwrap_or_default()
}

/// A path of a reply, from the root.
fn absolute(path: &[u8]) -> Vec<u8> {
    [b"/", path].concat()
}

fn path_json(path: &[u8]) -> Value {
    String::from_utf8_lossy(&absolute(path)).into()
}

/// Shows or changes the settings.
pub async fn run(client: &Client, args: &History) -> Result<()> {
    let unchanged = ConfigureHistoryReq::default();
    let request = match &args.action {
        None => None,
        Some(Action::Enable) => {
            Some(ConfigureHistoryReq { enable: true, automatic: Some(true), ..unchanged })
        }
        Some(Action::Disable { yes: true }) => {
            Some(ConfigureHistoryReq { automatic: Some(false), ..unchanged })
        }
        Some(Action::Disable { yes: false }) => {
            return Err(Failure::usage("this deletes the trash and all automatic history")
                .hint("confirm with --yes"));
        }
        Some(Action::Set(new)) => Some(ConfigureHistoryReq {
            budget_bytes: new.budget,
            trash_days: new.trash_days,
            browsable: new.browsing,
            limit_snapshots: new.snapshot_limit,
            ..unchanged
        }),
    };
    let wants_limit = request.as_ref().and_then(|request| request.limit_snapshots) == Some(true);
    let status = match request {
        Some(request) => client.history().configure(request).await,
        None => client.history().status(HistoryStatusReq { user: None, by_user: true }).await,
    };
    if wants_limit && status.as_ref().is_ok_and(|status| !status.limit_snapshots) {
        return Err(Failure::line("the server is too old to limit snapshots").hint("upgrade it"));
    }
    let status = status.map_err(history_failure)?;
    print(
        &status,
        &client.user_names(status.retained.iter().map(|user| user.uid)).await,
        args.table,
    )
}

fn retained_json(user: &v1::RetainedByUser, names: &AccountNames) -> Value {
    json!({
        "uid": user.uid,
        "user": names.user_name(user.uid),
        "retained_bytes": user.bytes,
        "quota_bytes": user.quota_bytes,
    })
}

fn print(status: &HistoryStatusRep, names: &AccountNames, table: Table) -> Result<()> {
    let mut out = Output::default();
    let switch = |is_on| if is_on { "on" } else { "off" };
    if table.json {
        let users = status.retained.iter().map(|user| retained_json(user, names));
        out.json(&json!({
            "enabled": status.enabled,
            "automatic": status.automatic,
            "browsing": status.browsable,
            "oldest": status.oldest.map(|time| time_of(Some(time)).to_string()),
            "budget_bytes": status.budget_bytes,
            "trash_days": status.trash_days,
            "history_bytes": status.history_bytes,
            "snapshot_bytes": status.snapshot_bytes,
            "trash_bytes": status.trash_bytes,
            "snapshot_limit": status.limit_snapshots,
            "snapshot_users": Value::from_iter(users),
        }))?;
    } else if !status.enabled {
        out.line(
            "history and quotas are not enabled: run `dfs history enable` as an administrator",
        )?;
    } else {
        let since =
            status.oldest.map(|time| format!(", back to {}", text::second(time_of(Some(time)))));
        let used = text::size(status.history_bytes + status.trash_bytes);
        let trash = format!("{} for {} days", text::size(status.trash_bytes), status.trash_days);
        let mut rows = vec![
            row!["automatic", format!("{}{}", switch(status.automatic), since.unwrap_or_default())],
            row!["trash", trash],
            row!["budget", format!("{used} of {}", text::size(status.budget_bytes))],
            row!["snapshots", text::size(status.snapshot_bytes)],
        ];
        for user in &status.retained {
            let quota = user.quota_bytes.map(|quota| format!(", quota {}", text::size(quota)));
            let retained =
                format!("retain {}{}", text::size(user.bytes), quota.unwrap_or_default());
            rows.push(row![format!("  of {}", names.user(user.uid)), retained]);
        }
        rows.push(row!["snapshot limit", switch(status.limit_snapshots)]);
        rows.push(row!["browsing", switch(status.browsable)]);
        out.table(&[Left; 2], &rows)?;
    }
    out.flush()
}

/// Restores a path and reports the result. Fails if anything was skipped.
async fn restore(
    client: &Client,
    here: &[u8],
    path: &TreePath,
    source: restore_req::Source,
    destination: &Destination,
) -> Result<()> {
    let to = match &destination.to {
        Some(to) => Some(client.resolve(here, to).await?),
        None => None,
    };
    let reason = match source {
        restore_req::Source::Trash(_) => {
            "skipped: the name is taken, permission is denied, or more users could read it there"
        }
        _ => "skipped: permission denied, purged, or more users could read it there",
    };
    let (place, source) = (Some(path.place()), Some(source));
    let request = RestoreReq { user: None, place, to: to.as_ref().map(TreePath::place), source };
    let done = client.history().restore(request).await.map_err(history_failure)?;
    let (mut out, mut errors) = (Output::default(), ErrorReporter::new());
    let removed =
        if done.removed > 0 { format!(", {} removed", done.removed) } else { String::new() };
    out.line(&format!("{}: {} restored{removed}", to.as_ref().unwrap_or(path), done.restored))?;
    if !done.undo_snapshot.is_empty() {
        let (path, name) = (path.quoted_absolute(), dfs_core::text::quote(&done.undo_snapshot));
        let command = text::command(&format!("snapshot restore {path} {name}"));
        out.line(&format!("to undo this: {command}"))?;
    }
    let remarks = [
        (done.left_in_trash, "entries of other deletions stay in the trash"),
        (done.purged, "entries were purged and cannot be restored"),
        (done.without_owner, "entries now belong to you: only root can restore their owner"),
        (
            done.without_permissions,
            "entries lack their former group or permissions, which you may not set",
        ),
    ];
    for (count, remark) in remarks.into_iter().filter(|(count, _)| *count > 0) {
        out.line(&format!("{count} {remark}"))?;
    }
    out.flush()?;
    for path in &done.skipped_paths {
        errors.add(Failure::new(text::safe(&absolute(path)), reason))?;
    }
    let explained = done.left_of_others.saturating_add(done.skipped_paths.len() as u64);
    if let more @ 1.. = done.skipped.saturating_sub(explained) {
        errors.add(Failure::line(format!("{more} more entries were skipped")))?;
    }
    if let count @ 1.. = done.left_of_others {
        let left = Failure::new(path, format!("{count} entries of other users stay in the trash"));
        errors
            .add(left.hint("their owners, the user who removed them, or root can restore them"))?;
    }
    errors.end()
}
