//! `dfs health`

use crate::args::Table;
use crate::mount_request::request_all;
use crate::same_server::{select_mounts, server_to_query};
use clap::Args;
use dfs_paths::client::Client;
use dfs_paths::failure::{Failure, Result};
use dfs_paths::mounts::Mount;
use dfs_paths::output::{Left, Output};
use dfs_paths::{local, row, text};
use dfs_proto::health::{check, of_status};
use dfs_proto::json;
use dfs_proto::v1::{
    GrantInfo, HealthCheck, LockInfo, MountStatusRep, MountStatusReq, ProbeStoresRep,
    ProbeStoresReq, SessionInfo, StatusRep, StoresRep,
};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A wait this long suggests that the lock was never released.
const LOCK_WAIT_THRESHOLD: Duration = Duration::from_secs(60);

/// Data that stays unsaved this long is stuck, not just queued for write-back.
const UNSAVED_AGE_THRESHOLD: Duration = Duration::from_secs(60);

/// A status that takes longer may be waiting for the database.
const STATUS_WAIT: Duration = Duration::from_secs(3);

/// The server's replies to the health queries.
#[derive(Default)]
struct Replies {
    latency: Duration,
    status: StatusRep,
    /// The checks that the server makes itself; `None` from an earlier release.
    reported: Option<Vec<HealthCheck>>,
    /// Whether the user is an operator. The fields below are filled only for operators.
    operator: bool,
    sessions: Vec<SessionInfo>,
    grants: Vec<GrantInfo>,
    locks: Vec<LockInfo>,
    /// Set if there are persistent locks.
    persistent: Option<HealthCheck>,
    stores: StoresRep,
    /// The failed checks of a server that cannot report its status. Nothing else is filled then.
    obstacles: Vec<HealthCheck>,
}

/// `dfs health`
#[derive(Debug, Args)]
pub struct Health {
    /// Check the mount that contains this path [default: the current directory's mount, or all]
    pub path: Option<PathBuf>,
    #[command(flatten)]
    table: Table,
}

/// Checks a server, the selected mounts and their servers, and fails if a check failed.
/// `named` is the server that the user specified, if any.
pub async fn run(server: &str, args: &Health, named: Option<&str>) -> Result<()> {
    let mut mounts = Box::pin(select_mounts(args.path.as_deref(), named)).await;
    // Other users' mounts refuse the query, which is not a failure.
    mounts.retain(|mount| args.path.is_some() || local::is_root() || mount.uid == local::user());
    let (server, must_answer) =
        Box::pin(server_to_query(&mounts, server, args.path.as_deref(), named)).await;
    let others = mounts.iter().map(|mount| mount.source.server.as_str());
    let others = BTreeSet::from_iter(others.filter(|other| named.is_none() && *other != server));
    let (replies, of_others, (of_mounts, probes)) = tokio::join!(
        query(server),
        join_all(others.iter().map(|other| Box::pin(query(other)))),
        Box::pin(check_mounts(mounts.clone()))
    );
    let mut seen = BTreeSet::from_iter(replies.as_ref().map(|it| it.status.file_system_id));
    let mut checks = match replies {
        Err(_) if !must_answer => Vec::new(),
        Ok(replies) => checks(&replies),
        Err(failure @ Failure::Message(_)) => {
            let found = failure.brief().trim_start_matches("server ").to_owned();
            let hint = "check that dfs-server is running and read its log, or use --server";
            vec![check("server", false, found, Some(hint))]
        }
        Err(other) => return Err(other),
    };
    for (other, replies) in others.into_iter().zip(of_others) {
        // Two addresses of one file system are reported once. An earlier release reports no ID.
        let id = replies.as_ref().map_or(0, |it| it.status.file_system_id);
        if id == 0 || seen.insert(id) {
            checks.extend(of_mounted_server(other, &replies));
        }
    }
    let stores = Vec::from_iter(checks.iter().filter(|check| check.name == "stores").cloned());
    checks.extend(of_mounts);
    checks.extend(probes.iter().filter_map(|(at, it)| of_store_access(at, it, &stores)));
    let mut out = Output::default();
    if args.table.json {
        out.json(&checks.iter().map(json::health_check).collect())?;
    } else {
        let mut rows = Vec::new();
        for c in &checks {
            let separator = if c.hint.is_empty() { "" } else { "; " };
            let text = format!("{}{separator}{}", c.found, c.hint);
            let passed = if c.warning { "warning" } else { "ok" };
            let state = if c.ok { passed } else { "FAILED" };
            rows.push(row![state, &*c.name, out.name(text.as_bytes())]);
            rows.extend(c.paths.iter().map(|path| row!["", "", out.name(path)]));
        }
        out.table(&[Left; 3], &rows)?;
    }
    out.flush()?;
    if checks.iter().all(|check| check.ok) { Ok(()) } else { Err(Failure::Reported) }
}

