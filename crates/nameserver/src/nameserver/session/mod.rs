//! Sessions: their life cycle, control streams and request statistics.
//!
//! The opening or closing of a mount's session is durable before the client is told. An `ephemeral`
//! session lasts for one call; it is not journaled and gets no callback promises.
//!
//! A mount establishes a session and attaches a control stream (`control`), which carries renewals
//! and acknowledgements to the state machines, and invalidations and recalls back. After a restart
//! of the server, the mount sends what it held to `reclaim`, which checks every claim.

pub(crate) mod client_id;
pub(crate) mod control;
pub mod ephemeral;
pub(crate) mod reclaim;
pub mod traffic;

use super::coherence::Coherence;
use super::namespace::access::Access;
use super::replies::wire_size;
use super::state::State;
use super::state::machines::Machines;
use dfs_core::SessionId;
use dfs_core::page::{Page, PageRequest};
use dfs_core::session::{self, SessionInfo};
use dfs_proto::v1;
use std::sync::Arc;

/// Opens, renews, restores and closes the sessions of mounts.
pub struct Sessions {
    state: Arc<State>,
    access: Arc<Access>,
    coherence: Arc<Coherence>,
}

impl Sessions {
    constructor!(state: State, access: Access, coherence: Coherence);

    /// All sessions, by number.
    pub fn session_list(&self) -> Vec<v1::SessionInfo> {
        let machines = self.state.lock();
        machines.sessions.sessions().map(|session| session_to(&machines, &session)).collect()
    }

    /// A page of the sessions, by number.
    pub fn session_page(&self, page: PageRequest) -> Page<v1::SessionInfo> {
        let machines = self.state.lock();
        let sessions = machines.sessions.sessions().skip_while(|s| s.sid.0 < page.start.0);
        page.select(sessions.map(|s| ((s.sid.0, 0), session_to(&machines, &s))), wire_size)
    }

    /// The number of entries in each recovery area that has any.
    pub fn recovery_counts(&self) -> Vec<u32> {
        self.state.lock().recovery_counts.values().copied().collect()
    }

    /// Whether the client ID of a session starts with `tag`.
    pub fn has_client(&self, sid: SessionId, tag: &[u8]) -> bool {
        self.state.lock().rows.get(&sid).is_some_and(|row| row.uuid.starts_with(tag))
    }

    /// The number of sessions whose client ID starts with `tag`.
    pub fn clients(&self, tag: &[u8]) -> usize {
        self.state.lock().rows.values().filter(|row| row.uuid.starts_with(tag)).count()
    }

    /// Ends the one of those sessions that lapsed longest ago. Returns false if none has lapsed.
    pub fn evict_lapsed(&self, tag: &[u8]) -> bool {
        let mut machines = self.state.lock();
        let lapsed = machines.sessions.sessions().filter_map(|it| match it.state {
            session::State::Courtesy { since } if it.uuid.starts_with(tag) => Some((since, it.sid)),
            _ => None,
        });
        let Some((_, sid)) = lapsed.min() else { return false };
        let expire = session::Event::Expire { sid, reason: session::CloseReason::Crowded };
        machines.session(self.state.clock.now(), expire);
        true
    }
}

fn session_to(machines: &Machines, session: &SessionInfo<'_>) -> v1::SessionInfo {
    v1::SessionInfo {
        sid: session.sid.0,
        state: session::State::name(session.state).into(),
        description: session.description.into(),
        promises: machines.hub.promises(session.sid) as u64,
        unacked: machines.hub.unacked(session.sid) as u64,
        recovered: machines.recovery_counts.get(&session.sid).copied().unwrap_or(0),
    }
}
