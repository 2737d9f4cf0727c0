//! Timers and the trimming of promises (H12).

use super::queue::{PendingTrim, UnackedPush};
use super::{CallbackManager, Effect, Item, Key, Push};
use crate::limits::{PUSH_QUEUE, TRIM_ONE_IN};
use crate::seq::Sequencer;
use crate::{BootTime, Ino, SessionId};

/// Trimming starts when this part of the budget is left, so that reads still get promises.
const RESERVE_PART: usize = 16;
/// Promises between two searches for the largest session while the reserve lasts.
const SEARCH_EVERY: usize = 64;
/// Promises in one `Trim`. Its enforcement must fit into the push queue.
const TRIM_MAX: usize = PUSH_QUEUE / 2;

/// A scheduled check. Timers are never cancelled; each one rechecks the state when it fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// A `Trim` is to be sent.
    Trim(SessionId),
    /// The deadline of a `Trim`.
    TrimEnd(SessionId, u64),
    /// An inode without links may be freed.
    Orphan(Ino),
    /// Weak holds of a session end.
    Weak(SessionId),
}

impl CallbackManager {
    pub(super) fn run_timers(&mut self, now: BootTime, seq: &mut Sequencer, out: &mut Vec<Effect>) {
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, timer)) = self.timers.pop_first() else { break };
            match timer {
                Timer::Trim(session) => self.trim(now, session, out),
                Timer::TrimEnd(session, number) => {
                    self.enforce_trim(now, session, number, seq, out);
                }
                Timer::Orphan(ino) => self.free(now, ino, out),
                Timer::Weak(session) => {
                    for ino in self.holds.end_weak(now, session) {
                        self.free(now, ino, out);
                    }
                }
            }
        }
    }

    /// H12: whether a session may get a further promise. Near the budget, the largest is trimmed.
    pub(super) fn has_room_for_promise(&mut self, now: BootTime, session: SessionId) -> bool {
        if self.promises.count(session) >= self.config.promises_per_session {
            self.schedule_trim(now, session);
            return false;
        }
        let left = self.config.promises_total.saturating_sub(self.promises.total());
        if left <= self.config.promises_total / RESERVE_PART
            && left.is_multiple_of(SEARCH_EVERY)
            && let Some(largest) = self.promises.largest()
        {
            self.schedule_trim(now, largest);
        }
        left > 0
    }

    /// Schedules a `Trim` for the next step, because the session has too many promises.
    fn schedule_trim(&mut self, now: BootTime, session: SessionId) {
        let Some(queue) = self.queues.get_mut(&session) else { return };
        if queue.trim.is_none() && queue.drop_all.is_none() && !queue.trim_wanted {
            queue.trim_wanted = true;
            self.timers.insert((now, Timer::Trim(session)));
        }
    }

    /// H12: sends the `Trim`.
    fn trim(&mut self, now: BootTime, session: SessionId, out: &mut Vec<Effect>) {
        let count = (self.promises.count(session) / TRIM_ONE_IN).clamp(1, TRIM_MAX);
        let Some(queue) = self.queues.get_mut(&session).filter(|queue| queue.trim_wanted) else {
            return; // voided or collapsed meanwhile
        };
        queue.trim_wanted = false;
        let number = queue.next_number();
        let push = Push::Trim { number, count };
        out.push(Effect::Send { session, push: push.clone() });
        queue.append(UnackedPush { push, sent: now, weight: 1, waiters: Vec::new() });
        queue.trim = Some(PendingTrim { number, left: count });
        let at = now + self.config.inval_deadline;
        self.timers.insert((at, Timer::TrimEnd(session, number)));
    }

    /// The client released `removed` promises.
    pub(super) fn record_trimmed(&mut self, session: SessionId, removed: usize) {
        let trim = self.queues.get_mut(&session).and_then(|queue| queue.trim.as_mut());
        if let Some(trim) = trim {
            trim.left = trim.left.saturating_sub(removed);
        }
    }

    /// Handles the ack of a `Trim`. It ends now if enough was released, and else at its deadline.
    pub(super) fn trim_acked(&mut self, session: SessionId, number: u64) {
        let Some(queue) = self.queues.get_mut(&session) else { return };
        if queue.trim.as_ref().is_some_and(|trim| trim.number == number && trim.left == 0) {
            queue.trim = None;
        }
    }

    /// H12: invalidates the oldest promises if the client did not release enough.
    fn enforce_trim(
        &mut self,
        now: BootTime,
        session: SessionId,
        number: u64,
        seq: &mut Sequencer,
        out: &mut Vec<Effect>,
    ) {
        let Some(queue) = self.queues.get_mut(&session) else { return };
        let Some(trim) = queue.trim.take_if(|trim| trim.number == number) else { return };
        let oldest = self.promises.oldest(session, trim.left);
        let items: Vec<Item> = oldest
            .into_iter()
            .map(|key| match key {
                Key::Attr(ino) => Item::Attr { ino },
                Key::Dir(dir) => Item::DirAll { dir },
            })
            .collect();
        if !items.is_empty() {
            self.enqueue(now, session, items, seq.next(), None, out);
            // Clients cache only replies that are newer than the push, and no commit follows it.
            seq.next();
        }
    }
}
