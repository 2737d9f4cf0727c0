//! `dfs quota`

use crate::args::Table;
use clap::{Args, Subcommand};
use dfs_core::quota::{Limits, Usage};
use dfs_paths::client::{AccountNames, Client, history_failure};
use dfs_paths::failure::Result;
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::{row, text};
use dfs_proto::v1::{QuotaInfo, QuotasReq, SetQuotaReq, quota_info, set_quota_req};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ffi::OsString;

/// The wire form of no limit.
const NONE: u64 = u64::MAX;

/// `dfs quota`
#[derive(Debug, Args)]
pub struct Quota {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Limit a directory, user or group (administrators only)
    Set {
        #[command(flatten)]
        account: Account,
        #[command(flatten)]
        limits: NewLimits,
    },
    /// List the quotas and their usage
    List(Table),
    /// Remove both limits of a directory, user or group (administrators only)
    Remove(Account),
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Account {
    /// A directory, with everything below it
    path: Option<OsString>,
    /// The files of this user, by the server's name or by number
    #[arg(long)]
    user: Option<String>,
    /// The files of this group, by the server's name or by number
    #[arg(long)]
    group: Option<String>,
}

#[derive(Debug, Args)]
#[group(required = true)]
struct NewLimits {
    /// Most bytes, such as 10G, or none
    #[arg(long, value_parser = size_limit)]
    size: Option<u64>,
    /// Most files and directories, or none
    #[arg(long, value_name = "N", value_parser = count_limit)]
    inodes: Option<u64>,
}

/// Other systems read 0 as no limit, so it would block an account by mistake.
fn limit(typed: &str, parsed: Option<u64>, expected: &str) -> Result<u64, String> {
    match parsed {
        _ if typed == "none" => Ok(NONE),
        Some(limit) if limit != 0 && limit != NONE => Ok(limit),
        _ => Err(format!("expected {expected} above 0, or none")),
    }
}

fn size_limit(typed: &str) -> Result<u64, String> {
    limit(typed, dfs_core::size::parse(typed), "a size such as 500M or 10G")
}

fn count_limit(typed: &str) -> Result<u64, String> {
    limit(typed, typed.parse().ok(), "a whole number")
}

/// Runs a subcommand.
pub async fn run(client: &Client, here: &[u8], args: &Quota) -> Result<()> {
    let (account, bytes, inodes) = match &args.action {
        Action::List(table) => {
            let listed = client.history().list_quotas(QuotasReq::default()).await;
            return list(client, &listed.map_err(history_failure)?.quotas, *table).await;
        }
        Action::Set { account, limits } => (account, limits.size, limits.inodes),
        Action::Remove(account) => (account, Some(NONE), Some(NONE)),
    };
    use set_quota_req::Account::{Gid, Place, Uid};
    let account = match account {
        Account { path: Some(path), .. } => Some(Place(client.resolve(here, path).await?.place())),
        Account { user: Some(user), .. } => Some(Uid(client.uid_of(user).await?)),
        Account { group: Some(group), .. } => Some(Gid(client.gid_of(group).await?)),
        _ => None,
    };
    let set = client.history().set_quota(SetQuotaReq { user: None, account, bytes, inodes }).await;
    match &set.map_err(history_failure)?.quotas[..] {
        [] => Ok(()),
        quota => list(client, quota, Table { json: false }).await,
    }
}

fn to_json(quota: &QuotaInfo, names: &AccountNames) -> Value {
    let mut value = json!({
        "used_bytes": quota.used_bytes,
        "used_inodes": quota.used_inodes,
        "limit_bytes": quota.bytes,
        "limit_inodes": quota.inodes,
    });
    match &quota.account {
        Some(quota_info::Account::Path(path)) => {
            value["path"] = format!("/{}", String::from_utf8_lossy(path)).into()
        }
        Some(quota_info::Account::Uid(uid)) => {
            (value["uid"], value["user"]) = ((*uid).into(), names.user_name(*uid).into())
        }
        Some(quota_info::Account::Gid(gid)) => {
            (value["gid"], value["group"]) = ((*gid).into(), names.group_name(*gid).into())
        }
        None => {}
    }
    value
}

async fn list(client: &Client, quotas: &[QuotaInfo], table: Table) -> Result<()> {
    let (mut uids, mut gids) = (BTreeSet::new(), BTreeSet::new());
    for quota in quotas {
        match quota.account {
            Some(quota_info::Account::Uid(uid)) => _ = uids.insert(uid),
            Some(quota_info::Account::Gid(gid)) => _ = gids.insert(gid),
            _ => {}
        }
    }
    let (names, mut out) = (client.account_names(uids, gids).await, Output::default());
    if table.json {
        return out.json(&quotas.iter().map(|quota| to_json(quota, &names)).collect());
    }
    let mut rows = vec![row!["USED", "SIZE", "INODES", "LIMIT", "USE", "QUOTA"]];
    for quota in quotas {
        let account = match &quota.account {
            Some(quota_info::Account::Path(path)) => [b"/", &path[..]].concat(),
            Some(quota_info::Account::Uid(uid)) => format!("user {}", names.user(*uid)).into(),
            Some(quota_info::Account::Gid(gid)) => format!("group {}", names.group(*gid)).into(),
            None => continue,
        };
        let (bytes, inodes) = (quota.used_bytes.cast_signed(), quota.used_inodes.cast_signed());
        let limits = Limits { bytes: quota.bytes, inodes: quota.inodes };
        rows.push(row![
            text::size(quota.used_bytes),
            quota.bytes.map_or("none".into(), text::size),
            inodes.to_string(),
            quota.inodes.map_or("none".into(), |limit| limit.to_string()),
            format!("{}%", limits.percent(Usage { bytes, inodes, directories: 0 })),
            out.name(&account),
        ]);
    }
    out.table(&[Right, Right, Right, Right, Right, Left], &rows)?;
    out.flush()
}
