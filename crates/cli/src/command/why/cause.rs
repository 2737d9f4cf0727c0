//! Determines what a blocked call is waiting for, from the state of its mount and the server.

use crate::command::holders::client_of;
use dfs_paths::text;
use dfs_proto::v1::{GrantInfo, LockInfo, SessionInfo, StoreWait, WaitingCall};
use std::fmt;

/// The server's state, as far as it can be queried.
#[derive(Clone, Debug)]
pub enum ServerState {
    /// The server does not reply.
    Unreachable {
        /// Its address.
        server: String,
        /// Milliseconds since its last reply, if the mount knows.
        ms: Option<u64>,
    },
    /// The server's sessions, leases and locks.
    Available {
        /// The session of the mount.
        session: u64,
        /// Whether the server is in its grace period.
        recovering: bool,
        /// Its clients.
        sessions: Vec<SessionInfo>,
        /// Leases.
        grants: Vec<GrantInfo>,
        /// Record locks.
        locks: Vec<LockInfo>,
        /// Inodes locked by path API clients, with the holder of each.
        path_api_locks: Vec<(u64, String)>,
    },
}

/// What a call waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The server is unreachable.
    Unreachable {
        /// Its address.
        server: String,
        /// Milliseconds since its last reply.
        ms: Option<u64>,
    },
    /// The server is in its grace period after a restart.
    Recovery,
    /// These clients hold a lease on the file.
    Lease(Vec<String>),
    /// These clients hold a conflicting lock.
    Lock(Vec<String>),
    /// These clients have not acknowledged an invalidation or a recall.
    Clients(Vec<String>),
    /// File data is on its way to or from file stores.
    Stores {
        /// Their addresses, as far as they are known.
        stores: Vec<String>,
        /// Why the last attempt failed; empty if none did.
        error: String,
    },
    /// The server or this machine is still processing the call.
    Reply,
}

/// Operations that may need exclusive access to a file.
const WRITES: [&str; 4] = ["open", "write", "setattr", "fallocate"];

/// Operations that wait for the data of their file.
const TRANSFERS: [&str; 6] = ["open", "read", "write", "flush", "release", "fsync"];
/// Operations that may wait until the data of other files is saved.
const SAVES: [&str; 7] = ["write", "flush", "fsync", "fsyncdir", "syncfs", "rename", "setattr"];

/// Replaces a cause with the file stores, if a transfer of the mount explains the wait better.
pub fn or_stores(cause: Cause, call: &WaitingCall, waits: &[StoreWait]) -> Cause {
    let (op, own) = (call.op.as_str(), waits.iter().find(|wait| wait.ino == call.ino));
    let failing = || waits.iter().find(|wait| !wait.error.is_empty());
    let wait = match cause {
        Cause::Reply => own.or_else(|| failing().filter(|_| SAVES.contains(&op))),
        Cause::Recovery | Cause::Clients(_) => {
            own.filter(|wait| !wait.error.is_empty() && TRANSFERS.contains(&op))
        }
        _ => None,
    };
    wait.map_or(cause, |it| Cause::Stores { stores: it.stores.clone(), error: it.error.clone() })
}

/// Determines what a call is waiting for.
pub fn cause(call: &WaitingCall, server_state: &ServerState) -> Cause {
    let (ours, recovering, sessions, grants, locks, path_api_locks) = match server_state {
        ServerState::Unreachable { server, ms } => {
            return Cause::Unreachable { server: server.clone(), ms: *ms };
        }
        ServerState::Available { session, recovering, sessions, grants, locks, path_api_locks } => {
            (*session, *recovering, sessions, grants, locks, path_api_locks)
        }
    };
    if call.op == "setlk" {
        let holders = lock_holders(call, ours, locks);
        if !holders.is_empty() {
            return Cause::Lock(holders);
        }
    }
    let client = |sid| client_of(sessions, sid);
    let holds =
        |grant: &&GrantInfo| grant.ino == call.ino && grant.sid != ours && grant.waiters > 0;
    let holders: Vec<String> = grants.iter().filter(holds).map(|grant| client(grant.sid)).collect();
    if !holders.is_empty() {
        return Cause::Lease(holders);
    }
    if WRITES.contains(&call.op.as_str()) {
        let of_file = path_api_locks.iter().filter(|(ino, _)| *ino == call.ino);
        let programs: Vec<String> = of_file.map(|(_, program)| program.clone()).collect();
        if !programs.is_empty() {
            return Cause::Lock(programs);
        }
    }
    if recovering {
        return Cause::Recovery;
    }
    let silent = sessions.iter().filter(|session| session.sid != ours && session.unacked > 0);
    match silent.map(|session| session.description.clone()).collect::<Vec<_>>() {
        silent if silent.is_empty() => Cause::Reply,
        silent => Cause::Clients(silent),
    }
}

