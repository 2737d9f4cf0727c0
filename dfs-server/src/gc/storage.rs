//! The operations that the collector needs on stored objects, and those of a single server.

use crate::bucket::Mirror;
use crate::nameserver::NameServer;
use crate::storage::objects::{Entry, ObjectStore, QuarantineEntry, Totals};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A disk is short of space when less than this share of it is free.
const SHORT_SHARE: u64 = 10;

/// Where objects are stored. A `store` is the address of a file store, or empty on a single server.
pub trait Storage: Send + Sync {
    /// Fails with `Grace` until the location of every object can be known.
    fn is_ready(&self) -> Result<()>;
    /// The mirror of the metadata, if the objects are in a bucket.
    fn mirror(&self) -> Option<&Arc<Mirror>> {
        None
    }
    /// Whether garbage should be deleted without its usual delay.
    fn is_space_short(&self) -> bool;
    /// The objects in service, with their sizes.
    fn inventory(&self) -> BoxFuture<'_, Result<Vec<(ObjectName, u64)>>>;
    /// Calls `each`, which may block, for the same objects. Large stores override this, so that
    /// the list is not held in memory.
    fn list(&self, mut each: Box<dyn FnMut(ObjectName, u64) + Send>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.inventory().await?.into_iter().for_each(|(name, bytes)| each(name, bytes));
            Ok(())
        })
    }
    /// The size of each object; 0 if it is not stored.
    fn sizes(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<u64>>>;
    /// Deletes all known replicas of these objects. Returns those for which that succeeded.
    fn delete(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<ObjectName>>>;
    /// Quarantines all known replicas of these objects.
    fn quarantine(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<()>>;
    /// An audit has found a replica in service of every referenced object.
    fn found_complete(&self) {}
    /// Whether a store counts as absent until an audit finds its replicas replaced.
    fn has_absent_stores(&self) -> bool {
        false
    }

    /// The size of the quarantine in all stores.
    fn quarantine_totals(&self) -> Result<Totals>;
    /// The stores that can have a quarantine.
    fn stores(&self) -> Vec<String>;
    /// The quarantined replicas of one store, with their ages.
    fn quarantined<'a>(
        &'a self,
        store: &'a str,
    ) -> BoxFuture<'a, Result<Vec<(QuarantineEntry, Duration)>>>;
    /// Whether each object has fewer replicas in service than it should.
    fn lack_replicas(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<bool>>>;
    /// Returns quarantined replicas to service.
    fn restore<'a>(
        &'a self,
        store: &'a str,
        entries: Vec<QuarantineEntry>,
    ) -> BoxFuture<'a, Result<()>>;
    /// Deletes quarantined replicas.
    fn purge<'a>(
        &'a self,
        store: &'a str,
        entries: Vec<QuarantineEntry>,
    ) -> BoxFuture<'a, Result<()>>;
}

/// The inventory of a storage that implements [`Storage::list`].
pub(crate) async fn collect(storage: &dyn Storage) -> Result<Vec<(ObjectName, u64)>> {
    let found = Arc::new(Mutex::new(Vec::new()));
    let shared = found.clone();
    storage.list(Box::new(move |name, bytes| shared.lock().push((name, bytes)))).await?;
    Ok(std::mem::take(&mut *found.lock()))
}

/// Whether a disk with this much used and free space is short of space.
pub fn is_short(used: u64, free: u64) -> bool {
    free < used.saturating_add(free) / SHORT_SHARE || free < dfs_core::limits::STRIPE_UNIT
}

/// The object directory of a single server.
pub struct LocalStorage {
    server: Arc<NameServer>,
}

impl LocalStorage {
    /// The local objects of `server`.
    pub fn new(server: Arc<NameServer>) -> LocalStorage {
        LocalStorage { server }
    }

    fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ObjectStore, i64) -> Result<T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        Box::pin(
            self.server
                .blocking(|server| work(server.objects.local(), server.clock.wall().seconds)),
        )
    }
}

impl Storage for LocalStorage {
    fn is_ready(&self) -> Result<()> {
        Ok(())
    }

    fn is_space_short(&self) -> bool {
        let space = self.server.objects.statfs();
        space.is_ok_and(|space| is_short(space.total.saturating_sub(space.free), space.available))
    }

    fn inventory(&self) -> BoxFuture<'_, Result<Vec<(ObjectName, u64)>>> {
        Box::pin(collect(self))
    }

    fn list(&self, mut each: Box<dyn FnMut(ObjectName, u64) + Send>) -> BoxFuture<'_, Result<()>> {
        self.on_disk(move |objects, _| {
            for entry in objects.list() {
                if let Entry::Object { name, bytes, .. } = entry? {
                    each(name, bytes);
                }
            }
            Ok(())
        })
    }

    fn sizes(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<u64>>> {
        self.on_disk(|objects, _| {
            names.into_iter().map(|name| Ok(objects.file_len(name)?.unwrap_or(0))).collect()
        })
    }

    fn delete(&self, mut names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<ObjectName>>> {
        self.on_disk(|objects, _| {
            let warn = |error: &_| tracing::warn!(%error, "cannot delete garbage");
            names.retain(|name| objects.remove(*name).inspect_err(warn).is_ok());
            Ok(names)
        })
    }

    fn quarantine(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<()>> {
        self.on_disk(|objects, now_s| {
            names.into_iter().try_for_each(|name| objects.quarantine(name, now_s))
        })
    }

    fn quarantine_totals(&self) -> Result<Totals> {
        self.server.objects.local().quarantine_totals()
    }

    fn stores(&self) -> Vec<String> {
        vec![String::new()]
    }

    fn quarantined(&self, _: &str) -> BoxFuture<'_, Result<Vec<(QuarantineEntry, Duration)>>> {
        self.on_disk(|objects, now_s| {
            Ok(objects.quarantined()?.into_iter().map(|entry| (entry, entry.age(now_s))).collect())
        })
    }

    fn lack_replicas(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<bool>>> {
        // Restoring keeps whichever of the two files is intact.
        Box::pin(std::future::ready(Ok(vec![true; names.len()])))
    }

    fn restore(&self, _: &str, entries: Vec<QuarantineEntry>) -> BoxFuture<'_, Result<()>> {
        self.on_disk(|objects, _| {
            entries
                .into_iter()
                .try_for_each(|entry| objects.restore(entry.name, entry.since_s).map(drop))
        })
    }

    fn purge(&self, _: &str, entries: Vec<QuarantineEntry>) -> BoxFuture<'_, Result<()>> {
        self.on_disk(|objects, _| {
            entries
                .into_iter()
                .try_for_each(|entry| objects.purge(entry.name, entry.since_s).map(drop))
        })
    }
}
