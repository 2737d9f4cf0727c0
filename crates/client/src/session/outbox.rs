//! Outgoing control messages, kept until the server is known to have received them.

use super::writers::Writers;
use dfs_core::Ino;
use dfs_proto::v1::from_client::Kind;
use dfs_proto::v1::{Ack, Forget, FromClient, OpenHold, OrphanDone, Progress, Unpin, Version};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;

/// Inode numbers in one message.
const BATCH: usize = 10_000;

/// Messages to the server in their required order: open holds, then promise releases, then
/// acknowledgements.
///
/// A stream delivers in order, so the reply to a renewal confirms everything sent before it.
/// Unconfirmed messages are resent on the next stream; all of them are idempotent. The queues are
/// bounded by their causes: unacknowledged invalidations, promises, open inodes and recalls.
#[derive(Debug, Default)]
pub struct Outbox {
    state: Mutex<State>,
    /// Wakes the control thread.
    pub(super) ready: Notify,
    /// The source of the reports of closed files.
    pub(crate) writers: Arc<Writers>,
}

#[derive(Debug, Default)]
struct State {
    holds: Vec<u64>,
    forget_attrs: Vec<u64>,
    forget_dirs: Vec<u64>,
    unpins: Vec<Version>,
    /// Ends of holds. They are sent after `holds`, so a later hold removes its inode from here.
    orphans: BTreeSet<u64>,
    /// By grant; only the newest number counts.
    progress: BTreeMap<u64, u64>,
    acks: BTreeMap<u64, Ack>,
    /// The numbers of those that must not be sent yet.
    delayed: BTreeSet<u64>,
    /// Sent but unconfirmed messages, each with the number of renewals sent before it.
    unproven: VecDeque<(u64, Kind)>,
    renewals: u64,
    answered: u64,
    /// The next renewal has news, and must not wait for its time.
    is_renewal_due: bool,
}

impl State {
    fn hold(&mut self, ino: u64) {
        self.orphans.remove(&ino);
        self.holds.push(ino);
    }
}

impl Outbox {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic under this lock is a bug already reported")
    }

    fn add(&self, f: impl FnOnce(&mut State)) {
        f(&mut self.state());
        self.ready.notify_one();
    }

    /// Acknowledges an invalidation.
    pub fn ack(&self, ack: Ack) {
        self.add(|s| {
            s.acks.insert(ack.number, ack);
        });
    }

    /// Keeps the acknowledgement with this number queued until [`resume_ack`](Self::resume_ack).
    pub(crate) fn delay_ack(&self, number: u64) {
        self.state().delayed.insert(number);
    }

    pub(crate) fn resume_ack(&self, number: u64) {
        self.add(|s| _ = s.delayed.remove(&number));
    }

    /// Releases promises, after the kernel has dropped what they covered.
    pub fn forget(&self, attrs: &[Ino], dirs: &[Ino]) {
        self.add(|s| {
            s.forget_attrs.extend(attrs.iter().map(|ino| ino.0));
            s.forget_dirs.extend(dirs.iter().map(|ino| ino.0));
        });
    }

    /// See [`Client::open_hold`](crate::client::Client::open_hold).
    pub fn open_hold(&self, ino: Ino) {
        self.add(|s| s.hold(ino.0));
    }

    /// See [`Client::unpin`](crate::client::Client::unpin).
    pub fn unpin(&self, ino: Ino, ver: u64) {
        self.add(|s| s.unpins.push(Version { ino: ino.0, ver }));
    }

    /// See [`Client::orphan_done`](crate::client::Client::orphan_done).
    pub fn orphan_done(&self, ino: Ino) {
        self.add(|s| s.orphans.extend([ino.0]));
    }

    /// See [`Client::progress`](crate::client::Client::progress).
    pub fn progress(&self, grant: u64, bytes: u64) {
        self.add(|s| {
            s.progress.insert(grant, bytes);
        });
    }

    /// Has the next renewal sent before its time.
    pub(crate) fn request_renewal(&self) {
        self.add(|s| s.is_renewal_due = true);
    }

    /// Whether a renewal was requested since the last call.
    pub(super) fn take_renewal_request(&self) -> bool {
        std::mem::take(&mut self.state().is_renewal_due)
    }

    /// Takes all queued messages, in order.
    pub(super) fn take(&self) -> Vec<FromClient> {
        let mut s = self.state();
        let mut out = Vec::new();
        for inos in batches(&mut s.holds) {
            out.push(Kind::OpenHold(OpenHold { inos }));
        }
        for attrs in batches(&mut s.forget_attrs) {
            out.push(Kind::Forget(Forget { attrs, dirs: Vec::new() }));
        }
        for dirs in batches(&mut s.forget_dirs) {
            out.push(Kind::Forget(Forget { attrs: Vec::new(), dirs }));
        }
        for versions in batches(&mut s.unpins) {
            out.push(Kind::Unpin(Unpin { versions }));
        }
        for inos in batches(&mut Vec::from_iter(std::mem::take(&mut s.orphans))) {
            out.push(Kind::OrphanDone(OrphanDone { inos }));
        }
        let progress = std::mem::take(&mut s.progress);
        out.extend(
            progress.into_iter().map(|(grant, bytes)| Kind::Progress(Progress { grant, bytes })),
        );
        let State { acks, delayed, .. } = &mut *s;
        let ready = acks.extract_if(.., |number, _| !delayed.contains(number));
        out.extend(ready.map(|(_, ack)| Kind::Ack(ack)));
        out.extend(self.writers.take().into_iter().map(Kind::Writers));
        let after = s.renewals;
        s.unproven.extend(out.iter().map(|kind| (after, kind.clone())));
        out.into_iter().map(|kind| FromClient { kind: Some(kind) }).collect()
    }

    /// Records that a renewal is sent after everything taken so far.
    pub(super) fn renewal_sent(&self) {
        self.state().renewals += 1;
    }

    /// Records the reply to the next renewal. Returns the promise releases (inodes, directories)
    /// that it confirms.
    pub(super) fn renewal_answered(&self) -> (Vec<Ino>, Vec<Ino>) {
        let mut s = self.state();
        s.answered += 1;
        let (mut attrs, mut dirs) = (Vec::new(), Vec::new());
        let answered = s.answered;
        while let Some((_, kind)) = s.unproven.pop_front_if(|(after, _)| *after < answered) {
            if let Kind::Forget(forget) = kind {
                attrs.extend(forget.attrs.into_iter().map(Ino));
                dirs.extend(forget.dirs.into_iter().map(Ino));
            }
        }
        (attrs, dirs)
    }

    /// Requeues the unconfirmed messages for a new stream.
    pub(super) fn rewind(&self) {
        let mut s = self.state();
        (s.renewals, s.answered) = (0, 0);
        // Holds and their ends are replayed in order, and the queued ones are the newest.
        let queued = [
            Kind::OpenHold(OpenHold { inos: std::mem::take(&mut s.holds) }),
            Kind::OrphanDone(OrphanDone { inos: Vec::from_iter(std::mem::take(&mut s.orphans)) }),
        ];
        let unconfirmed = std::mem::take(&mut s.unproven).into_iter().map(|(_, kind)| kind);
        for kind in unconfirmed.chain(queued) {
            match kind {
                Kind::OpenHold(m) => m.inos.into_iter().for_each(|ino| s.hold(ino)),
                Kind::Forget(m) => {
                    s.forget_attrs.extend(m.attrs);
                    s.forget_dirs.extend(m.dirs);
                }
                Kind::Unpin(m) => s.unpins.extend(m.versions),
                Kind::OrphanDone(m) => s.orphans.extend(m.inos),
                // A newer number may be waiting already.
                Kind::Progress(m) => {
                    s.progress.entry(m.grant).or_insert(m.bytes);
                }
                Kind::Ack(ack) => {
                    s.acks.entry(ack.number).or_insert(ack);
                }
                Kind::Writers(report) => self.writers.requeue(report),
                Kind::Attach(_) | Kind::Renew(_) => {}
            }
        }
    }

    /// Discards everything for a new session.
    pub(super) fn reset(&self) {
        *self.state() = State::default();
        self.writers.resend_list();
    }
}

