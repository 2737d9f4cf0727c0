//! `dfs health`

use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::local;
use crate::mounts::{self, Mount};
use crate::output::{Align, Output, Table};
use crate::{row, text};
use clap::Args;
use dfs_proto::v1::{
    GrantInfo, HealthCheck, LockInfo, MountStatusRep, MountStatusReq, SessionInfo, StatusRep,
    StoresRep,
};
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Below this part of the disk, one in so many, too little space is left.
const SPACE_PART: u64 = 20;
/// A lock that was waited for so long may have been forgotten.
const LOCK_LONG: Duration = Duration::from_secs(60);

/// Work that is on this machine only for so long does not wait for its turn any more.
const UNSAVED_LONG: Duration = Duration::from_secs(60);

/// The result of a check that this command makes itself.
fn check(name: &str, ok: bool, found: String, hint: Option<&str>) -> HealthCheck {
    let (name, hint) = (name.into(), hint.unwrap_or_default().into());
    HealthCheck { name, ok, found, hint, paths: Vec::new() }
}

/// What the server says of itself.
#[derive(Default)]
struct Answers {
    after: Duration,
    status: StatusRep,
    /// The checks that the server makes itself; `None` from an earlier release.
    reported: Option<Vec<HealthCheck>>,
    /// The rest is shown to operators only.
    operator: bool,
    sessions: Vec<SessionInfo>,
    grants: Vec<GrantInfo>,
    locks: Vec<LockInfo>,
    /// Set if there are persistent locks.
    persistent: Option<HealthCheck>,
    stores: StoresRep,
}

/// `dfs health`
#[derive(Debug, Args)]
pub struct Health {
    /// Check the mount that has this path [default: that of the current directory, else all]
    pub path: Option<PathBuf>,
    #[command(flatten)]
    table: Table,
}

/// Checks a server, and the mounts that are meant. Fails if something is wrong, after it has said what.
/// `named`: the server that the user names.
pub async fn run(server: &str, args: &Health, named: Option<&str>) -> Result<()> {
    let mut mounts = mounts::meant(args.path.as_deref(), named);
    // Those of other users say nothing, and that is no fault of theirs.
    mounts.retain(|mount| args.path.is_some() || local::is_root() || mount.uid == local::user());
    let which = (args.path.as_deref(), named);
    let (server, must_answer) = mounts::server_beside(&mounts, server, which);
    let (answers, mounts) =
        tokio::join!(answers(server), mounts::ask_all(mounts.clone(), MountStatusReq {}));
    let mut checks = match answers {
        Err(_) if !must_answer => Vec::new(),
        Ok(answers) => checks(&answers),
        Err(Failure::Said(said)) => {
            let found = said.line().trim_start_matches("server ").to_owned();
            let hint = "see whether dfs-server runs, and its log; --server names another";
            vec![check("server", false, found, Some(hint))]
        }
        Err(other) => return Err(other),
    };
    checks.extend(mounts.iter().flat_map(|(mount, answer)| of_mount(mount, answer)));
    let mut out = Output::new();
    if args.table.json {
        out.json(&checks.iter().map(to_json).collect())?;
    } else {
        let mut rows = Vec::new();
        for c in &checks {
            let separator = if c.hint.is_empty() { "" } else { "; " };
            let text = format!("{}{separator}{}", c.found, c.hint);
            rows.push(row![
                if c.ok { "ok" } else { "FAILED" },
                &*c.name,
                out.name(text.as_bytes())
            ]);
            rows.extend(c.paths.iter().map(|path| row!["", "", out.name(path)]));
        }
        out.table(&[Align::Left; 3], &rows)?;
    }
    out.flush()?;
    if checks.iter().all(|check| check.ok) { Ok(()) } else { Err(Failure::Told) }
}

fn to_json(check: &HealthCheck) -> serde_json::Value {
    let HealthCheck { name, ok, found, hint, paths } = check;
    let paths: Vec<_> = paths.iter().map(|path| String::from_utf8_lossy(path)).collect();
    let hint = (!hint.is_empty()).then_some(hint);
    json!({"check": name, "ok": ok, "found": found, "hint": hint, "paths": paths})
}

async fn answers(server: &str) -> Result<Answers> {
    let client = Client::connect(server, "health").await?;
    let asked = Instant::now();
    let status = client.status().await?;
    let after = asked.elapsed();
    let reported = client.health().await?;
    let Some(sessions) = client.sessions_if_shown().await? else {
        return Ok(Answers { after, status, reported, ..Answers::default() });
    };
    Ok(Answers {
        after,
        status,
        reported,
        operator: true,
        sessions,
        grants: client.grants().await?,
        locks: client.locks().await?,
        persistent: Box::pin(super::locks::health_check(&client)).await,
        stores: client.stores().await.unwrap_or_default(),
    })
}

/// The file stores of a server of an earlier release, if it has any.
fn of_stores(stores: &StoresRep) -> Option<HealthCheck> {
    let count = stores.stores.len();
    let few = count < stores.planned as usize || stores.missing > 0;
    let found = format!("{count} of {} there, {} copies missing", stores.planned, stores.missing);
    let hint = few.then_some("`dfs stores` names those that are there");
    (count > 0 || stores.planned > 1).then(|| check("stores", !few, found, hint))
}