/// The checks of a mount's server, beginning with its address. The caller may have no login for
/// it, and the mount's own check reports an outage, so a failed query is only a warning.
fn of_mounted_server(server: &str, replies: &Result<Replies>) -> Vec<HealthCheck> {
    let mut found = match replies {
        Ok(replies) => checks(replies),
        Err(failure) => {
            let found = format!("not checked: {}", failure.brief());
            return vec![HealthCheck { warning: true, ..check("server", true, found, None) }];
        }
    };
    if let Some(first) = found.first_mut() {
        first.found = format!("{server}: {}", first.found);
    }
    found
}

/// The checks of these mounts, and their probes of the file stores.
async fn check_mounts(mounts: Vec<Mount>) -> (Vec<HealthCheck>, Vec<(Mount, ProbeStoresRep)>) {
    let (mut checks, mut connected) = (Vec::new(), Vec::new());
    for (mount, answer) in request_all(mounts, MountStatusReq {}).await {
        checks.extend(of_mount(&mount, &answer));
        let is_connected = answer.is_ok_and(|it| it.silent_ms.is_none() && it.refusal.is_empty());
        connected.extend(is_connected.then_some(mount));
    }
    // A probe fails with a daemon of an earlier release, or for a cause that another check reports.
    let probes = request_all(connected, ProbeStoresReq {}).await.into_iter();
    (checks, probes.filter_map(|(mount, answer)| Some((mount, answer.ok()?))).collect())
}

/// Checks the path from a mount to the file stores, if it uses any. `stores` are the servers' own
/// checks, which already report the stores that are down for everyone.
fn of_store_access(
    mount: &Mount,
    probes: &ProbeStoresRep,
    stores: &[HealthCheck],
) -> Option<HealthCheck> {
    let reported = stores.iter().flat_map(|check| check.found.split([' ', ',', ';']));
    let is_reported = |store: &&str| reported.clone().any(|word| word == *store);
    let silent = probes.unreachable.iter().map(String::as_str).filter(|it| !is_reported(it));
    let (at, silent) = (text::shown(&mount.at), Vec::from_iter(silent).join(", "));
    if silent.is_empty() {
        let found = format!("{at}: reaches every working file store");
        return (probes.probed > 0).then(|| check("store-access", true, found, None));
    }
    let found = format!("{at}: no answer from the file store {silent}");
    if stores.is_empty() {
        let hint = "check that the store is running, the firewall and the store's --advertise";
        return Some(check("store-access", false, found, Some(hint)));
    }
    let hint = "the name server reaches it and relays data as needed, which is slower; check the \
                firewall and the store's --advertise";
    Some(HealthCheck { warning: true, ..check("store-access", true, found, Some(hint)) })
}

/// Whether a check has found that requests for metadata may hang.
pub(super) fn blocks_queries(check: &HealthCheck) -> bool {
    !check.ok && ["metadata", "commits", "disk"].contains(&check.name.as_str())
}

async fn query(server: &str) -> Result<Replies> {
    let client = Client::connect(server, "health").await?;
    let (asked, admin) = (Instant::now(), client.admin());
    let mut status = Box::pin(admin.status());
    let status = loop {
        let failure = match tokio::time::timeout(STATUS_WAIT, &mut status).await {
            Ok(Ok(status)) => break status,
            Ok(Err(failure)) => Some(failure),
            Err(_) => None,
        };
        let obstacles = admin.obstacles().await.unwrap_or_default();
        if obstacles.iter().any(blocks_queries) {
            return Ok(Replies { obstacles, ..Replies::default() });
        }
        failure.map_or(Ok(()), Err)?;
    };
    let latency = asked.elapsed();
    let reported = client.admin().health().await?;
    let is_blocked = reported.iter().flatten().any(blocks_queries);
    let sessions = if is_blocked { None } else { admin.sessions_if_permitted().await? };
    let Some(sessions) = sessions else {
        return Ok(Replies { latency, status, reported, ..Replies::default() });
    };
    Ok(Replies {
        latency,
        status,
        reported,
        operator: true,
        sessions,
        grants: client.admin().grants().await?,
        locks: client.admin().locks().await?,
        obstacles: Vec::new(),
        persistent: Box::pin(super::locks::health_check(&client)).await,
        stores: client.admin().stores().await.unwrap_or_default(),
    })
}