fn batches<T>(all: &mut Vec<T>) -> Vec<Vec<T>> {
    let mut rest = std::mem::take(all);
    let mut out = Vec::new();
    while !rest.is_empty() {
        let behind = rest.split_off(rest.len().min(BATCH));
        out.push(std::mem::replace(&mut rest, behind));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(number: u64) -> Ack {
        Ack { number, ..Ack::default() }
    }

    fn acks(messages: &[FromClient]) -> Vec<u64> {
        let number = |m: &FromClient| match &m.kind {
            Some(Kind::Ack(ack)) => Some(ack.number),
            _ => None,
        };
        messages.iter().filter_map(number).collect()
    }

    #[test]
    fn unconfirmed_messages_are_resent_on_the_next_stream() {
        let out = Outbox::default();
        out.ack(ack(1));
        assert_eq!(acks(&out.take()), [1]);
        out.renewal_sent();
        out.ack(ack(2));
        assert_eq!(acks(&out.take()), [2]);
        out.renewal_answered();
        assert!(out.take().is_empty());
        out.rewind();
        assert_eq!(acks(&out.take()), [2], "1 was confirmed, 2 came after the renewal");
    }

    #[test]
    fn delayed_ack_holds_back_no_other() {
        let out = Outbox::default();
        out.delay_ack(1);
        [1, 2].into_iter().for_each(|number| out.ack(ack(number)));
        assert_eq!(acks(&out.take()), [2]);
        out.resume_ack(1);
        assert_eq!(acks(&out.take()), [1]);
    }

    #[test]
    fn promise_release_is_confirmed_by_the_next_renewal() {
        let out = Outbox::default();
        out.forget(&[Ino(5)], &[Ino(6)]);
        out.open_hold(Ino(5));
        let sent = out.take();
        assert!(matches!(sent[0].kind, Some(Kind::OpenHold(_))), "holds go first: {sent:?}");
        out.renewal_sent();
        assert_eq!(out.renewal_answered(), (vec![Ino(5)], vec![Ino(6)]));
        assert_eq!(out.renewal_answered(), (vec![], vec![]));
    }

    #[test]
    fn regression_last_of_hold_and_close_wins_in_a_batch_and_after_a_reconnect() {
        // Each bit of `holds` selects one of three calls. The first `sent` reach the old stream.
        for (holds, sent) in (0..8).flat_map(|holds| (0..=3).map(move |sent| (holds, sent))) {
            let out = Outbox::default();
            for call in 0..3 {
                match holds >> call & 1 {
                    1 => out.open_hold(Ino(5)),
                    _ => out.orphan_done(Ino(5)),
                }
                if call < sent {
                    out.take();
                }
            }
            out.rewind();
            let is_held = matches!(out.take().pop().unwrap().kind, Some(Kind::OpenHold(_)));
            assert_eq!(is_held, holds >> 2 == 1, "calls {holds:03b}, {sent} sent");
        }
    }

    #[test]
    fn batches_are_bounded() {
        let out = Outbox::default();
        (0..=BATCH as u64).for_each(|i| out.open_hold(Ino(i)));
        assert_eq!(out.take().len(), 2);
    }
}
