//! Executes the effects of the session table.

use super::{Effect, Machines};
use crate::nameserver::state::journal::{Continuation, Entry};
use dfs_core::grant::Mode;
use dfs_core::session::{self, LostItem};
use dfs_core::{BootTime, Fence, Ino, SessionId, callback, grant, lock};
use std::collections::VecDeque;

impl Machines {
    pub(super) fn session_effect(
        &mut self,
        now: BootTime,
        effect: session::Effect,
        queue: &mut VecDeque<Effect>,
    ) -> Option<session::Effect> {
        match effect {
            session::Effect::JournalOpen { session } => self.opened(now, session, queue),
            session::Effect::JournalClose { sid, reason } => self.closed(sid, reason),
            session::Effect::JournalLost { sid, item } => self.record_loss(sid, item),
            session::Effect::Lapsed { sid } => {
                tracing::info!(session = %sid, "session lapsed");
                self.feed.session_ended(sid);
                self.record_lapse(sid);
                self.record_row(sid, |row| row.absent = true);
                self.queue_hub(now, callback::Event::Void { session: sid }, queue);
                if self.open_since.is_none() {
                    self.hub.hold_recovered_orphans(now, sid);
                }
                self.queue_grant(now, grant::Event::Lapsed { session: sid }, queue);
                self.queue_lock(now, lock::Event::Lapsed { session: sid }, queue);
            }
            session::Effect::Back { sid } => {
                tracing::info!(session = %sid, "session is back");
                self.absences.returned(now, sid);
                self.queue_hub(now, callback::Event::Activate { session: sid }, queue);
                self.queue_grant(now, grant::Event::Back { session: sid }, queue);
                self.queue_lock(now, lock::Event::Back { session: sid }, queue);
            }
            session::Effect::DropUnreclaimed { sid, floor } => {
                tracing::warn!(session = %sid, "session missed the reclaim window");
                self.record_lapse(sid);
                self.record_row(sid, |row| (row.floor, row.absent) = (floor, true));
                self.queue_hub(now, callback::Event::Gone { session: sid }, queue);
                self.queue_grant(now, grant::Event::Gone { session: sid }, queue);
                self.queue_lock(now, lock::Event::Gone { session: sid }, queue);
                self.uploads.forget(sid);
            }
            session::Effect::JournalReturned { sid, floor } => {
                self.record_row(sid, |row| (row.floor, row.absent) = (floor, false));
            }
            session::Effect::Gone { sid } => {
                self.rows.remove(&sid);
                self.feed.session_ended(sid);
                self.queue_hub(now, callback::Event::Gone { session: sid }, queue);
                self.queue_grant(now, grant::Event::Gone { session: sid }, queue);
                self.queue_lock(now, lock::Event::Gone { session: sid }, queue);
                self.uploads.forget(sid);
                self.reserved.forget(sid);
                self.delegations.forget(sid);
                self.absences.forget(sid);
                self.lapses.forget(sid);
                self.unfinished.forget(sid);
                self.recovery_counts.remove(&sid);
                self.replay.forget(sid);
                self.outboxes.close(sid);
            }
            session::Effect::GraceEnd => self.open(now),
            reply @ session::Effect::Reclaimed { sid } => {
                self.queue_hub(now, callback::Event::Activate { session: sid }, queue);
                return Some(reply);
            }
            reply @ (session::Effect::Established { .. }
            | session::Effect::Attached { .. }
            | session::Effect::Refused(_)
            | session::Effect::RenewAck { .. }) => return Some(reply),
        }
        None
    }

    fn opened(
        &mut self,
        now: BootTime,
        session: session::OpenSession,
        queue: &mut VecDeque<Effect>,
    ) {
        let sid = session.sid;
        self.replay.opened(sid);
        // Ephemeral sessions get no promises, so they need no invalidations.
        if !is_ephemeral_client(&session.uuid) {
            self.reserved.inherit(sid, session.uuid);
            self.rows.insert(sid, session.clone());
            self.record(Entry::Open(session), Continuation::Nothing);
            self.queue_hub(now, callback::Event::Activate { session: sid }, queue);
        }
    }

