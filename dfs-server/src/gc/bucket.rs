//! The collector's operations on a bucket, and on the local quarantine from before the bucket.

use super::{LocalStorage, Storage, collect, is_short};
use crate::bucket::Mirror;
use crate::nameserver::NameServer;
use crate::storage::objects::{QuarantineEntry, Totals};
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// The name of the bucket among the stores.
const BUCKET: &str = "bucket";

/// The objects of a server with a bucket.
pub struct BucketStorage {
    server: Arc<NameServer>,
    mirror: Arc<Mirror>,
    local: LocalStorage,
}

impl BucketStorage {
    /// The objects of `server`, in the bucket of `mirror`.
    pub fn new(server: Arc<NameServer>, mirror: Arc<Mirror>) -> BucketStorage {
        BucketStorage { local: LocalStorage::new(server.clone()), server, mirror }
    }

    async fn delete_all(&self, names: Vec<ObjectName>) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        self.mirror.prepare_deletion(&names).await?;
        self.mirror.objects.delete(names).await
    }
}

impl Storage for BucketStorage {
    fn is_ready(&self) -> Result<()> {
        Ok(())
    }

    fn mirror(&self) -> Option<&Arc<Mirror>> {
        Some(&self.mirror)
    }

    fn is_space_short(&self) -> bool {
        let space = self.mirror.objects.space();
        is_short(space.total - space.free, space.free)
    }

    fn inventory(&self) -> BoxFuture<'_, Result<Vec<(ObjectName, u64)>>> {
        Box::pin(collect(self))
    }

    fn list(&self, each: Box<dyn FnMut(ObjectName, u64) + Send>) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.mirror.objects.each(each))
    }

    fn sizes(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<u64>>> {
        let objects = self.mirror.objects.clone();
        Box::pin(
            self.server.blocking(move |_| names.into_iter().map(|it| objects.size(it)).collect()),
        )
    }

    fn delete(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<ObjectName>>> {
        Box::pin(async move { self.delete_all(names.clone()).await.map(|()| names) })
    }

    fn quarantine(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.mirror.confirm_owner().await?;
            self.mirror.objects.quarantine(names, self.server.clock.wall().seconds).await
        })
    }

    fn quarantine_totals(&self) -> Result<Totals> {
        let mut totals = self.local.quarantine_totals()?;
        self.mirror.objects.quarantined()?.iter().for_each(|entry| totals.add(entry.bytes));
        Ok(totals)
    }

    fn stores(&self) -> Vec<String> {
        let bucket = self.server.history.may_change().ok().map(|()| BUCKET.into());
        self.local.stores().into_iter().chain(bucket).collect()
    }

    fn quarantined<'a>(
        &'a self,
        store: &'a str,
    ) -> BoxFuture<'a, Result<Vec<(QuarantineEntry, Duration)>>> {
        if store != BUCKET {
            return self.local.quarantined(store);
        }
        let objects = self.mirror.objects.clone();
        Box::pin(self.server.blocking(move |server| {
            let now_s = server.clock.wall().seconds;
            Ok(objects.quarantined()?.into_iter().map(|entry| (entry, entry.age(now_s))).collect())
        }))
    }

    fn lack_replicas(&self, names: Vec<ObjectName>) -> BoxFuture<'_, Result<Vec<bool>>> {
        self.local.lack_replicas(names)
    }

    fn restore<'a>(
        &'a self,
        store: &'a str,
        entries: Vec<QuarantineEntry>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match store {
                BUCKET => self.mirror.objects.release(entries).await,
                _ => {
                    self.local.restore(store, entries).await.map(|()| self.mirror.request_listing())
                }
            }
        })
    }

    fn purge<'a>(
        &'a self,
        store: &'a str,
        entries: Vec<QuarantineEntry>,
    ) -> BoxFuture<'a, Result<()>> {
        if store != BUCKET {
            return self.local.purge(store, entries);
        }
        Box::pin(async move {
            self.delete_all(entries.iter().map(|entry| entry.name).collect()).await?;
            self.mirror.objects.release(entries).await
        })
    }
}