/// The holders of the locks that block session `ours` on the call's file.
fn lock_holders(call: &WaitingCall, ours: u64, locks: &[LockInfo]) -> Vec<String> {
    let of_file = || locks.iter().filter(|info| info.ino == call.ino);
    let wanted: Vec<_> = of_file()
        .filter(|info| info.waiting_ms.is_some())
        .filter_map(|info| info.lock.filter(|lock| lock.sid == ours))
        .collect();
    let stands_in_the_way = |info: &&LockInfo| {
        let Some(held) = info.lock.filter(|_| info.waiting_ms.is_none()) else { return false };
        wanted.iter().any(|lock| {
            let is_other = (held.sid, held.owner) != (lock.sid, lock.owner);
            let overlap = held.start <= lock.end && lock.start <= held.end;
            is_other && overlap && (held.exclusive || lock.exclusive)
        })
    };
    let holder = |info: &LockInfo| {
        format!("process {} of {}", info.lock.unwrap_or_default().pid, info.client)
    };
    let mut holders: Vec<String> = of_file().filter(stands_in_the_way).map(holder).collect();
    holders.dedup();
    holders
}

impl Cause {
    /// The value of `waits_for` in JSON output.
    pub fn kind(&self) -> &'static str {
        match self {
            Cause::Unreachable { .. } => "server",
            Cause::Recovery => "recovery",
            Cause::Lease(_) => "lease",
            Cause::Lock(_) => "lock",
            Cause::Clients(_) => "client",
            Cause::Stores { .. } => "store",
            Cause::Reply => "answer",
        }
    }

    /// The server, stores or clients that the call is waiting for.
    pub fn blockers(&self) -> &[String] {
        match self {
            Cause::Unreachable { server, .. } => std::slice::from_ref(server),
            Cause::Lease(names) | Cause::Lock(names) | Cause::Clients(names) => names,
            Cause::Stores { stores, .. } => stores,
            Cause::Recovery | Cause::Reply => &[],
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holders = self.blockers().join(" and ");
        match self {
            Cause::Unreachable { ms: None, .. } => {
                write!(f, "for the server {holders}, which does not answer")
            }
            Cause::Unreachable { ms: Some(ms), .. } => {
                let time = text::millis(*ms);
                write!(f, "for the server {holders}, which has not answered for {time}")
            }
            Cause::Recovery => {
                f.write_str("for the server, which is waiting for clients to reconnect")
            }
            Cause::Lease(_) => write!(f, "for {holders} to release its lease"),
            Cause::Lock(_) => write!(f, "for {holders} to unlock it"),
            Cause::Clients(_) => write!(f, "for {holders} to answer the server"),
            Cause::Stores { stores, error } => {
                match stores.len() {
                    0 => f.write_str("for a file store")?,
                    1 => write!(f, "for the file store {holders}")?,
                    _ => write!(f, "for the file stores {holders}")?,
                }
                if error.is_empty() { Ok(()) } else { write!(f, " (last error: {error})") }
            }
            Cause::Reply => f.write_str("for a reply from the server, which is reachable"),
        }
    }
}

