//! Ephemeral sessions for callers without a mount. The server keeps one alive for the duration of a
//! call.
//!
//! Such a session has no cache and no callback promises, so it needs no invalidations, and a
//! restarted server does not wait for it.

use crate::nameserver::state::State;
use crate::nameserver::{Caller, NameServer};
use crate::timers::timers;
use dfs_core::access::Credentials;
use dfs_core::limits::DESCRIPTION_MAX;
use dfs_core::session::{Effect, Event};
use dfs_core::{Code, OpId, Result, Seq, SessionId};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

/// Maximum time for retrying a call. It exceeds the grace period after a restart.
const RETRY_FOR: Duration = Duration::from_secs(30);
/// Between the end of the grace period and the next tick, the suggested pause is zero.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// An ephemeral session for one call. Dropping it releases everything that it holds.
pub struct EphemeralSession {
    state: Arc<State>,
    sid: SessionId,
    epoch: Seq,
    who: Credentials,
    ops: AtomicU64,
    renewing: AbortHandle,
}

impl EphemeralSession {
    /// Opens a session for a user, applying root squash. Administrators see it under `name`.
    pub fn open(
        server: &Arc<NameServer>,
        who: Credentials,
        name: &str,
    ) -> Result<EphemeralSession> {
        let who = server.effective_credentials(who);
        EphemeralSession::open_unsquashed(server, who, name)
    }

    /// Like `open` without root squash, for the server's own operations.
    pub fn open_unsquashed(
        server: &Arc<NameServer>,
        who: Credentials,
        name: &str,
    ) -> Result<EphemeralSession> {
        let description: String = name.chars().take(DESCRIPTION_MAX).collect();
        server.traffic.program(&description).call();
        let answer = {
            let mut machines = server.state.lock();
            let mut uuid = [0; 16];
            uuid[8..].copy_from_slice(&machines.number().to_be_bytes());
            let event = Event::Establish { uuid, verifier: uuid, description };
            machines.session(server.state.clock.now(), event)
        };
        let (sid, epoch) = match answer {
            Some(Effect::Established { sid, epoch, .. }) => (sid, epoch),
            Some(Effect::Refused(error)) => return Err(error),
            _ => fail!(Io, "the session table returned no result"),
        };
        let renewal = renew(server.state.clone(), sid, epoch);
        let renewing = server.state.tasks.spawn("session renewal", renewal).abort_handle();
        Ok(EphemeralSession {
            state: server.state.clone(),
            sid,
            epoch,
            who,
            ops: AtomicU64::new(1),
            renewing,
        })
    }

    /// The caller of this session, with a new operation ID.
    pub fn caller(&self) -> Caller {
        let op = OpId(self.ops.fetch_add(1, Ordering::Relaxed));
        let who = self.who.clone();
        Caller {
            sid: self.sid,
            epoch: self.epoch,
            op,
            done_below: op,
            who,
            precondition: None,
            checked_lapse: None,
            lost_locks: Vec::new(),
            is_ephemeral: true,
        }
    }

    /// Runs `call`, and retries it on `Grace` and `Retry` for up to 30 s.
    pub async fn retry<T, Answer: Future<Output = Result<T>>>(
        &self,
        mut call: impl FnMut(Caller) -> Answer,
    ) -> Result<T> {
        let until = Instant::now() + RETRY_FOR;
        loop {
            let error = match call(self.caller()).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            match error.code {
                Code::Grace(pause) | Code::Retry(pause) if Instant::now() + pause < until => {
                    sleep(pause.max(PAUSE_MIN)).await;
                }
                _ => return Err(error),
            }
        }
    }
}

impl Drop for EphemeralSession {
    fn drop(&mut self) {
        self.renewing.abort();
        let now = self.state.clock.now();
        self.state.lock().session(now, Event::Close { sid: self.sid });
    }
}

/// Renews a session until the task is aborted.
async fn renew(state: Arc<State>, sid: SessionId, epoch: Seq) {
    loop {
        sleep(timers().session_term() / 3).await;
        state.lock().session(state.clock.now(), Event::Renew { sid, epoch, overdue: None });
    }
}
