//! What holds after each event on both sides of the wire together (`docs/PROTOCOL.md` 10).

use crate::history::Moment;
use dfs_client::vfs::Vfs;
use dfs_core::hub::Key;
use dfs_core::{Seq, SessionId};
use dfs_server::nameserver::NameServer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Without an event only time changes something: so often is often enough.
const EVERY: Duration = Duration::from_millis(100);

/// The programs that run now. They end with their machines.
#[derive(Default)]
pub struct Running {
    server: RefCell<Weak<NameServer>>,
    mounts: RefCell<BTreeMap<String, Weak<Vfs>>>,
    /// When they were looked at last, and the last event before that.
    looked: Cell<(Duration, Moment)>,
}

impl Running {
    /// The server has started.
    pub fn serves(&self, server: &Arc<NameServer>) {
        *self.server.borrow_mut() = Arc::downgrade(server);
    }

    /// A client has.
    pub fn mounts(&self, machine: &str, vfs: &Arc<Vfs>) {
        self.mounts.borrow_mut().insert(machine.to_owned(), Arc::downgrade(vfs));
    }

    /// An invariant that does not hold, in words. Looks only if something has happened, or enough time
    /// has passed, since it looked last.
    pub fn broken(&self, now: Duration, event: Moment) -> Option<String> {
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

/// I6 and I7: what a client answers from its cache is promised, and the server counts its session.
fn relies_without_reason(server: &NameServer, vfs: &Vfs) -> Option<String> {
    let client = vfs.client();
    let (identity, leader_epoch) = client.session.live()?;
    if leader_epoch != u32::from(server.leader_epoch) {
        // It has not heard of this server, which changes nothing before.
        return None;
    }
    let sid = SessionId(identity.sid);
    if !server.counts_on(sid, Seq(identity.epoch)) {
        return Some(format!("believes in session {sid}, the server does not (I7)"));
    }
    let (attrs, dirs) = client.metadata.relied_on();
    let keys = attrs.into_iter().map(Key::Attr).chain(dirs.into_iter().map(Key::Dir));
    match server.first_unpromised(sid, keys) {
        Ok(key) => {
            Some(format!("answers {:?} from its cache, of which it would not be told (I6)", key?))
        }
        Err(error) => Some(format!("relies on what the server cannot look up: {error}")),
    }
}