/// The verb phrase that describes a FUSE operation in the output. The path follows it.
pub fn describe_operation(op: &str) -> &str {
    match op {
        "open" => "opens",
        "create" | "mkdir" | "mknod" | "symlink" | "link" => "creates an entry in",
        "unlink" | "rmdir" => "removes an entry in",
        "rename" => "renames an entry in",
        "lookup" => "looks up a name in",
        "opendir" | "readdir" | "readdirplus" => "lists",
        "read" | "readlink" => "reads",
        "write" | "fallocate" => "writes",
        "flush" | "release" => "closes",
        "fsync" | "fsyncdir" => "syncs",
        "setattr" | "setxattr" | "removexattr" => "changes attributes of",
        "setlk" => "locks",
        _ => "accesses",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::v1::HeldLock;

    const OURS: u64 = 1;

    fn call(op: &str) -> WaitingCall {
        WaitingCall { op: op.into(), ino: 7, ..WaitingCall::default() }
    }

    fn session(sid: u64, unacked: u64) -> SessionInfo {
        SessionInfo { sid, unacked, description: format!("m{sid}"), ..SessionInfo::default() }
    }

    fn grant(ino: u64, sid: u64, waiters: u32) -> GrantInfo {
        GrantInfo { ino, sid, waiters, ..GrantInfo::default() }
    }

    fn lock(sid: u64, (start, end): (u64, u64), waiting_ms: Option<u64>) -> LockInfo {
        let lock = HeldLock { sid, pid: 40, exclusive: true, start, end, ..HeldLock::default() };
        LockInfo {
            ino: 7,
            lock: Some(lock),
            client: format!("m{sid}"),
            waiting_ms,
            ..LockInfo::default()
        }
    }

    fn found(op: &str, change: impl FnOnce(&mut ServerState)) -> Cause {
        let mut server_state = ServerState::Available {
            session: OURS,
            recovering: false,
            sessions: vec![session(OURS, 1), session(2, 0)],
            grants: vec![grant(7, OURS, 1), grant(8, 2, 1), grant(7, 2, 0)],
            locks: Vec::new(),
            path_api_locks: vec![(7, "backup".into())],
        };
        change(&mut server_state);
        cause(&call(op), &server_state)
    }

    #[test]
    fn call_waits_for_the_holder_of_its_file() {
        assert_eq!(found("open", |_| {}), Cause::Lock(vec!["backup".into()]));
        assert_eq!(found("read", |_| {}), Cause::Reply);
        let wanted = |server_state: &mut ServerState| {
            let ServerState::Available { grants, .. } = server_state else { return };
            grants.push(grant(7, 2, 1));
        };
        assert_eq!(found("open", wanted), Cause::Lease(vec!["m2".into()]));
        let silent = ServerState::Unreachable { server: "h:1".into(), ms: Some(12_000) };
        let text = cause(&call("open"), &silent).to_string();
        assert_eq!(text, "for the server h:1, which has not answered for 12 s");
    }

    #[test]
    fn call_waits_for_the_stores_of_its_file_or_of_a_save_that_fails() {
        let wait =
            |ino, error: &str| StoreWait { ino, stores: vec!["s:1".into()], error: error.into() };
        let text = |op, cause, wait| or_stores(cause, &call(op), &[wait]).to_string();
        assert_eq!(text("read", Cause::Reply, wait(7, "")), "for the file store s:1");
        let failing = "for the file store s:1 (last error: refused)";
        assert_eq!(text("rename", Cause::Reply, wait(8, "refused")), failing);
        assert_eq!(text("read", Cause::Recovery, wait(7, "refused")), failing);
        assert_eq!(text("lookup", Cause::Reply, wait(8, "refused")), Cause::Reply.to_string());
        let down = Cause::Unreachable { server: "h:1".into(), ms: None };
        assert_eq!(text("read", down.clone(), wait(7, "refused")), down.to_string());
    }

    #[test]
    fn call_waits_for_the_holder_of_an_overlapping_lock() {
        let locked = |held| {
            found("setlk", move |server_state| {
                let ServerState::Available { locks, .. } = server_state else { return };
                *locks = vec![lock(2, held, None), lock(OURS, (10, 20), Some(5))];
            })
        };
        assert_eq!(locked((20, 30)), Cause::Lock(vec!["process 40 of m2".into()]));
        assert_eq!(locked((21, 30)), Cause::Reply);
    }

    #[test]
    fn call_waits_for_clients_with_unacknowledged_messages() {
        let silent = |server_state: &mut ServerState| {
            let ServerState::Available { sessions, .. } = server_state else { return };
            sessions.push(session(3, 2));
        };
        // A lookup can wait too: another client may have had exclusive use of the directory.
        for op in ["unlink", "lookup"] {
            assert_eq!(found(op, silent), Cause::Clients(vec!["m3".into()]), "{op}");
        }
        let recovers = |server_state: &mut ServerState| {
            let ServerState::Available { recovering, .. } = server_state else { return };
            *recovering = true;
        };
        assert_eq!(found("unlink", recovers), Cause::Recovery);
    }
}