    fn closed(&mut self, sid: SessionId, reason: session::CloseReason) {
        if !self.is_remembered(sid) {
            return;
        }
        tracing::info!(session = %sid, ?reason, "session closed");
        if let (session::CloseReason::Replaced, Some(row)) = (reason, self.rows.get(&sid)) {
            let delegations = self.hub.delegations().into_iter();
            let dirs = delegations.filter_map(|(dir, holder)| (holder == sid).then_some(dir));
            self.reserved.leave(sid, row.uuid, dirs);
        }
        self.record(Entry::Close(sid), Continuation::Nothing);
    }

    /// Ends the grace period and starts accepting changes.
    fn open(&mut self, now: BootTime) {
        self.open_since = Some(now);
        tracing::info!("the grace period has ended");
    }

    /// Reports a revocation to the session table. Its journal entries are queued before this
    /// returns, so they precede the caller's next record.
    pub(super) fn record_revocation(
        &mut self,
        now: BootTime,
        sid: SessionId,
        item: LostItem,
        queue: &mut VecDeque<Effect>,
    ) {
        let event = session::Event::Conflict { sid, item };
        for effect in self.with_seq(|m, seq| m.sessions.step(now, event, seq)) {
            let answered = self.session_effect(now, effect, queue);
            debug_assert!(answered.is_none(), "a conflict has no reply");
        }
    }

    /// Revokes the write leases of lapsed sessions on a file, and returns their fences.
    pub(crate) fn revoke_lapsed_writers(&mut self, now: BootTime, ino: Ino) -> Vec<Fence> {
        let has_lapsed = |sid: &SessionId| {
            matches!(self.sessions.state(*sid), Some(session::State::Courtesy { .. }))
        };
        let leases = self.grants.holders(ino).filter(|it| it.mode == Mode::Write && !it.token);
        let leases = Vec::from_iter(leases.filter(|lease| has_lapsed(&lease.session)));
        for lease in &leases {
            let revoked = self.with_seq(|m, seq| m.grants.revoke_all(now, lease.session, ino, seq));
            self.run(now, revoked.into_iter().map(Effect::Grant));
        }
        leases.iter().map(|lease| lease.fence).collect()
    }

    fn record_loss(&mut self, sid: SessionId, item: LostItem) {
        if self.is_remembered(sid) {
            tracing::warn!(session = %sid, ?item, "revoked from a session");
            self.record(Entry::Lost(sid, item), Continuation::Nothing);
        }
    }

    /// Makes the changes that a session has acknowledged so far late, also for the next leader.
    fn record_lapse(&mut self, sid: SessionId) {
        if self.is_remembered(sid) {
            let lapse = self.allocate_seq(1);
            self.lapses.set(sid, lapse);
            let dirs = self.unfinished.abandon(sid, |dir| self.hub.delegate_of(dir) == Some(sid));
            if !dirs.is_empty() {
                tracing::warn!(
                    session = %sid,
                    client = self.sessions.description(sid),
                    count = dirs.len(),
                    "unfinished directories accept no names until the client returns or is dropped"
                );
            }
            self.record(Entry::Lapsed(sid, lapse, dirs), Continuation::Nothing);
        }
    }

    /// Journals a session's row again after a change.
    fn record_row(&mut self, sid: SessionId, change: impl FnOnce(&mut session::OpenSession)) {
        let Some(row) = self.rows.get_mut(&sid) else { return };
        let before = row.clone();
        change(row);
        if *row != before {
            let row = row.clone();
            self.record(Entry::Open(row), Continuation::Nothing);
        }
    }
}

/// The client ID prefix of an ephemeral session. The ID of a mount is random.
const EPHEMERAL_PREFIX: [u8; 8] = [0; 8];

/// Whether this client ID belongs to an ephemeral session.
fn is_ephemeral_client(uuid: &[u8; 16]) -> bool {
    uuid.starts_with(&EPHEMERAL_PREFIX)
}
