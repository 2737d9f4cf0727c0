//! A mount reports the close of a removed file after `close` has returned. A program's next
//! temporary file must not exceed a quota only because that report is still on its way.

use super::State;
use dfs_core::limits::ORPHAN_SETTLED;
use dfs_core::{Code, FsError, Result, session};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(100);

/// Decides whether to repeat a refused call.
pub(in crate::nameserver) struct CloseWait {
    since: Option<Instant>,
    /// The refusals that open files had caused before the last attempt. One of a concurrent call
    /// only causes another attempt.
    refusals: u64,
}

impl CloseWait {
    /// Call it before the first attempt.
    pub fn new(state: &State) -> CloseWait {
        CloseWait { since: None, refusals: state.catalog.unlinked().refusals }
    }

    /// Fails with `error` unless another attempt can succeed. Pauses if no file was closed yet.
    pub async fn before_retry(&mut self, state: &State, error: FsError) -> Result<()> {
        let earlier = std::mem::replace(&mut self.refusals, state.catalog.unlinked().refusals);
        if error.code != Code::QuotaExceeded || earlier == self.refusals {
            return Err(error);
        }
        if !state.release_closed() {
            if self.since.get_or_insert_with(Instant::now).elapsed() >= ORPHAN_SETTLED {
                return Err(error);
            }
            sleep(POLL).await;
        }
        Ok(())
    }
}

impl State {
    /// The files of a lapsed session count as closed, because its host may have crashed.
    fn release_closed(&self) -> bool {
        let machines = self.lock();
        let is_active =
            |sid| matches!(machines.sessions.state(sid), Some(session::State::Active { .. }));
        self.catalog.unlinked().release(|ino| machines.hub.holders(ino).any(is_active))
    }
}
