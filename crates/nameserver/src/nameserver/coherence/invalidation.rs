//! Invalidates the caches of clients, for a mutation or without a change.

use super::Coherence;
use crate::nameserver::mutation::{GrantedPromises, Signal};
use crate::nameserver::replies::stopping;
use crate::nameserver::resolve::lineage;
use crate::nameserver::state::{NOBODY, State};
use crate::storage::metadata::records::{Point, View};
use dfs_core::callback::{self, Hold, IntentKey, Key, MutationId};
use dfs_core::history::view::in_view;
use dfs_core::{Code, FsError, Ino, Result, Seq, SessionId, limits, negotiate};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Bounds a recall while a client keeps creating directories.
const RECALL_ROUNDS: usize = 32;

/// A mutation registered with the callback manager; aborted on drop.
pub struct RegisteredMutation {
    state: Arc<State>,
    /// The session that is not invalidated.
    pub origin: SessionId,
    pub m: MutationId,
    ended: bool,
}

impl RegisteredMutation {
    /// Registers a mutation. The receiver is signalled when its intents are held.
    pub fn begin(
        state: Arc<State>,
        origin: SessionId,
        intents: Vec<(IntentKey, Hold)>,
    ) -> (RegisteredMutation, oneshot::Receiver<Signal>) {
        let now = state.clock.now();
        let (m, granted) = state.lock().begin(now, origin, intents);
        (RegisteredMutation { state, origin, m, ended: false }, granted)
    }

    /// Ends the mutation, and returns which promises of `keep` its origin received.
    pub fn committed(mut self, keep: Vec<Key>, may_delegate: bool) -> (GrantedPromises, Seq) {
        self.ended = true;
        let mut machines = self.state.lock();
        let kept =
            machines.committed(self.state.clock.now(), self.m, self.origin, keep, may_delegate);
        (kept, machines.as_of())
    }
}

impl Drop for RegisteredMutation {
    fn drop(&mut self) {
        if !self.ended {
            self.state.lock().abort(self.state.clock.now(), self.m);
        }
    }
}

impl Coherence {
    /// Recalls delegations, and returns when each delegate has sent its changes or its session has
    /// lapsed. Must not be called with an intent held.
    pub async fn end_delegations(&self, inos: &[Ino]) -> Result<()> {
        for inos in inos.chunks(limits::DELEGATED_PER_REQUEST) {
            let items = inos.iter().map(|&dir| callback::Item::Undelegate { dir });
            self.invalidate(NOBODY, Vec::new(), items.collect()).await?;
            self.delegations.record_recall(inos);
        }
        Ok(())
    }

    /// Recalls the delegation of an inode, if another session has it.
    pub async fn recall_for(&self, session: SessionId, ino: Ino) -> Result<()> {
        let delegated = self.state.lock().hub.delegated_from(session, Key::Attr(ino));
        self.end_delegations(delegated.as_slice()).await
    }

    /// Waits for all earlier in-flight changes of an inode.
    pub async fn settled(&self, ino: Ino) -> Result<()> {
        let intents = vec![(IntentKey::Attr(ino), Hold::Exclusive)];
        let (_running, granted) = RegisteredMutation::begin(self.state.clone(), NOBODY, intents);
        granted.await.map(drop).map_err(|_| stopping())
    }

    /// Notifies the clients that cache a file that it has an appender (`Promised.appended`).
    pub async fn notify_appender(&self, ino: Ino) {
        let intents = vec![(IntentKey::Attr(ino), Hold::Exclusive)];
        let items = vec![callback::Item::Attr { ino }];
        if let Err(error) = self.invalidate(NOBODY, intents, items).await {
            tracing::debug!(%ino, %error, "cannot notify clients of an appender");
        }
    }

