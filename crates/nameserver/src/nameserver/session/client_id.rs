//! Distinguishes a restarted client from a clone of it (PROTOCOL 2.1).
//!
//! Machines that were cloned from one disk image present the same client ID. The session of an ID
//! normally ends when the ID appears with another verifier, which would give one machine's locks to
//! the other.

use super::Sessions;
use std::time::Duration;
use tokio::time::timeout;

/// Time for a client to reconnect. Clients wait 5 s for their session.
const REATTACH_WITHIN: Duration = Duration::from_secs(3);

impl Sessions {
    /// The ID under which a client gets its session: `uuid`, or a substitute if another running
    /// client has that ID.
    pub(super) async fn client_id(&self, uuid: [u8; 16], verifier: [u8; 16]) -> [u8; 16] {
        let substitute = substitute(uuid, verifier);
        let probe = {
            let mut machines = self.state.lock();
            if machines.sessions.of_client(substitute).is_some_and(|(_, known)| known == verifier) {
                return substitute;
            }
            let other = machines.sessions.of_client(uuid).filter(|(_, known)| *known != verifier);
            other.and_then(|(sid, _)| machines.outboxes.probe(sid))
        };
        // An open stream proves nothing, because a machine that lost power does not close it.
        let Some(mut probe) = probe else { return uuid };
        if !matches!(timeout(REATTACH_WITHIN, probe.changed()).await, Ok(Ok(()))) {
            return uuid;
        }
        tracing::warn!(
            "two running clients have the same ID, as after copying a cache directory or a \
             machine; the second one gets a new ID"
        );
        substitute
    }
}

/// The same for each request of one daemon. The first half of an ID names the authenticated member.
fn substitute(mut uuid: [u8; 16], verifier: [u8; 16]) -> [u8; 16] {
    uuid[8..].iter_mut().zip(verifier).for_each(|(byte, random)| *byte ^= random);
    uuid
}
