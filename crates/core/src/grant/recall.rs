//! Recalls grants, and revokes them if the holder does not respond (K5 to K7, K10 to K12).

use std::collections::VecDeque;

use super::manager::{HeldGrant, Manager, Step, deny};
use super::{Effect, Grant, STILL_OPEN, State};
use crate::limits::{RECALL_HARD, RECALL_PROGRESS};
use crate::{BootTime, Code, GrantId, SessionId};

impl Manager {
    /// Recalls each held grant that blocks a request, and revokes those whose recall has expired.
    pub(super) fn recall_conflicting(&mut self, step: &mut Step) {
        for id in self.grants.keys().copied().collect::<Vec<_>>() {
            let held = &self.grants[&id];
            if !self.is_wanted(held) {
                continue;
            }
            let grant = held.grant;
            match held.state {
                State::Revoking => {}
                // K12
                State::Held | State::Recalling { .. } if step.lapsed.contains(&grant.session) => {
                    self.revoke(id, step)
                }
                State::Held | State::Recalling { .. } if grant.token => self.recall_parts(id, step),
                State::Held => {
                    // K4, K6; K5: the holder waits out its term, which the recall states
                    let from = grant.min_until.max(step.now);
                    let (soft, hard) = (from + RECALL_PROGRESS, from + RECALL_HARD);
                    self.set_state(id, State::Recalling { soft, hard, flushed: 0 });
                    push_recall(&grant, step);
                }
                // K10
                State::Recalling { .. }
                    if held.revocation_time().is_some_and(|at| at <= step.now) =>
                {
                    self.revoke(id, step)
                }
                State::Recalling { .. } => {}
            }
        }
    }

    /// K7
    pub(super) fn progress(&mut self, session: SessionId, id: GrantId, bytes: u64, now: BootTime) {
        let Some(held) = self.grants.get_mut(&id).filter(|held| held.grant.session == session)
        else {
            return;
        };
        let State::Recalling { soft, hard, flushed } = &mut held.state else { return };
        if bytes == STILL_OPEN {
            // A holder that dies loses the grant earlier, when its session lapses (K12).
            *hard = (now + RECALL_HARD).max(*hard);
            *soft = *hard;
        } else if bytes > *flushed {
            *flushed = bytes;
            // Progress during the guaranteed term must not shorten what follows it.
            *soft = (now + RECALL_PROGRESS).max(*soft).min(*hard);
        }
    }

    /// K7: the server starts or finishes a commit, or the reply that delivers the grant. Either may
    /// wait for other clients, which must not count against the holder.
    pub(super) fn commits(
        &mut self,
        session: SessionId,
        id: GrantId,
        begins: bool,
        step: &mut Step,
    ) {
        let Some(held) = self.grants.get_mut(&id).filter(|held| held.grant.session == session)
        else {
            return;
        };
        if begins {
            held.commits += 1;
            return;
        }
        held.commits = held.commits.saturating_sub(1);
        if let State::Recalling { soft, hard, .. } = &mut held.state {
            *soft = (step.now + RECALL_PROGRESS).max(*soft).min(*hard);
        }
        self.end_if_released(id, step);
    }

    /// Handles expired deadlines.
    pub(super) fn tick(&mut self, step: &mut Step) {
        // K14, second half
        let queue = std::mem::take(&mut self.queue);
        let (late, waiting) = queue.into_iter().partition(|waiter| waiter.deadline <= step.now);
        self.queue = waiting;
        let late: VecDeque<_> = late;
        for waiter in late {
            deny(waiter, Code::Busy, "timed out waiting for", step);
        }
        self.settle(step);
    }

    /// Handles an expired session lease. Grants that block a request are revoked now (K12). Other
    /// recalls are forgotten, because the client may not have received them.
    pub(super) fn lapsed(&mut self, session: SessionId, step: &mut Step) {
        self.drop_waiters(session, step);
        for held in self.grants.values_mut().filter(|held| held.grant.session == session) {
            if let State::Recalling { .. } = held.state {
                held.state = State::Held;
                held.parts.iter_mut().for_each(|parts| parts.recalled.clear());
            }
        }
        self.settle(step);
    }

    /// Revokes a grant. Its range is not granted again before the loss is durable (K10, I3).
    pub(super) fn revoke(&mut self, id: GrantId, step: &mut Step) {
        let held = &self.grants[&id];
        assert_ne!(held.state, State::Revoking, "a grant is lost once");
        let Grant { session, ino, fence, .. } = held.grant;
        self.set_state(id, State::Revoking);
        step.out.push(Effect::JournalLost { session, ino, id, fence });
    }

    pub(super) fn revoke_all(&mut self, session: SessionId, step: &mut Step) {
        let own = self.grants.values().filter(|held| held.grant.session == session);
        let valid = own.filter(|held| held.state != State::Revoking).map(|held| held.grant.id);
        Vec::from_iter(valid).into_iter().for_each(|id| self.revoke(id, step));
    }

    /// K11
    pub(super) fn lost_durable(&mut self, id: GrantId, step: &mut Step) {
        if self.grants.get(&id).is_none_or(|held| held.state != State::Revoking) {
            return;
        }
        let Grant { session, ino, fence, .. } =
            self.grants.remove(&id).expect("just looked up").grant;
        step.out.push(Effect::Revoked { session, ino, id, fence });
        self.settle(step);
    }

    /// When `tick` is next due. An expired recall matters only while a request waits for the grant.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        let waits = self.queue.iter().map(|waiter| waiter.deadline);
        let wanted = self.grants.values().filter(|held| self.is_wanted(held));
        let recalls = wanted.filter_map(HeldGrant::revocation_time);
        waits.chain(recalls).min()
    }

    fn set_state(&mut self, id: GrantId, state: State) {
        self.grants.get_mut(&id).expect("only known grants change").state = state;
    }
}

impl HeldGrant {
    /// When the grant will be revoked, if it was recalled.
    fn revocation_time(&self) -> Option<BootTime> {
        match self.state {
            _ if self.grant.token => None,
            State::Recalling { hard, .. } if self.commits > 0 => Some(hard),
            State::Recalling { soft, .. } => Some(soft),
            State::Held | State::Revoking => None,
        }
    }
}

fn push_recall(grant: &Grant, step: &mut Step) {
    let Grant { session, ino, id, fence, min_until, .. } = *grant;
    let hold = min_until.since(step.now);
    step.out.push(Effect::Recall { session, ino, id, fence, hold });
}
