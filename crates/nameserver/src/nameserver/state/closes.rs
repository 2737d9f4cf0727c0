//! A mount reports the close of a removed file after `close` has returned. A program's next
//! temporary file must not exceed a quota only because that report is still on its way.

use super::State;
use crate::nameserver::catalog::unlinked::is_caused_by_others;
use dfs_core::limits::ORPHAN_SETTLED;
use dfs_core::{FsError, Result, session};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(100);

/// Decides whether to repeat a refused call.
#[derive(Default)]
pub(in crate::nameserver) struct CloseWait(Option<Instant>);

impl CloseWait {
    /// Fails with `error` unless another attempt can succeed. Pauses if no file was closed yet.
    pub async fn before_retry(&mut self, state: &State, error: FsError) -> Result<()> {
        if !is_caused_by_others(&error) {
            return Err(error);
        }
        if !state.release_closed() {
            if self.0.get_or_insert_with(Instant::now).elapsed() >= ORPHAN_SETTLED {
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
