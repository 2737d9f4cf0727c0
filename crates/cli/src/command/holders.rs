//! `dfs leases` and `dfs locks`: list lease and lock holders by path.

use crate::args::Table;
use clap::Args;
use dfs_core::Ino;
use dfs_core::attr::Kind;
use dfs_core::sync::is_below;
use dfs_paths::client::{AccountNames, Client};
use dfs_paths::failure::Result;
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::{row, text};
use dfs_proto::json::{self, access};
use dfs_proto::v1::{GrantInfo, LockHolder, LockInfo, SessionInfo};
use std::collections::{BTreeSet, HashMap};
use std::ffi::OsString;

/// Maximum number of paths to look up. Further files are shown by inode number.
const NAMED_MAX: usize = 500;

/// `dfs leases` and `dfs locks`
#[derive(Debug, Args)]
pub struct ListArgs {
    /// List only this file or directory tree
    pub path: Option<OsString>,
    #[command(flatten)]
    pub(super) table: Table,
}

/// Lists leases.
pub async fn leases(client: &Client, here: &[u8], args: &ListArgs) -> Result<()> {
    let (table, mut grants) = (args.table, client.admin().grants().await?);
    let sessions = client.admin().sessions().await?;
    let holder = |sid| client_of(&sessions, sid);
    let paths = Paths::of(client, grants.iter().map(|grant| grant.ino)).await;
    let wanted = PathFilter::of(client, here, args).await?;
    grants.retain(|grant| wanted.matches(grant.ino, &paths));
    let mut out = Output::default();
    if table.json {
        let line = |info: &GrantInfo| {
            let mut line = json::lease(info, Some(&holder(info.sid)));
            line["path"] = paths.text(info.ino).into();
            line
        };
        return out.json(&grants.iter().map(line).collect());
    }
    let mut rows = vec![row!["ACCESS", "STATE", "WAITERS", "CLIENT", "FILE"]];
    for info in &grants {
        let write = info.grant.as_ref().is_some_and(|grant| grant.write);
        let access = match json::token_bytes(info) {
            Some((start, Some(last))) => format!("{} {start}-{last}", access(write)),
            Some((start, None)) => format!("{} {start}-", access(write)),
            None => access(write).to_owned(),
        };
        rows.push(row![
            access,
            info.state.as_str(),
            info.waiters.to_string(),
            out.name(holder(info.sid).as_bytes()),
            out.name(&paths.display(info.ino)),
        ]);
    }
    out.table(&[Left, Left, Right, Left, Left], &rows)?;
    out.flush()
}

/// Lists record locks and persistent locks, and optionally leases.
pub async fn locks(client: &Client, here: &[u8], args: &ListArgs, leases: bool) -> Result<()> {
    let wanted = PathFilter::of(client, here, args).await?;
    let file = if let PathFilter::File(ino) = wanted { Some(ino.0) } else { None };
    let (table, mut locks) = (args.table, client.admin().all_locks(file, leases).await?);
    let paths = Paths::of(client, locks.iter().map(|lock| lock.ino)).await;
    locks.retain(|lock| wanted.matches(lock.ino, &paths));
    let names = owner_names(client, locks.iter().flat_map(|lock| &lock.persistent)).await;
    let mut out = Output::default();
    if table.json {
        let line = |info: &LockInfo| {
            let mut line = json::lock(info);
            line["user"] = info.persistent.as_ref().and_then(|it| names.user_name(it.uid)).into();
            line["path"] = paths.text(info.ino).into();
            line
        };
        return out.json(&locks.iter().map(line).collect());
    }
    let mut rows = vec![row!["STATE", "ACCESS", "KIND", "BYTES", "PID", "CLIENT", "FILE"]];
    for info in &locks {
        let lock = info.as_record_lock();
        let client = info.persistent.as_ref().map_or(info.client.clone(), |it| owner(it, &names));
        let state = match info.waiting_ms {
            Some(ms) => format!("waits {}", text::millis(ms)),
            None => "held".to_owned(),
        };
        rows.push(row![
            state,
            access(lock.exclusive),
            info.kind_name(),
            bytes(lock.start, lock.end),
            info.lock.map_or("-".to_owned(), |lock| lock.pid.to_string()),
            out.name(client.as_bytes()),
            out.name(&paths.display(info.ino)),
        ]);
    }
    out.table(&[Left, Left, Left, Left, Right, Left, Left], &rows)?;
    out.flush()
}

