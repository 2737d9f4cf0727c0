//! Executes the effects of the lock table.

use super::{Effect, Machines};
use crate::nameserver::state::journal::{Continuation, Entry};
use dfs_core::lock::{self, LockTable, Right};
use dfs_core::session::LostItem;
use dfs_core::{BootTime, FsError, Ino, RequestId, Result};
use std::collections::VecDeque;
use std::ops::RangeInclusive;

impl Machines {
    /// Changes the lock table, and executes the effects.
    pub(crate) fn change_locks(
        &mut self,
        now: BootTime,
        change: impl FnOnce(&mut LockTable, BootTime) -> Vec<lock::Effect>,
    ) {
        let effects = change(&mut self.locks, now);
        self.announce_lock_changes();
        self.run(now, effects.into_iter().map(Effect::Lock));
    }

    /// Recalls the rights that live sessions have on these inodes, and returns them.
    pub(crate) fn recall_rights(&mut self, now: BootTime, inos: RangeInclusive<Ino>) -> Vec<Right> {
        for right in Vec::from_iter(self.locks.live_rights(inos.clone())) {
            self.locks.recall_right(now, right.ino);
        }
        self.announce_lock_changes();
        self.locks.live_rights(inos).collect()
    }

    pub(super) fn queue_lock(
        &mut self,
        now: BootTime,
        event: lock::Event,
        queue: &mut VecDeque<Effect>,
    ) {
        queue.extend(self.locks.step(now, event).into_iter().map(Effect::Lock));
        self.announce_lock_changes();
    }

    fn announce_lock_changes(&mut self) {
        for right in self.locks.take_recalls() {
            self.outboxes.recall_lock_right(&right);
        }
        self.locks_changed.notify_waiters();
    }

    pub(super) fn lock_effect(
        &mut self,
        now: BootTime,
        effect: lock::Effect,
        queue: &mut VecDeque<Effect>,
    ) {
        match effect {
            lock::Effect::Granted { req } => self.answer_lock(req, Ok(())),
            lock::Effect::Denied { req, denial } => {
                self.answer_lock(req, Err(FsError::from(denial.code())));
            }
            lock::Effect::JournalLost { session, ino } => {
                self.lapses.record_lock_loss(session, ino);
                self.record_revocation(now, session, LostItem::Locks { ino }, queue);
                self.record(Entry::Nothing, Continuation::Locks { ino, session });
                let revoked = self.with_seq(|m, seq| m.grants.revoke_all(now, session, ino, seq));
                queue.extend(revoked.into_iter().map(Effect::Grant));
            }
        }
    }

    fn answer_lock(&mut self, req: RequestId, answer: Result<(), FsError>) {
        if let Some(waiter) = self.lock_requests.remove(&req) {
            let _ = waiter.send(answer);
        }
    }
}