/// Checks the file stores of a server of an earlier release, if it has any.
fn of_stores(stores: &StoresRep) -> Option<HealthCheck> {
    let count = stores.stores.len();
    let few = count < stores.planned as usize || stores.missing > 0;
    let found =
        format!("{count} of {} online, {} replicas missing", stores.planned, stores.missing);
    let hint = few.then_some("`dfs stores` lists the online stores");
    (count > 0 || stores.planned > 1).then(|| check("stores", !few, found, hint))
}

fn checks(replies: &Replies) -> Vec<HealthCheck> {
    if !replies.obstacles.is_empty() {
        return replies.obstacles.clone();
    }
    let Replies { latency, status, reported, operator, sessions, grants, locks, stores, .. } =
        replies;
    let unreachable = sessions.iter().filter(|session| session.state != "active").count();
    let waiters: u32 = grants.iter().map(|grant| grant.waiters).sum();
    let waiting = locks.iter().filter(|lock| lock.waiting_ms.is_some()).count();
    let is_long = |ms: u64| Duration::from_millis(ms) >= LOCK_WAIT_THRESHOLD;
    let long = locks.iter().filter(|lock| lock.waiting_ms.is_some_and(is_long)).count();
    let other = status.version != env!("CARGO_PKG_VERSION");
    let found = format!("version {}, replied in {}", status.version, text::duration(*latency));
    let hint = concat!("this is dfs ", env!("CARGO_PKG_VERSION"), ": update the older one");
    let mut checks = vec![check("server", true, found, other.then_some(hint))];
    checks.extend(of_status(status));
    checks.extend(reported.clone().unwrap_or_else(|| Vec::from_iter(of_stores(stores))));
    if !operator {
        return checks;
    }
    let found = format!("{} active, {unreachable} unreachable", sessions.len() - unreachable);
    let hint = "`dfs clients` lists them; their unsaved data is on their local disks";
    checks.push(check("clients", true, found, (unreachable > 0).then_some(hint)));
    let found = format!("{} held, {waiters} waiting", grants.len());
    let hint = "`dfs leases` shows the holders";
    checks.push(check("leases", true, found, (waiters > 0).then_some(hint)));
    let found = format!("{} held, {waiting} waiting", locks.len() - waiting);
    let hint = "some for over a minute: `dfs locks` shows the holders";
    checks.push(check("locks", true, found, (long > 0).then_some(hint)));
    checks.extend(replies.persistent.clone());
    checks
}