/// Formats an inclusive byte range.
fn bytes(first: u64, last: u64) -> String {
    match (first, last) {
        (0, last) if last >= i64::MAX as u64 => "all".to_owned(),
        (first, last) if last >= i64::MAX as u64 => format!("{first}-"),
        (first, last) => format!("{first}-{last}"),
    }
}

/// The filter that the path argument selects.
enum PathFilter {
    All,
    File(Ino),
    /// Everything below a directory.
    Below(Vec<u8>),
}

impl PathFilter {
    async fn of(client: &Client, here: &[u8], args: &ListArgs) -> Result<PathFilter> {
        let Some(path) = &args.path else { return Ok(PathFilter::All) };
        let path = client.resolve(here, path).await?;
        let attr = client.stat(&path).await?.attr;
        Ok(match attr.kind {
            Kind::Directory => PathFilter::Below(path.absolute()[1..].to_vec()),
            _ => PathFilter::File(attr.ino),
        })
    }

    fn matches(&self, ino: u64, paths: &Paths) -> bool {
        match self {
            PathFilter::All => true,
            PathFilter::File(wanted) => wanted.0 == ino,
            PathFilter::Below(dir) => {
                dir.is_empty() || paths.0.get(&ino).is_some_and(|path| is_below(path, dir))
            }
        }
    }
}

/// The description of the client that has a session.
pub(super) fn client_of(sessions: &[SessionInfo], sid: u64) -> String {
    let session = sessions.iter().find(|session| session.sid == sid);
    session.map_or_else(|| format!("session {sid}"), |session| session.description.clone())
}

/// The client name and user that own a persistent lock.
pub(super) fn owner(holder: &LockHolder, names: &AccountNames) -> String {
    format!("{} (user {})", holder.client, names.user(holder.uid))
}

/// The names of the users that own these persistent locks.
pub(super) async fn owner_names(
    client: &Client,
    holders: impl IntoIterator<Item = &LockHolder>,
) -> AccountNames {
    client.user_names(holders.into_iter().map(|holder| holder.uid)).await
}

/// The paths of inodes that are visible to this user.
pub(super) struct Paths(HashMap<u64, Vec<u8>>);

impl Paths {
    pub(super) async fn of(client: &Client, inos: impl Iterator<Item = u64>) -> Paths {
        let distinct: BTreeSet<u64> = inos.collect();
        let inos: Vec<Ino> = distinct.into_iter().take(NAMED_MAX).map(Ino).collect();
        let names = match inos.is_empty() {
            true => Vec::new(),
            // If the lookup fails, fall back to inode numbers.
            false => client.names(inos).await.unwrap_or_default(),
        };
        Paths(names.into_iter().map(|entry| (entry.attr.ino.0, entry.path)).collect())
    }

    /// The path for JSON output.
    fn text(&self, ino: u64) -> Option<String> {
        let path = self.0.get(&ino)?;
        Some(format!("/{}", String::from_utf8_lossy(path)))
    }

    /// The path, or else the inode number, for table output.
    pub(super) fn display(&self, ino: u64) -> Vec<u8> {
        match self.0.get(&ino) {
            Some(path) => [b"/", path.as_slice()].concat(),
            None => format!("inode {ino}").into_bytes(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_range_is_formatted_inclusively() {
        assert_eq!(bytes(0, u64::MAX), "all");
        assert_eq!(bytes(0, i64::MAX as u64), "all");
        assert_eq!(bytes(100, i64::MAX as u64), "100-");
        assert_eq!(bytes(0, 9), "0-9");
    }
}
