//! `dfs why`: shows what blocked processes are waiting for, and which client holds it.

mod cause;
mod process;

use crate::args::Table;
use crate::mount_request::request_all;
use crate::same_server::select_mounts;
use cause::{Cause, ServerState};
use clap::Args;
use dfs_paths::client::{AccountNames, Client};
use dfs_paths::failure::{ErrorReporter, Failure, Result};
use dfs_paths::mounts::{self, Mount};
use dfs_paths::output::Output;
use dfs_paths::text;
use dfs_proto::v1::{HealthCheck, LockHolder, WaitingCall, WaitingRep, WaitingReq};
use process::Process;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

/// Shorter waits are shown only if the user names that process or file.
const WAIT_THRESHOLD_MS: u64 = 1000;
/// The time for the queries about other clients, if the server has reported an obstacle.
const BLOCKED_QUERY_WAIT: Duration = Duration::from_secs(3);

/// `dfs why`
#[derive(Debug, Args)]
pub struct Why {
    /// Process ID, file or directory tree [default: all calls blocked for more than a second]
    #[arg(value_name = "PID|PATH")]
    pub about: Option<PathBuf>,
    #[command(flatten)]
    table: Table,
}

/// The subject of the query.
enum Subject<'a> {
    Everything,
    Process(u32),
    Path(PathBuf, &'a Path),
}

/// A blocked call.
struct BlockedCall {
    process: Process,
    call: WaitingCall,
    path: Option<PathBuf>,
    cause: Cause,
    /// The server's failed health checks that may explain the wait.
    obstacles: Vec<HealthCheck>,
    /// The persistent locks that the call waits for.
    persistent: Vec<LockHolder>,
    /// The names of their users.
    names: AccountNames,
}

/// Reports blocked processes. `named` is the server that the user specified, if any.
pub async fn run(args: &Why, named: Option<&str>) -> Result<()> {
    let about = match args.about.as_deref() {
        None => Subject::Everything,
        Some(text) => match text.to_str().and_then(|text| text.parse().ok()) {
            Some(pid) => Subject::Process(pid),
            None => Subject::Path(dfs_paths::path::lexical(&mounts::current_dir(), text), text),
        },
    };
    let mounts = match &about {
        Subject::Everything => Box::pin(select_mounts(None, named)).await,
        // A process can block on any mount, regardless of the current directory.
        Subject::Process(_) => mounts::all_mounts(),
        Subject::Path(_, path) => mounts::select(Some(path), named),
    };
    if let (Subject::Path(_, path), []) = (&about, &mounts[..]) {
        return Err(Failure::new(text::shown(path), "not in a dfs mount"));
    }
    let mut errors = ErrorReporter::new();
    let mut blocked = Vec::new();
    for (mount, answer) in request_all(mounts, WaitingReq {}).await {
        match answer {
            Ok(waiting) => blocked.extend(of_mount(&mount, waiting, &about).await),
            Err(failure) => errors.add(failure)?,
        }
    }
    blocked.sort_by_key(|blocked| std::cmp::Reverse(blocked.call.since_ms));
    print(&blocked, &about, args.table)?;
    errors.end()
}

async fn of_mount(mount: &Mount, waiting: WaitingRep, about: &Subject<'_>) -> Vec<BlockedCall> {
    let mut blocked = Vec::new();
    for call in waiting.calls {
        let (process, path) = (Process::of_thread(call.tid), mount.local_path(&call.path));
        let is_meant = match about {
            Subject::Everything => call.since_ms >= WAIT_THRESHOLD_MS,
            Subject::Process(pid) => process.pid == *pid || call.tid == *pid,
            Subject::Path(asked, _) => path.as_ref().is_some_and(|path| path.starts_with(asked)),
        };
        if is_meant {
            blocked.push((process, call, path));
        }
    }
    if blocked.is_empty() {
        return Vec::new();
    }
    let inos = blocked.iter().map(|(_, call, _)| call.ino).collect();
    let (server_state, obstacles) =
        query_server(mount, waiting.session, waiting.silent_ms, inos).await;
    let names = Box::pin(lock_owners(mount, &server_state)).await;
    let with_cause = |(process, call, path)| {
        let cause = cause::cause(&call, &server_state);
        let cause = cause::or_stores(cause, &call, &waiting.store_waits);
        let is_server = matches!(cause, Cause::Reply | Cause::Recovery | Cause::Stores { .. });
        let obstacles = if is_server { obstacles.clone() } else { Vec::new() };
        let persistent = persistent_locks(&call, &cause, &server_state);
        BlockedCall { cause, obstacles, persistent, names: names.clone(), process, call, path }
    };
    blocked.into_iter().map(with_cause).collect()
}

/// The names of the users that own persistent locks.
async fn lock_owners(mount: &Mount, server_state: &ServerState) -> AccountNames {
    if let ServerState::Available { locks, .. } = server_state
        && locks.iter().any(|lock| lock.persistent.is_some())
        && let Ok(client) = Client::connect(&mount.source.server, "why").await
    {
        let holders = locks.iter().flat_map(|lock| &lock.persistent);
        return super::holders::owner_names(&client, holders).await;
    }
    AccountNames::default()
}

