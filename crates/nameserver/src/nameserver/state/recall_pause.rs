//! Keeps the server's own delays from counting against the holder of a grant (PROTOCOL 9.2, K7).

use super::State;
use dfs_core::{GrantId, SessionId, grant};

/// Suspends the progress deadline of grants until it is dropped. A commit, or the reply that
/// delivers a grant, may wait for unresponsive clients or file stores. The holder can make no
/// progress meanwhile. The hard deadline still applies, and a release takes effect after the pause.
pub(in crate::nameserver) struct RecallPause<'a> {
    state: &'a State,
    session: SessionId,
    ids: Vec<GrantId>,
}

impl<'a> RecallPause<'a> {
    pub fn begin(
        state: &'a State,
        session: SessionId,
        ids: impl IntoIterator<Item = GrantId>,
    ) -> Self {
        let pause = RecallPause { state, session, ids: ids.into_iter().collect() };
        pause.report(true);
        pause
    }

    fn report(&self, begins: bool) {
        for &id in &self.ids {
            let event = grant::Event::Commits { session: self.session, id, begins };
            self.state.lock().grant(self.state.clock.now(), event);
        }
    }
}

impl Drop for RecallPause<'_> {
    fn drop(&mut self) {
        self.report(false);
    }
}
