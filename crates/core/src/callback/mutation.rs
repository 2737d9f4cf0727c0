//! The life cycle of a mutation: intents, pushes, readiness and commit or abort.

use super::{CallbackManager, Effect, Hold, IntentKey, Item, Key, MutationId};
use crate::seq::Sequencer;
use crate::{BootTime, Ino, Seq, SessionId};
use std::collections::{BTreeMap, BTreeSet};

/// Between `Begin` and `Committed` or `Abort`.
#[derive(Debug)]
pub(super) struct Mutation {
    pub(super) origin: SessionId,
    /// Set by `Push`.
    pushed: Option<PushState>,
}

#[derive(Debug, Default)]
pub(super) struct PushState {
    items: Vec<Item>,
    origin_open: Vec<Ino>,
    /// Sessions whose ack is missing.
    waiting: usize,
}

impl PushState {
    fn orphans(&self) -> impl Iterator<Item = Ino> + '_ {
        self.items.iter().filter_map(|item| match item {
            Item::Nlink0 { ino } => Some(*ino),
            _ => None,
        })
    }
}

impl CallbackManager {
    /// H3, H4: takes the intents or queues for them.
    pub(super) fn begin(
        &mut self,
        m: MutationId,
        origin: SessionId,
        intents: Vec<(IntentKey, Hold)>,
        out: &mut Vec<Effect>,
    ) {
        self.mutations.insert(m, Mutation { origin, pushed: None });
        if self.intents.begin(m, intents) {
            out.push(Effect::Granted { m }); // H3
        }
    }

    /// H3: notifies all holders except the origin and starts waiting for their acks.
    pub(super) fn push(
        &mut self,
        now: BootTime,
        m: MutationId,
        mut items: Vec<Item>,
        origin_open: Vec<Ino>,
        seq: &mut Sequencer,
        out: &mut Vec<Effect>,
    ) {
        let mutation = self.mutations.get(&m).expect("push of an unknown mutation");
        assert!(self.intents.granted(m), "push of mutation {m} before all intents are held");
        assert!(mutation.pushed.is_none(), "second push of mutation {m}");
        let origin = mutation.origin;
        let number = seq.next();
        let mut shares: BTreeMap<SessionId, Vec<Item>> = BTreeMap::new();
        for item in &mut items {
            assert!(self.intents.cover(m, item), "mutation {m} has no intent for {item:?}");
            let key = item.key();
            let holders: Vec<SessionId> = match item {
                Item::Undelegate { dir } => self.delegate_of(*dir).into_iter().collect(),
                Item::Nlink0 { .. } => {
                    let is_active = |it: &SessionId| self.queues[it].active;
                    let asked = self.holds.incomplete().filter(is_active);
                    Vec::from_iter(BTreeSet::from_iter(self.promises.holders(key).chain(asked)))
                }
                _ => self.promises.holders(key).collect(),
            };
            let hot = self.heat.changed(now, key, holders.len(), &self.config);
            if let (true, Key::Dir(dir)) = (hot, key) {
                // Invalidating single names would keep the promises, and the flood of pushes.
                *item = Item::DirAll { dir };
            }
            for session in holders.into_iter().filter(|s| *s != origin) {
                shares.entry(session).or_default().push(item.clone());
            }
        }
        let mut notices = BTreeMap::from_iter(self.removal_notices(origin, &items));
        for (session, item) in self.holders_without_promise(origin, &items) {
            let notice = notices.entry(session).or_default();
            // The notice to an evicted session already ends with it.
            if notice.last() != Some(&item) {
                notice.push(item);
            }
        }
        for (session, notice) in notices {
            match shares.get_mut(&session) {
                Some(share) => {
                    share.retain(|item| !notice.contains(item));
                    share.extend(notice);
                }
                None => self.enqueue(now, session, notice, number, None, out),
            }
        }
        self.send_shares(now, m, PushState { items, origin_open, waiting: 0 }, shares, number, out);
    }

    /// The inodes that a running mutation takes the last link from.
    pub(super) fn being_removed(&self) -> BTreeSet<Ino> {
        self.mutations.values().flat_map(|it| &it.pushed).flat_map(PushState::orphans).collect()
    }

