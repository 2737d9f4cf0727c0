//! Per-client statistics: calls, and bytes read and written.

use dfs_core::SessionId;
use dfs_proto::v1::{ClientTraffic, SessionInfo};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of tracked clients. Beyond that, all counters are reset.
const CLIENTS_MAX: usize = 4096;

/// The counters of one client.
#[derive(Debug, Default)]
pub struct Counts {
    calls: AtomicU64,
    read: AtomicU64,
    written: AtomicU64,
    totals: Arc<Totals>,
}

/// The bytes of all clients, including those that are no longer tracked.
#[derive(Debug, Default)]
struct Totals {
    read: AtomicU64,
    written: AtomicU64,
}

impl Counts {
    /// Counts a call.
    pub fn call(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts file data sent to the client.
    pub fn read(&self, bytes: u64) {
        self.read.fetch_add(bytes, Ordering::Relaxed);
        self.totals.read.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts file data received from the client.
    pub fn written(&self, bytes: u64) {
        self.written.fetch_add(bytes, Ordering::Relaxed);
        self.totals.written.fetch_add(bytes, Ordering::Relaxed);
    }

    fn to_wire(&self, sid: u64, client: String) -> ClientTraffic {
        ClientTraffic {
            sid,
            client,
            calls: self.calls.load(Ordering::Relaxed),
            read_bytes: self.read.load(Ordering::Relaxed),
            written_bytes: self.written.load(Ordering::Relaxed),
        }
    }
}

type Table<Who> = RwLock<HashMap<Who, Arc<Counts>>>;

/// The counts of all clients.
#[derive(Default)]
pub struct Traffic {
    sessions: Table<SessionId>,
    programs: Table<String>,
    totals: Arc<Totals>,
}

impl Traffic {
    /// The counters of a mount.
    pub fn session(&self, sid: SessionId) -> Arc<Counts> {
        counts_of(&self.sessions, &sid, &self.totals)
    }

    /// The counters of a path API client, by its description.
    pub fn program(&self, client: &str) -> Arc<Counts> {
        counts_of(&self.programs, &client.to_owned(), &self.totals)
    }

    /// The bytes that all clients have read and written since the start. They never decrease.
    pub fn totals(&self) -> (u64, u64) {
        (self.totals.read.load(Ordering::Relaxed), self.totals.written.load(Ordering::Relaxed))
    }

    /// All counters. Those of closed sessions are discarded.
    pub fn all(&self, sessions: &[SessionInfo]) -> Vec<ClientTraffic> {
        let client = |sid: &SessionId| sessions.iter().find(|session| session.sid == sid.0);
        let mut mounts = self.sessions.write();
        mounts.retain(|sid, _| client(sid).is_some());
        let programs = self.programs.read();
        let mounts = mounts.iter().filter_map(|(sid, counts)| {
            Some(counts.to_wire(sid.0, client(sid)?.description.clone()))
        });
        let programs = programs.iter().map(|(client, counts)| counts.to_wire(0, client.clone()));
        mounts.chain(programs).collect()
    }
}

fn counts_of<Who: Clone + Eq + Hash>(
    table: &Table<Who>,
    who: &Who,
    totals: &Arc<Totals>,
) -> Arc<Counts> {
    if let Some(counts) = table.read().get(who) {
        return counts.clone();
    }
    let mut table = table.write();
    if table.len() >= CLIENTS_MAX {
        table.clear();
    }
    let new = || Arc::new(Counts { totals: totals.clone(), ..Counts::default() });
    table.entry(who.clone()).or_insert_with(new).clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_kept_by_client_and_bounded() {
        let traffic = Traffic::default();
        traffic.session(SessionId(7)).call();
        traffic.session(SessionId(7)).written(5);
        traffic.session(SessionId(8)).call();
        traffic.program("dfs get").read(3);
        let sessions =
            [SessionInfo { sid: 7, description: "host:/mnt".into(), ..SessionInfo::default() }];
        let all = traffic.all(&sessions);
        let mount = ClientTraffic {
            sid: 7,
            client: "host:/mnt".into(),
            calls: 1,
            read_bytes: 0,
            written_bytes: 5,
        };
        let program =
            ClientTraffic { client: "dfs get".into(), read_bytes: 3, ..ClientTraffic::default() };
        assert_eq!(all, [mount, program]);
        for number in 0..10 * CLIENTS_MAX {
            traffic.program(&number.to_string()).call();
        }
        assert!(traffic.all(&[]).len() <= CLIENTS_MAX);
        assert_eq!(traffic.totals(), (3, 5));
    }
}
