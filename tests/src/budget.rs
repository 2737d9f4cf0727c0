//! Counts the RPCs that reach the server during a piece of work, by operation.

use crate::server::Server;
use std::collections::BTreeMap;

/// RPCs that no system call causes: session management, release of idle leases, inode number
/// preallocation, and file store registration and heartbeats. Requests for delegations depend on the
/// pace of earlier calls.
const BACKGROUND: &[&str] = &[
    "control",
    "establish",
    "reclaim",
    "reclaim_done",
    "close",
    "release",
    "reserve",
    "delegate",
    "getevents",
    "store_register",
    "store_beat",
    "store_add",
];

/// Calls by operation.
pub type Calls = BTreeMap<String, u64>;

/// Returns all calls since the server started, excluding background calls.
pub fn calls(server: &Server) -> Calls {
    parse(&server.metrics())
}

/// The same, from the text of a server's metrics.
pub fn parse(text: &str) -> Calls {
    let lines = text.lines().filter_map(|line| line.strip_prefix("dfs_rpc_total{op=\""));
    let counts = lines.filter_map(|line| {
        let (op, count) = line.split_once("\"} ")?;
        Some((op.to_owned(), count.trim().parse().ok()?))
    });
    counts.filter(|(op, _)| !BACKGROUND.contains(&op.as_str())).collect()
}

/// The calls that `work` caused.
pub fn of<T>(server: &Server, work: impl FnOnce() -> T) -> (T, Calls) {
    let before = calls(server);
    let value = work();
    (value, since(server, &before))
}

/// Returns the calls made since the snapshot `before`.
pub fn since(server: &Server, before: &Calls) -> Calls {
    let mut after = calls(server);
    for (op, count) in before {
        if let Some(now) = after.get_mut(op) {
            *now -= count;
        }
    }
    after.retain(|_, count| *count > 0);
    after
}

/// Returns the total number of calls.
pub fn total(calls: &Calls) -> u64 {
    calls.values().sum()
}

/// `[("create", 1)]` as calls, for comparisons.
pub fn exactly(calls: &[(&str, u64)]) -> Calls {
    calls.iter().map(|(op, count)| ((*op).to_owned(), *count)).collect()
}