    /// The removals among `items` that a session would miss although it has an open hold. The hold
    /// outlasts the close of a linked file, and its client ends it when it learns of the removal.
    fn holders_without_promise(&self, origin: SessionId, items: &[Item]) -> Vec<(SessionId, Item)> {
        let mut missed = Vec::new();
        for item in items {
            let Item::Nlink0 { ino } = item else { continue };
            let misses = |session: &SessionId| {
                *session != origin
                    && !self.promises.has(*session, item.key())
                    && self.queues.get(session).is_some_and(|queue| queue.active)
            };
            missed.extend(self.holds.of(*ino).filter(misses).map(|it| (it, item.clone())));
        }
        missed
    }

    /// Sends each session its invalidations, and lets the mutation wait for the acks.
    pub(super) fn send_shares(
        &mut self,
        now: BootTime,
        m: MutationId,
        mut pushed: PushState,
        shares: BTreeMap<SessionId, Vec<Item>>,
        number: Seq,
        out: &mut Vec<Effect>,
    ) {
        let waiting = shares.len();
        pushed.waiting = waiting;
        let mutation = self.mutations.get_mut(&m).expect("a running mutation");
        mutation.pushed = Some(pushed);
        for (session, share) in shares {
            self.enqueue(now, session, share, number, Some(m), out);
        }
        if waiting == 0 {
            self.ready(m, out);
        }
    }

    /// Removes one session from the wait set of `m`.
    pub(super) fn remove_awaited_session(&mut self, m: MutationId, out: &mut Vec<Effect>) {
        let Some(mutation) = self.mutations.get_mut(&m) else { return }; // aborted meanwhile
        let pushed = mutation.pushed.as_mut().expect("a mutation that is waited for was pushed");
        pushed.waiting -= 1;
        if pushed.waiting == 0 {
            self.ready(m, out); // H5
        }
    }

    fn ready(&self, m: MutationId, out: &mut Vec<Effect>) {
        let mutation = &self.mutations[&m];
        let pushed = mutation.pushed.as_ref().expect("a pushed mutation");
        let mut open = Vec::new();
        for ino in pushed.orphans() {
            open.extend(self.holds.of(ino).map(|session| (session, ino)));
            let own = (mutation.origin, ino);
            if pushed.origin_open.contains(&ino) && !open.contains(&own) {
                open.push(own);
            }
        }
        let mut kept = Vec::new();
        for item in &pushed.items {
            if let Item::Data { ino, old_ver, .. } = item {
                let sessions = self.pins.of((*ino, *old_ver));
                kept.extend(sessions.map(|session| (session, *ino, *old_ver)));
            }
        }
        out.push(Effect::Ready { m, open, kept });
    }

    /// H8. Consumed promises ended with their acks; the origin keeps its own.
    pub(super) fn committed(
        &mut self,
        now: BootTime,
        m: MutationId,
        mut keep: Vec<Key>,
        delegate: bool,
        out: &mut Vec<Effect>,
    ) {
        let mutation = self.mutations.remove(&m).expect("commit of an unknown mutation");
        let pushed = mutation.pushed.expect("commit of a mutation that was not pushed");
        assert_eq!(pushed.waiting, 0, "commit of mutation {m} before it was ready");
        // First, so that no hold on them is shed.
        pushed.orphans().for_each(|ino| self.orphan(now, ino));
        for ino in pushed.orphans().filter(|ino| pushed.origin_open.contains(ino)) {
            self.hold_open(mutation.origin, &[ino]);
        }
        let left = self.intents.release(m);
        // Promise before waking the queue, but not if another mutation shares the key. That one has
        // already pushed and would not notify a new holder.
        keep.retain(|key| {
            !self.intents.conflicts_after_own(*key) && self.try_promise(now, mutation.origin, *key)
        });
        let delegated = if delegate { self.delegate(mutation.origin, &keep) } else { Vec::new() };
        out.push(Effect::Kept { m, keys: keep, delegated });
        self.wake(left, out);
    }

    /// H9. Outstanding acks now matter only to their sessions.
    pub(super) fn abort(&mut self, m: MutationId, out: &mut Vec<Effect>) {
        self.mutations.remove(&m);
        let left = self.intents.release(m);
        self.wake(left, out);
    }

    fn wake(&mut self, left: Vec<IntentKey>, out: &mut Vec<Effect>) {
        out.extend(self.intents.wake(left).into_iter().map(|m| Effect::Granted { m }));
    }
}
