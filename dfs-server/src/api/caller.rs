//! Connects `auth` with the name server, neither of which imports the other.

use crate::auth::{Peer, SessionOwners, SubtreeResolver};
use crate::nameserver::{Caller, NameServer};
use dfs_core::name::Name;
use dfs_core::{Ino, Result, SessionId};

/// Restricts a stated caller to the peer's credentials, and clears a session of another peer.
pub fn authorize(peer: &Peer, server: &NameServer, mut caller: Caller) -> Caller {
    caller.who = peer.admit(caller.who);
    if !peer.has_session(server, caller.sid) {
        caller.sid = SessionId(0);
    }
    caller
}

impl SubtreeResolver for NameServer {
    fn resolve(&self, path: &[Name]) -> Result<Ino> {
        self.access.confine(path)
    }

    fn prepare_checks(&self) {
        self.access.index_names();
    }
}

impl SessionOwners for NameServer {
    fn belongs_to(&self, sid: SessionId, tag: &[u8]) -> bool {
        self.sessions.has_client(sid, tag)
    }

    fn count_of(&self, tag: &[u8]) -> usize {
        self.sessions.clients(tag)
    }
}
