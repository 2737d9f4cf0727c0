//! Keeps new replicas off a store that is being drained. Writers place data by lists of stores that
//! may predate the drain, so only the store itself can guarantee that it stays empty.

use dfs_core::Result;
use dfs_proto::v1::ClusterInfo;
use parking_lot::Mutex;
use std::sync::Arc;

/// Admits writes until the store is drained, and counts those in flight.
#[derive(Default)]
pub(super) struct DrainGate(Arc<Mutex<DrainState>>);

/// What a heartbeat reports about the drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DrainState {
    /// New writes are refused.
    pub(super) is_draining: bool,
    /// Writes that were admitted and have not ended.
    pub(super) writes: u64,
}

/// A write in flight. It must last until the replica is in the index.
pub(super) struct WritePermit(Arc<Mutex<DrainState>>);

impl DrainGate {
    pub(super) fn state(&self) -> DrainState {
        *self.0.lock()
    }

    /// Admits a write. Fails with `NoSpace`, for which writers of every release use another store.
    pub(super) fn admit(&self) -> Result<WritePermit> {
        let mut state = self.0.lock();
        require!(!state.is_draining, NoSpace, "the file store is drained and accepts no new data");
        state.writes += 1;
        Ok(WritePermit(self.0.clone()))
    }

    /// Applies the membership in the reply to a heartbeat, and returns whether the state changed.
    /// Replies can overtake each other, so a drain ends only if that heartbeat `was_draining`.
    pub(super) fn update(
        &self,
        address: &str,
        cluster: Option<&ClusterInfo>,
        was_draining: bool,
    ) -> bool {
        let listed = cluster.map(|cluster| cluster.stores.iter().find(|it| it.address == address));
        let is_draining = match listed {
            Some(Some(store)) => store.draining,
            // The store is not registered yet.
            Some(None) => return false,
            // The name server has no other stores.
            None => false,
        };
        let mut state = self.0.lock();
        let is_changed = state.is_draining != is_draining && (is_draining || was_draining);
        if is_changed {
            state.is_draining = is_draining;
            tracing::info!(is_draining, "the drain state of this file store has changed");
        }
        is_changed
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        self.0.lock().writes -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::v1::StoreInfo;

    fn listing(draining: bool) -> ClusterInfo {
        let store = StoreInfo { address: "a".into(), draining, ..StoreInfo::default() };
        ClusterInfo { stores: vec![store], ..ClusterInfo::default() }
    }

    #[test]
    fn drain_counts_earlier_writes_and_outlasts_an_outdated_reply() {
        let gate = DrainGate::default();
        let write = gate.admit().unwrap();
        assert!(gate.update("a", Some(&listing(true)), false) && gate.admit().is_err());
        assert_eq!(gate.state(), DrainState { is_draining: true, writes: 1 });
        drop(write);
        assert!(!gate.update("a", Some(&listing(false)), false), "it was sent before the drain");
        assert!(!gate.update("a", Some(&ClusterInfo::default()), true), "it is not registered");
        assert_eq!(gate.state(), DrainState { is_draining: true, writes: 0 });
        assert!(gate.update("a", Some(&listing(false)), true) && gate.admit().is_ok());
    }
}
