//! The replicas on this store's disk: keeps the objects, the index and the reports consistent.

use super::drain::DrainGate;
use super::names::Name;
use super::replica_index::PAGE;
use super::{ReplicaIndex, Reporter, copy_of, interrupted, now_s};
use crate::storage::objects::{Depth, Entry, Health, ObjectStore};
use dfs_core::extent::ObjectName;
use dfs_core::outcome::Outcome;
use dfs_core::{Code, Result};
use dfs_proto::v1;
use dfs_threads::Threads;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The objects of a file store with their index. Synchronous methods block on the disk.
pub(super) struct LocalReplicas {
    pub(super) objects: ObjectStore,
    pub(super) copies: ReplicaIndex,
    pub(super) reporter: Reporter,
    pub(super) threads: Threads,
    pub(super) drain: DrainGate,
    /// The outcome of writes to the index.
    pub(super) indexing: Mutex<Outcome>,
    /// The outcome of certificate renewal.
    pub(super) renewal: Mutex<Outcome>,
}

impl LocalReplicas {
    /// Runs blocking disk work off the async workers.
    pub(super) async fn spawn_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&LocalReplicas) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let me = self.clone();
        let done = self.threads.spawn_blocking(async move { work(&me) });
        done.await.map_err(|_| interrupted())?
    }

    /// Indexes the objects that the index lacks.
    pub(super) fn index_objects(&self) -> Result<()> {
        let version = self.copies.minver()?.max(1);
        let mut found = Vec::new();
        for entry in self.objects.list() {
            let Entry::Object { name, .. } = entry? else { continue };
            if let Some(copy) = self.copies.get(&Name::Object(name))? {
                if copy.tombstone {
                    // The previous process died between the tombstone and the removal, or the index
                    // is wrong.
                    self.objects.quarantine(name, now_s())?;
                }
                continue;
            }
            let len = match self.objects.content_len(name) {
                // One corrupt file must not keep the store from starting.
                Err(error) if error.code == Code::BadChecksum => {
                    self.objects.quarantine(name, now_s()).map(|()| None)
                }
                len => len,
            };
            let Some(len) = len? else { continue };
            found.push(copy_of(name, version, len));
            if found.len() == PAGE {
                self.copies.add(&std::mem::take(&mut found))?;
            }
        }
        self.copies.add(&found)
    }

    pub(super) fn pages(self: &Arc<Self>) -> mpsc::Receiver<Result<Vec<v1::Copy>>> {
        let (tx, rx) = mpsc::channel(1);
        let me = self.clone();
        dfs_threads::spawn(async move {
            let mut after = String::new();
            loop {
                let from = std::mem::take(&mut after);
                let page = me.spawn_blocking(move |local| local.copies.page(&from)).await;
                let last = page.as_ref().ok().and_then(|page| page.last());
                let last = last.map(|copy| copy.name.clone());
                if tx.send(page).await.is_err() {
                    return;
                }
                let Some(last) = last else { return };
                after = last;
            }
        });
        rx
    }

    pub(super) fn raise(&self, minver: u64) -> Result<bool> {
        if minver <= self.copies.minver()? {
            return Ok(false);
        }
        let mut quarantined = 0;
        for copy in self.copies.raise(minver)? {
            if self.copies.forget(&copy)?
                && !copy.tombstone
                && let Name::Object(name) = Name::parse(&copy.name)?
            {
                self.objects.quarantine(name, now_s())?;
                quarantined += 1;
            }
        }
        tracing::info!(minver, quarantined, "minver was raised");
        Ok(quarantined > 0)
    }

    /// See [`ReplicaIndex::put`].
    pub(super) async fn put(self: &Arc<Self>, copy: &v1::Copy, is_new: bool) -> Result<()> {
        let copy = copy.clone();
        let put = self.spawn_blocking(move |local| local.copies.put(&copy, is_new)).await;
        self.note_indexing(&put);
        put
    }

    /// Records tombstones and removes their replicas. For each new tombstone, returns whether there
    /// was a replica.
    pub(super) fn record_tombstones(&self, deleted: &[v1::Copy]) -> Result<Vec<bool>> {
        let recorded = self.copies.delete(deleted)?;
        recorded
            .into_iter()
            .map(|(tombstone, had)| {
                self.reporter.report(tombstone);
                had.as_ref().map_or(Ok(()), |copy| self.remove(copy)).map(|()| had.is_some())
            })
            .collect()
    }

    /// Fails with `StaleLeader` if a newer leader than this one is known; 0 is not a leader.
    pub(super) fn check_leader(&self, leader: u64) -> Result<()> {
        if leader != 0 && leader < self.copies.leader()? {
            fail!(StaleLeader, "another name server has taken over");
        }
        Ok(())
    }

    /// Removes the data of a replica. The objects of a whole file stay until their own versions
    /// become obsolete, because a mount may use them.
    pub(super) fn remove(&self, copy: &v1::Copy) -> Result<()> {
        match Name::parse(&copy.name)? {
            Name::Object(name) => self.objects.remove(name).map(drop),
            Name::File(_) => Ok(()),
        }
    }

    /// Whether a replica's file is on disk with the right length.
    pub(super) fn is_on_disk(&self, copy: &v1::Copy) -> bool {
        match Name::parse(&copy.name) {
            Ok(Name::Object(name)) => {
                self.objects.content_len(name).is_ok_and(|len| len == Some(copy.len))
            }
            found => found.is_ok(),
        }
    }

    /// The health of a replica; `None` if this store does not hold one.
    pub(super) fn examine(&self, object: ObjectName, depth: Depth) -> Result<Option<Health>> {
        if !self.holds(object)? {
            return Ok(None);
        }
        let health = self.objects.examine(object, depth);
        // A replica that was dropped in the meantime is not corrupt.
        Ok((health.is_intact() || self.holds(object)?).then_some(health))
    }

    /// Whether the index has a replica of an object.
    pub(super) fn holds(&self, object: ObjectName) -> Result<bool> {
        Ok(self.copies.get(&Name::Object(object))?.is_some_and(|copy| !copy.tombstone))
    }
}
