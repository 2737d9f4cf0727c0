//! Cache coherence: callback promises, invalidations, directory delegations and watchers.
//!
//! A promise is registered before the state is read, and a change is committed only after every
//! other holder of a promise has acknowledged its invalidation or has lapsed (I5, I6).
//!
//! Reads obtain their promises here. A mutation registers its intents, sends its invalidations and
//! waits; after the commit, its items go to the watchers through `changes`. `delegations` records
//! the delegates for the next leader, `eviction` delegates on request, and `holders` reports which
//! clients cache a file.

pub(crate) mod changes;
pub(crate) mod delegations;
pub(crate) mod eviction;
pub(crate) mod holders;
pub(crate) mod invalidation;
pub mod promises;

use super::op::recent::RecentChanges;
use super::state::State;
use changes::{ChangedItems, Changes};
use delegations::DelegationRecorder;
use dfs_core::callback::Key;
use dfs_core::time::Timestamp;
use dfs_core::{Result, Seq, SessionId};
use holders::Watchers;
use std::path::Path;
use std::sync::Arc;

/// Keeps the caches of clients coherent.
pub struct Coherence {
    state: Arc<State>,
    /// When names and attributes last changed.
    pub recent: Arc<RecentChanges>,
    pub(crate) delegations: DelegationRecorder,
    changes: Changes,
    watchers: Arc<Watchers>,
}

impl Coherence {
    /// The callback manager of a server that starts at `now` and broadcasts to `changes`.
    pub(super) fn new(state: Arc<State>, changes: Changes, now: Timestamp) -> Coherence {
        let recent = Arc::new(RecentChanges::new(now));
        let delegations = DelegationRecorder { state: state.clone() };
        Coherence { state, recent, delegations, changes, watchers: Arc::default() }
    }

    /// Restores the delegations in the file of an earlier release. Call this before serving any
    /// client.
    pub fn remember_delegations(&self, path: &Path) -> Result<()> {
        self.delegations.import_file(path)
    }

    /// Sends a completed change to the watchers.
    pub(super) fn announce(&self, changed: ChangedItems) {
        self.watchers.forget(&changed);
        self.changes.broadcast(changed);
    }

    /// Whether the server would wait for the session's acknowledgement before changing something
    /// promised to it (I7). Has no side effects.
    pub fn counts_on(&self, sid: SessionId, epoch: Seq) -> bool {
        let now = self.state.clock.now();
        let machines = self.state.inspect();
        machines.sessions.check_read(sid, epoch, now).is_ok()
    }

    /// The first of these keys that could change without an invalidation to the session (I6). Has
    /// no side effects. Fails as the metadata store does.
    pub fn first_unpromised(
        &self,
        sid: SessionId,
        keys: impl IntoIterator<Item = Key>,
    ) -> Result<Option<Key>> {
        let machines = self.state.inspect();
        // Nothing changes during the grace period, and an in-flight change grants its promises only
        // when it ends.
        if machines.sessions.in_grace() || machines.hub.totals().mutations > 0 {
            return Ok(None);
        }
        for key in keys.into_iter().filter(|key| !machines.hub.promised(sid, *key)) {
            let (Key::Attr(ino) | Key::Dir(ino)) = key;
            // An unlinked or not yet created inode can be changed only by a client that has it
            // open.
            if self.state.store.inode(ino)?.is_some_and(|inode| inode.attr.nlink > 0) {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}