    /// Invalidates unchanged items at all clients but `origin`, and waits for their acks.
    pub async fn invalidate(
        &self,
        origin: SessionId,
        intents: Vec<(IntentKey, Hold)>,
        items: Vec<callback::Item>,
    ) -> Result<()> {
        let (running, granted) = RegisteredMutation::begin(self.state.clone(), origin, intents);
        granted.await.map_err(|_| stopping())?;
        let acked = self.state.lock().push(self.state.clock.now(), running.m, items, Vec::new());
        acked.await.map_err(|_| stopping())?;
        running.committed(Vec::new(), false);
        Ok(())
    }

    /// Invalidates the names of `dirs` and the attributes of `files` in the views of the points that
    /// are `affected`. Nothing else ever changes an old tree.
    pub(crate) async fn invalidate_in_views(
        &self,
        dirs: &[Ino],
        files: &[Ino],
        is_affected: impl Fn(&Point) -> bool,
    ) -> Result<()> {
        let (mut intents, mut items) = (Vec::new(), Vec::new());
        {
            let tables = self.state.catalog.tables();
            let is_meant = |view: &View| tables.points.get(&view.point).is_some_and(&is_affected);
            for (number, _) in tables.views.iter().filter(|(_, view)| is_meant(view)) {
                let old = |ino: &Ino| in_view(*number, *ino);
                for dir in dirs.iter().filter_map(old) {
                    intents.push((IntentKey::Dir(dir), Hold::Exclusive));
                    items.push(callback::Item::DirAll { dir });
                }
                for ino in files.iter().filter_map(old) {
                    intents.push((IntentKey::Attr(ino), Hold::Exclusive));
                    items.push(callback::Item::Attr { ino });
                }
            }
        }
        if items.is_empty() { Ok(()) } else { self.invalidate(NOBODY, intents, items).await }
    }

    /// Recalls all delegations, so that their pending changes arrive. Fails with `Grace`
    /// while clients reclaim their state after a restart.
    pub async fn recall_delegations(&self) -> Result<()> {
        self.end_delegations(&self.delegated()?).await
    }

    /// Recalls the delegations of the sessions whose client ID starts with `tag`. They get no new
    /// ones until they attach again.
    #[doc(hidden)]
    pub async fn withdraw_delegations(&self, tag: &[u8]) -> Result<()> {
        let inos = {
            let mut machines = self.state.lock();
            let rows = machines.rows.iter().filter(|(_, row)| row.uuid.starts_with(tag));
            let sessions = BTreeSet::from_iter(rows.map(|(sid, _)| *sid));
            sessions.iter().for_each(|sid| machines.outboxes.withdraw(*sid, negotiate::DELEGATION));
            let held = machines.hub.delegations().into_iter();
            Vec::from_iter(held.filter(|(_, sid)| sessions.contains(sid)).map(|(ino, _)| ino))
        };
        self.end_delegations(&inos).await
    }

    /// Like [`recall_delegations`](Coherence::recall_delegations), for a directory and all below it.
    pub async fn recall_below(&self, dir: Ino) -> Result<()> {
        let mut seen = BTreeSet::new();
        // The changes that arrive can create directories that are delegated in turn.
        for _ in 0..RECALL_ROUNDS {
            let mut inos = Vec::new();
            for ino in self.delegated()?.into_iter().filter(|ino| seen.insert(*ino)) {
                if dir == Ino::ROOT || lineage(&*self.state.store, ino)?.contains(&dir) {
                    inos.push(ino);
                }
            }
            if inos.is_empty() {
                break;
            }
            self.end_delegations(&inos).await?;
        }
        Ok(())
    }

    fn delegated(&self) -> Result<Vec<Ino>> {
        let machines = self.state.lock();
        if machines.sessions.in_grace() {
            let text = "clients are still resending changes from before the restart";
            return Err(FsError::new(Code::Grace(Duration::from_secs(1)), text));
        }
        Ok(machines.hub.delegations().into_iter().map(|(ino, _)| ino).collect())
    }
}
