//! Pushes and their acks, and the sessions they go to.

use super::queue::{PushQueue, UnackedPush};
use super::timer::Timer;
use super::{CallbackManager, Effect, Item, Key, MutationId, Push};
use crate::{BootTime, Ino, Seq, SessionId};

impl CallbackManager {
    /// Queues a session's share of a mutation's items; `waiter` waits for the ack.
    pub(super) fn enqueue(
        &mut self,
        now: BootTime,
        session: SessionId,
        items: Vec<Item>,
        seq: Seq,
        waiter: Option<MutationId>,
        out: &mut Vec<Effect>,
    ) {
        let queue = self.queues.get_mut(&session).expect("queue of a session with promises");
        let weight: usize = items.iter().map(Item::weight).sum();
        if queue.drop_all.is_none() && queue.weight + weight > self.config.push_queue {
            self.collapse(now, session, seq, out);
        }
        let queue = self.queues.get_mut(&session).expect("queue of a session with promises");
        if let Some(number) = queue.drop_all {
            // The pending `DropAll` covers these items too.
            let unacked = queue.unacked.get_mut(&number).expect("the unacknowledged `DropAll`");
            unacked.waiters.extend(waiter);
            return;
        }
        let number = queue.next_number();
        for item in items.iter().filter(|item| item.ends_promise()) {
            // The notice of a removal goes to sessions without a promise too.
            if self.promises.has(session, item.key()) {
                self.promises.consume(session, item.key(), number);
            }
        }
        let push = Push::Inval { number, seq, items };
        out.push(Effect::Send { session, push: push.clone() });
        let waiters = waiter.into_iter().collect();
        queue.append(UnackedPush { push, sent: now, weight, waiters });
    }

    /// H10: replaces all pushes of a session with one `DropAll`. Existing promises stay until its
    /// ack, so that new changes wait for it, and no new promises are issued. It inherits the send
    /// time of the oldest push, so that an unresponsive client gains no time.
    fn collapse(&mut self, now: BootTime, session: SessionId, seq: Seq, out: &mut Vec<Effect>) {
        let queue = self.queues.get_mut(&session).expect("queue of a session with promises");
        let (waiters, sent) = queue.drain();
        let number = queue.next_number();
        let push = Push::DropAll { number, seq };
        out.push(Effect::Send { session, push: push.clone() });
        let sent = sent.unwrap_or(now);
        queue.append(UnackedPush { push, sent, weight: 1, waiters });
        queue.drop_all = Some(number);
    }

    /// H5: handles the ack of a push. Does nothing if the push is not outstanding.
    pub(super) fn settle(&mut self, session: SessionId, number: u64, out: &mut Vec<Effect>) {
        let taken = self.queues.get_mut(&session).and_then(|queue| queue.take(number));
        let Some(unacked) = taken else { return };
        match unacked.push {
            Push::Inval { items, .. } => {
                for item in items.iter().filter(|item| item.ends_promise()) {
                    self.promises.settle(session, item.key(), number);
                }
                for item in &items {
                    if let Item::Undelegate { dir } = item {
                        self.promises.undelegate(session, *dir);
                        self.delegated_files.remove(session, *dir);
                    }
                }
            }
            Push::DropAll { .. } => drop(self.drop_promises(session)), // H10
            Push::Trim { .. } => self.trim_acked(session, number),
        }
        for m in unacked.waiters {
            self.remove_awaited_session(m, out);
        }
    }

    /// Ends all promises and delegations of a session. Returns the inodes whose attributes were
    /// promised.
    fn drop_promises(&mut self, session: SessionId) -> Vec<Ino> {
        self.delegated_files.clear(session);
        self.evicted.clear(session);
        self.promises.clear(session)
    }

    /// The push queue of a session, created on demand.
    pub(super) fn push_queue(&mut self, session: SessionId) -> &mut PushQueue {
        let above = self.pushes_above;
        self.queues.entry(session).or_insert_with(|| PushQueue::above(above))
    }

    /// Allows a session to receive promises. If it was voided, its weak holds last for one more
    /// orphan grace period, during which it reports its open inodes.
    pub(super) fn activate(&mut self, now: BootTime, session: SessionId) {
        self.push_queue(session).active = true;
        let by = now + self.config.orphan_grace;
        if self.holds.shorten(session, by) {
            self.timers.insert((by, Timer::Weak(session)));
        }
    }

    /// Resends all unacknowledged pushes. Acks may have been lost with the old stream, so the
    /// client acknowledges again those that it has already seen.
    pub(super) fn resend(&self, session: SessionId, out: &mut Vec<Effect>) {
        let Some(queue) = self.queues.get(&session) else { return };
        for unacked in queue.unacked.values() {
            out.push(Effect::Send { session, push: unacked.push.clone() });
        }
    }