/// The persistent locks that a call waits for. Record lock requests never wait for them.
fn persistent_locks(
    call: &WaitingCall,
    cause: &Cause,
    server_state: &ServerState,
) -> Vec<LockHolder> {
    match (cause, server_state) {
        (Cause::Lock(_), ServerState::Available { locks, .. }) if call.op != "setlk" => {
            let of_file = locks.iter().filter(|lock| lock.ino == call.ino);
            of_file.filter_map(|lock| lock.persistent.clone()).collect()
        }
        _ => Vec::new(),
    }
}

/// Queries the server, unless the mount already knows that it is unreachable. Also returns the
/// failed health checks that can block a call.
async fn query_server(
    mount: &Mount,
    session: u64,
    silent_ms: Option<u64>,
    inos: BTreeSet<u64>,
) -> (ServerState, Vec<HealthCheck>) {
    let server = &mount.source.server;
    let silent = |ms| (ServerState::Unreachable { server: server.clone(), ms }, Vec::new());
    if silent_ms.is_some() {
        return silent(silent_ms);
    }
    let Ok(client) = Client::connect(server, "why").await else { return silent(None) };
    let obstacles = client.admin().obstacles().await.unwrap_or_default();
    let state = Box::pin(query_holders(&client, session, inos));
    if obstacles.is_empty() {
        return state.await.map_or_else(|_| silent(None), |state| (state, obstacles));
    }
    // The obstacle may block these queries too.
    let state = timeout(BLOCKED_QUERY_WAIT, state).await.ok().and_then(Result::ok);
    let (recovering, sessions, grants, locks, path_api_locks) = Default::default();
    let unknown =
        ServerState::Available { session, recovering, sessions, grants, locks, path_api_locks };
    (state.unwrap_or(unknown), obstacles)
}

async fn query_holders(client: &Client, session: u64, inos: BTreeSet<u64>) -> Result<ServerState> {
    let recovering = client.admin().status().await?.recovering;
    // Only operators may see other clients. A refusal is not an outage.
    let (mut path_api_locks, mut locks) = (Vec::new(), Vec::new());
    for ino in inos {
        // An earlier server lists the record locks of all files, and no persistent locks.
        let blockers = client.admin().all_locks(Some(ino), false).await.unwrap_or_default();
        locks.extend(blockers.into_iter().filter(|lock| lock.ino == ino));
        let programs = client.admin().lockers(ino).await;
        path_api_locks.extend(programs.into_iter().map(|program| (ino, program)));
    }
    let sessions = client.admin().sessions().await.unwrap_or_default();
    let grants = client.admin().grants().await.unwrap_or_default();
    Ok(ServerState::Available { session, recovering, sessions, grants, locks, path_api_locks })
}

fn print(blocked: &[BlockedCall], about: &Subject<'_>, table: Table) -> Result<()> {
    let mut out = Output::default();
    if table.json {
        return out.json(&blocked.iter().map(BlockedCall::json).collect());
    }
    for one in blocked {
        let path = match &one.path {
            Some(path) => out.name(path.as_os_str().as_bytes()).into_owned(),
            None => format!("inode {}", one.call.ino).into_bytes(),
        };
        let cause = out.name(one.text().as_bytes()).into_owned();
        let process = out.name(one.process.to_string().as_bytes()).into_owned();
        let does = format!(" {} ", cause::describe_operation(&one.call.op)).into_bytes();
        let waits = format!(": waits {} ", text::millis(one.call.since_ms)).into_bytes();
        out.name_line(&[process, does, path, waits, cause].concat())?;
    }
    if blocked.is_empty() {
        out.line(&match about {
            Subject::Everything => "no program waits for a mount".to_owned(),
            Subject::Process(pid) => {
                format!("{} does not wait for a mount", Process::of_thread(*pid))
            }
            Subject::Path(_, path) => format!("nobody waits for {}", text::shown(path)),
        })?;
    }
    out.flush()
}

impl BlockedCall {
    fn text(&self) -> String {
        let locks = self
            .persistent
            .iter()
            .map(|lock| format!("; {}", super::locks::describe(lock, &self.names)));
        let checks = self.obstacles.iter().map(|it| format!("; {}: {}", it.name, it.found));
        format!("{}{}", self.cause, locks.chain(checks).collect::<String>())
    }

    fn json(&self) -> Value {
        let locks = self.persistent.iter().map(|lock| super::locks::to_json(lock, &self.names));
        json!({
            "pid": self.process.pid,
            "thread": self.call.tid,
            "program": self.process.name,
            "operation": self.call.op,
            "path": self.path.as_ref().map(|path| path.to_string_lossy()),
            "inode": self.call.ino,
            "since_ms": self.call.since_ms,
            "waits_for": self.cause.kind(),
            "whom": self.cause.blockers(),
            "text": self.text(),
            "failed_checks": self.obstacles.iter().map(dfs_proto::json::health_check).collect::<Value>(),
            "persistent_locks": locks.collect::<Value>(),
        })
    }
}