/// Checks a mount. Apart from reachability, only problems are reported.
fn of_mount(mount: &Mount, answer: &Result<MountStatusRep>) -> Vec<HealthCheck> {
    let at = text::shown(&mount.at);
    let status = match answer {
        Ok(status) => status,
        Err(failure) => {
            let hint = "run `dfs status` as root or as the user who mounted it";
            return vec![check("mount", false, failure.brief().to_owned(), Some(hint))];
        }
    };
    let found = match status.silent_ms {
        None => format!("{at}: connected to the server"),
        Some(ms) => format!("{at}: no reply from the server for {}", text::millis(ms)),
    };
    let hint = "processes block until it is back; `dfs why` lists them";
    let unreachable = status.silent_ms.is_some();
    let mut checks = vec![check("mount", !unreachable, found, unreachable.then_some(hint))];
    if !status.refusal.is_empty() {
        let found = format!("{at}: the server refuses this mount: {}", status.refusal);
        let hint = "if its login has ended, run `dfs login`; the mount reconnects by itself";
        checks = vec![check("mount", false, found, Some(hint))];
    }
    let count = |n: u64| if n == 1 { "1 file".into() } else { format!("{n} files") };
    let (files, oldest) = (status.unsaved.len(), status.unsaved.first().map_or(0, |f| f.since_ms));
    let late = Duration::from_millis(oldest) >= UNSAVED_AGE_THRESHOLD;
    if late {
        let found =
            format!("{at}: {} unsaved for up to {}", count(files as u64), text::millis(oldest));
        let hint = "`dfs status` lists them with the cause; keep this machine running until they are saved";
        checks.push(check("unsaved", false, found, Some(hint)));
    }
    if status.recovered > 0 {
        let found = format!("{at}: {} could not be saved", count(status.recovered.into()));
        let hint = "`dfs recovered ls` lists them; apply or drop each one";
        checks.push(check("recovery", false, found, Some(hint)));
    }
    if !status.cache_failure.is_empty() {
        let found = format!("{at}: the cache cannot be used: {}", status.cache_failure);
        let hint = "reads bypass it and writes fail; repair its disk, or mount with cache=DIR";
        checks.push(check("cache", false, found, Some(hint)));
    } else if let Some(ms) = status.cache_recreated_ms {
        let found = format!("{at}: the cache was lost and recreated {} ago", text::millis(ms));
        let hint = "do not remove the cache directory: it also holds unsaved and recovered files";
        checks.push(check("cache", true, found, Some(hint)));
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers() -> Replies {
        let version = env!("CARGO_PKG_VERSION").into();
        let (total_bytes, available_bytes) = (100, 50);
        let known = StatusRep { version, secured: true, ..StatusRep::default() };
        let status = StatusRep { total_bytes, available_bytes, ..known };
        let latency = Duration::from_millis(3);
        Replies { latency, status, operator: true, ..Replies::default() }
    }

    #[test]
    fn healthy_server_passes_without_hints() {
        let seen = checks(&answers());
        assert!(seen.iter().all(|check| check.ok && check.hint.is_empty()));
        // A user who is not an operator sees fewer checks.
        assert_eq!(checks(&Replies { operator: false, ..answers() }), seen[..4]);
    }

    #[test]
    fn each_problem_fails_or_gives_a_hint() {
        let mut sick = answers();
        sick.status.available_bytes = 4;
        sick.status.secured = false;
        sick.status.recovering = true;
        sick.sessions.push(SessionInfo { state: "courtesy".into(), ..SessionInfo::default() });
        sick.grants.push(GrantInfo { waiters: 2, ..GrantInfo::default() });
        sick.locks.push(LockInfo { waiting_ms: Some(60_000), ..LockInfo::default() });
        let found: Vec<_> =
            checks(&sick).iter().map(|check| (check.ok, !check.hint.is_empty())).collect();
        let (well, look, failed) = ((true, false), (true, true), (false, true));
        assert_eq!(found, [well, look, failed, failed, look, look, look]);
    }

    #[test]
    fn mount_fails_on_old_unsaved_data_recovered_files_or_no_reply() {
        use dfs_paths::address::Source;
        use dfs_proto::v1::UnsavedFile;
        let source = Source { server: "h:7440".into(), here: vec![] };
        let (at, root, device) = ("/mnt".into(), "/".into(), "0:40".into());
        let mount = Mount { at, root, source, device, uid: 0 };
        let verdict = |status| {
            let checks = of_mount(&mount, &Ok(status));
            checks
                .iter()
                .map(|c| format!("{} {} {}", c.name, c.ok, !c.hint.is_empty()))
                .collect::<Vec<_>>()
        };
        let since = |since_ms| {
            let unsaved = vec![UnsavedFile { since_ms, ..UnsavedFile::default() }];
            MountStatusRep { unsaved, ..MountStatusRep::default() }
        };
        assert_eq!(verdict(since(59_999)), ["mount true false"]);
        assert_eq!(verdict(since(60_000)), ["mount true false", "unsaved false true"]);
        let lost = MountStatusRep { recovered: 1, silent_ms: Some(1), ..since(0) };
        assert_eq!(verdict(lost), ["mount false true", "recovery false true"]);
        let silent = of_mount(&mount, &Err(Failure::new("/mnt", "is stopped")));
        assert_eq!((silent[0].ok, silent[0].found.as_str()), (false, "/mnt: is stopped"));
    }
}