    /// H7: mutations stop waiting for the session, and its promises become weak holds.
    pub(super) fn void(&mut self, now: BootTime, session: SessionId, out: &mut Vec<Effect>) {
        let Some(queue) = self.queues.get_mut(&session) else { return };
        queue.active = false;
        let (waiters, _) = queue.drain();
        let inos = self.drop_promises(session);
        let until = now + self.config.weak_hold_max;
        if self.holds.weaken(session, inos, until, &self.config) {
            self.timers.insert((until, Timer::Weak(session)));
        }
        for m in waiters {
            self.remove_awaited_session(m, out);
        }
    }

    /// Removes all state of the session (S9).
    pub(super) fn remove_session(
        &mut self,
        now: BootTime,
        session: SessionId,
        out: &mut Vec<Effect>,
    ) {
        // They would become weak holds only to be removed below.
        self.drop_promises(session);
        self.void(now, session, out);
        if let Some(queue) = self.queues.remove(&session) {
            // Its client may have another session soon.
            self.pushes_above = self.pushes_above.max(queue.last_number);
        }
        for ino in self.holds.remove_session(session) {
            self.free(now, ino, out);
        }
        let unpinned = self.pins.clear(session);
        out.extend(unpinned.into_iter().map(|(ino, ver)| Effect::Unpinned { ino, ver }));
    }

    /// Releases promises, ignoring those that the session does not have.
    pub(super) fn forget(&mut self, session: SessionId, keys: Vec<Key>) {
        for key in &keys {
            if let Key::Attr(file) = key {
                self.delegated_files.remove(session, *file);
            }
        }
        let removed = keys.into_iter().filter(|key| self.promises.remove(session, *key)).count();
        self.record_trimmed(session, removed);
    }

    /// Records open holds, ignoring unknown sessions.
    pub(super) fn hold_open(&mut self, session: SessionId, inos: &[Ino]) {
        if !self.queues.contains_key(&session) {
            return;
        }
        for ino in inos {
            if !self.holds.open(session, *ino, &self.config) {
                self.holds.shed(session, &self.being_removed(), &self.config);
                if !self.holds.open(session, *ino, &self.config) {
                    return; // All its holds are on removed files.
                }
            }
        }
    }

    pub(super) fn close(
        &mut self,
        now: BootTime,
        session: SessionId,
        inos: Vec<Ino>,
        out: &mut Vec<Effect>,
    ) {
        for ino in inos {
            self.holds.close(session, ino);
            self.free(now, ino, out);
        }
    }

    /// Pins old versions, ignoring unknown sessions.
    pub(super) fn pin(&mut self, session: SessionId, versions: &[(Ino, u64)]) {
        if self.queues.contains_key(&session) {
            for version in versions {
                self.pins.add(session, *version, self.config.pins_per_session);
            }
        }
    }

    pub(super) fn unpin(
        &mut self,
        session: SessionId,
        versions: Vec<(Ino, u64)>,
        out: &mut Vec<Effect>,
    ) {
        for (ino, ver) in versions {
            if self.pins.remove(session, (ino, ver)) {
                out.push(Effect::Unpinned { ino, ver });
            }
        }
    }

    /// `ino` lost its last link just now.
    pub(super) fn orphan(&mut self, now: BootTime, ino: Ino) {
        let free_at = now + self.config.orphan_grace;
        self.holds.orphan(ino, free_at);
        self.timers.insert((free_at, Timer::Orphan(ino)));
    }

    /// Registers an inode that had no links when the server started.
    pub fn recover_orphan(&mut self, now: BootTime, ino: Ino) {
        self.orphan(now, ino);
        self.holds.recover(ino);
    }

    /// Gives weak holds on those inodes to a session that has not reclaimed its open files.
    pub fn hold_recovered_orphans(&mut self, now: BootTime, session: SessionId) {
        let until = now + self.config.weak_hold_max;
        if self.holds.hold_recovered(session, until) {
            self.timers.insert((until, Timer::Weak(session)));
        }
    }

    /// Frees `ino` if it is an orphan past its grace period without holds. Remaining promises on it
    /// are dropped, which is safe because inode numbers are never reused.
    pub(super) fn free(&mut self, now: BootTime, ino: Ino, out: &mut Vec<Effect>) {
        if self.holds.free(now, ino) {
            for key in [Key::Attr(ino), Key::Dir(ino)] {
                let holders: Vec<SessionId> = self.promises.holders(key).collect();
                for session in holders {
                    self.promises.remove(session, key);
                }
            }
            self.delegated_files.take(ino);
            self.evicted.take(ino);
            out.push(Effect::OrphanFree { ino });
        }
    }
}
