//! Invariants that span client and server, checked after each event (`docs/internals/protocol.md` 10).

use crate::history::LogicalTime;
use dfs_client::vfs::Vfs;
use dfs_core::callback::Key;
use dfs_core::{Seq, SessionId};
use dfs_server::nameserver::NameServer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The interval between checks while there are no events and only time passes.
const EVERY: Duration = Duration::from_millis(100);

/// The processes that are running. They end with their machines.
#[derive(Default)]
pub struct LiveProcesses {
    server: RefCell<Weak<NameServer>>,
    mounts: RefCell<BTreeMap<String, Weak<Vfs>>>,
    /// The time of the last check, and the last event before it.
    looked: Cell<(Duration, LogicalTime)>,
}

impl LiveProcesses {
    /// Registers a server that has started.
    pub fn serves(&self, server: &Arc<NameServer>) {
        *self.server.borrow_mut() = Arc::downgrade(server);
    }

    /// Registers a client that has started.
    pub fn mounts(&self, machine: &str, vfs: &Arc<Vfs>) {
        self.mounts.borrow_mut().insert(machine.to_owned(), Arc::downgrade(vfs));
    }

    /// Describes a violated invariant. Checks only if an event has occurred, or `EVERY` has passed,
    /// since the last check.
    pub fn broken(&self, now: Duration, event: LogicalTime) -> Option<String> {
        let (at, seen) = self.looked.get();
        if event == seen && now < at + EVERY {
            return None;
        }
        self.looked.set((now, event));
        let server = self.server.borrow().upgrade()?;
        self.mounts.borrow().iter().find_map(|(machine, vfs)| {
            let vfs = vfs.upgrade()?;
            let stranded = |ino| format!("has unsaved bytes of inode {ino} without a lease (I9)");
            let why = relies_without_reason(&server, &vfs).or(vfs.stranded().map(stranded))?;
            Some(format!("{machine} {why}"))
        })
    }
}

/// I6 and I7: everything that a client serves from its cache has a callback promise, and the server
/// considers its session live.
fn relies_without_reason(server: &NameServer, vfs: &Vfs) -> Option<String> {
    let client = vfs.client();
    let (identity, leader_epoch) = client.session.live()?;
    if leader_epoch != u32::from(server.leader_epoch) {
        // The client has not reached this server yet, which makes no changes until it does.
        return None;
    }
    let sid = SessionId(identity.sid);
    if !server.counts_on(sid, Seq(identity.epoch)) {
        return Some(format!("considers session {sid} live, but the server does not (I7)"));
    }
    let (attrs, dirs) = client.metadata.relied_on();
    let keys = attrs.into_iter().map(Key::Attr).chain(dirs.into_iter().map(Key::Dir));
    match server.first_unpromised(sid, keys) {
        Ok(key) => {
            Some(format!("serves {:?} from its cache without a callback promise (I6)", key?))
        }
        Err(error) => Some(format!("relies on what the server cannot look up: {error}")),
    }
}