fn checks(answers: &Answers) -> Vec<HealthCheck> {
    let Answers { after, status, reported, operator, sessions, grants, locks, stores, .. } =
        answers;
    let (free, total) = (status.available_bytes, status.total_bytes);
    let away = sessions.iter().filter(|session| session.state != "active").count();
    let waiters: u32 = grants.iter().map(|grant| grant.waiters).sum();
    let waiting = locks.iter().filter(|lock| lock.waiting_ms.is_some()).count();
    let is_long = |ms: u64| Duration::from_millis(ms) >= LOCK_LONG;
    let long = locks.iter().filter(|lock| lock.waiting_ms.is_some_and(is_long)).count();
    let when = |is, hint| if is { Some(hint) } else { None };
    let full = free < total / SPACE_PART;
    let other = status.version != env!("CARGO_PKG_VERSION");
    let mut checks = vec![
        check(
            "server",
            true,
            format!("version {}, answers within {}", status.version, text::duration(*after)),
            when(
                other,
                concat!("this is dfs ", env!("CARGO_PKG_VERSION"), ": update the older one"),
            ),
        ),
        check(
            "access",
            true,
            if status.secured { "only who was invited" } else { "everybody who reaches it" }.into(),
            when(!status.secured, "for a trusted network; `dfs-server secure` changes that"),
        ),
        check(
            "changes",
            !status.recovering,
            if status.recovering { "waits for clients of before its start" } else { "taken" }
                .into(),
            when(status.recovering, "look again in 15 s: then it goes on without them"),
        ),
        check(
            "space",
            !full,
            format!("{} free of {}", text::size(free), text::size(total)),
            when(full, "`dfs du /` shows what takes it"),
        ),
    ];
    checks.extend(reported.clone().unwrap_or_else(|| Vec::from_iter(of_stores(stores))));
    if !operator {
        return checks;
    }
    checks.extend([
        check(
            "clients",
            true,
            format!("{} active, {away} away", sessions.len() - away),
            when(away > 0, "`dfs clients` names them; what they have not saved is on their disks"),
        ),
        check(
            "leases",
            true,
            format!("{} held, {waiters} waiting", grants.len()),
            when(waiters > 0, "`dfs leases` shows for whom"),
        ),
        check(
            "locks",
            true,
            format!("{} held, {waiting} waiting", locks.len() - waiting),
            when(long > 0, "some for over a minute: `dfs locks` shows for whom"),
        ),
    ]);
    checks.extend(answers.persistent.clone());
    checks
}

/// What is to be said of a mount: of each only what is worth a look.
fn of_mount(mount: &Mount, answer: &Result<MountStatusRep>) -> Vec<HealthCheck> {
    let at = text::shown(&mount.at);
    let status = match answer {
        Ok(status) => status,
        Err(failure) => {
            let hint = "root, and who mounted it, see more with `dfs status`";
            return vec![check("mount", false, failure.brief().to_owned(), Some(hint))];
        }
    };
    let found = match status.silent_ms {
        None => format!("{at}: its server answers"),
        Some(ms) => format!("{at}: heard of its server {} ago", text::millis(ms)),
    };
    let hint = "programs wait until it is back; `dfs why` names them";
    let away = status.silent_ms.is_some();
    let mut checks = vec![check("mount", !away, found, away.then_some(hint))];
    if !status.refusal.is_empty() {
        let found = format!("{at}: its server refuses it: {}", status.refusal);
        let hint = "log in again with `dfs login`; the mount then reconnects";
        checks = vec![check("mount", false, found, Some(hint))];
    }
    let (files, oldest) = (status.unsaved.len(), status.unsaved.first().map_or(0, |f| f.since_ms));
    let late = Duration::from_millis(oldest) >= UNSAVED_LONG;
    if late {
        let found = format!("{at}: {files} files for up to {}", text::millis(oldest));
        let hint =
            "`dfs status` names them and says why; leave the machine on until they are saved";
        checks.push(check("unsaved", false, found, Some(hint)));
    }
    if status.recovered > 0 {
        let found = format!("{at}: {} files could not be saved", status.recovered);
        let hint = "`dfs recovered ls` lists them; put them back, or drop them";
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

    fn answers() -> Answers {
        let version = env!("CARGO_PKG_VERSION").into();
        let (total_bytes, available_bytes) = (100, 50);
        let known = StatusRep { version, secured: true, ..StatusRep::default() };
        let status = StatusRep { total_bytes, available_bytes, ..known };
        let after = Duration::from_millis(3);
        Answers { after, status, operator: true, ..Answers::default() }
    }

    #[test]
    fn server_that_is_well_passes_without_a_word_of_advice() {
        let seen = checks(&answers());
        assert!(seen.iter().all(|check| check.ok && check.hint.is_empty()));
        // Others see less.
        assert_eq!(checks(&Answers { operator: false, ..answers() }), seen[..4]);
    }

    #[test]
    fn each_trouble_fails_or_says_where_to_look() {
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
    fn mount_is_well_until_work_is_old_or_lost_or_nobody_answers() {
        use crate::source::Source;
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
