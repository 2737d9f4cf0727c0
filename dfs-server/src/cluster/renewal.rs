//! Raises `minver`, below which stores forget tombstones and quarantine replicas (PROTOCOL 6.8).
//!
//! Every object in service gets the new version, so only a store that was absent is left with
//! replicas below it.

use super::table::{Holders, held};
use super::{COPY, Cluster};
use crate::coordination::Key;
use crate::storage::objects::ObjectStore;
use dfs_core::Result;
use dfs_core::extent::ObjectName;
use dfs_core::stores::Renewal;
use dfs_proto::call::answer;
use dfs_proto::v1;
use dfs_proto::v1::file_store_client::FileStoreClient;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Cluster {
    /// Gives a newer version to all replicas, if it is time, and then raises `minver`.
    pub(super) async fn renew(self: &Arc<Self>) -> Result<()> {
        let kept = self.number().await?;
        let now = self.now();
        let version = {
            let mut clock = self.clock.lock().await;
            let version = clock.renewal(now);
            clock.keep(now, kept);
            version
        };
        let Some(version) = version else { return Ok(()) };
        let count = self.registry().count();
        let is_absent = count < self.plan.stores || self.registry().defers_repair();
        if is_absent || self.server.history.is_deletion_suspended() {
            tracing::info!("minver stays: a file store is absent or deletion is suspended");
            return Ok(());
        }
        let mut unseen = self.referenced().await?;
        let referenced = unseen.len();
        let mut renewal = Renewal::new(version, self.plan.replicas.min(count));
        if !self.renew_all(&mut renewal, &mut unseen).await? {
            tracing::info!("minver stays: an object has too few renewed replicas");
            self.changed.notify_one();
            return Ok(());
        }
        let unseen = self.server.references.holds(unseen.into_iter().collect()).await?;
        let released = unseen.iter().filter(|holds| !holds.is_referenced()).count();
        if !renewal.is_whole(referenced - released) {
            tracing::warn!("minver stays: referenced objects have no available replica");
            return Ok(());
        }
        self.oracle.set(Key::Minver, version).await?;
        self.minver.store(version, Ordering::Release);
        self.table.raise(version)?;
        self.clock.lock().await.renewed(version);
        Ok(())
    }

    async fn referenced(&self) -> Result<BTreeSet<ObjectName>> {
        self.server
            .blocking(|server| {
                let mut names = BTreeSet::new();
                server.store.each_object(&mut |name| _ = names.insert(name))?;
                Ok(names)
            })
            .await
    }

    /// Renews page by page, and removes the referenced objects from `unseen`. False if something
    /// that is needed has too few renewed replicas.
    async fn renew_all(
        self: &Arc<Self>,
        renewal: &mut Renewal,
        unseen: &mut BTreeSet<ObjectName>,
    ) -> Result<bool> {
        let mut after = String::new();
        loop {
            let page = self.page(&after).await?;
            let Some((last, _)) = page.last() else { return Ok(true) };
            after.clone_from(last);
            let (mut renewing, mut required) = (Vec::new(), Vec::new());
            for (demand, (name, holders)) in self.demands(&page).await?.into_iter().zip(page) {
                // A tombstone must reach every replica before it is forgotten.
                let is_disputed = holders.values().any(|copy| copy.tombstone)
                    && holders.values().any(|copy| !copy.tombstone);
                let is_required = demand.is_needed || is_disputed;
                if is_required || ObjectStore::named(&name).is_some() {
                    required.push(is_required);
                    renewing.push((name, holders));
                }
            }
            self.bump(renewal, &mut renewing).await?;
            for ((name, holders), _) in
                renewing.iter().zip(required).filter(|(_, required)| *required)
            {
                let in_file = ObjectStore::named(name).is_some_and(|name| unseen.remove(&name));
                if !renewal.has(&held(holders), in_file) {
                    return Ok(false);
                }
            }
        }
    }

    /// Has the stores set the new version on these replicas, and records which did.
    async fn bump(&self, renewal: &Renewal, page: &mut [(String, Holders)]) -> Result<()> {
        let mut of_stores = BTreeMap::<String, Vec<(usize, v1::Copy)>>::new();
        for (at, (_, holders)) in page.iter().enumerate() {
            for store in renewal.outdated(&held(holders)) {
                let copy = holders[store].clone();
                of_stores.entry(store.clone()).or_default().push((at, copy));
            }
        }
        for (store, expected) in of_stores {
            let copies = expected.iter().map(|(_, copy)| copy.clone()).collect();
            let request = v1::BumpVersionReq { copies, version: renewal.version };
            let mut client = FileStoreClient::new(self.peers.to(&store)?);
            // The replicas of an unreachable store do not count as renewed.
            let Ok(rep) = answer(COPY, client.bump_version(request)).await else { continue };
            let has: BTreeSet<String> = rep.names.into_iter().collect();
            let mut bumped = Vec::new();
            for (at, mut copy) in expected {
                if !has.contains(&copy.name) {
                    self.table.lost(&store, &copy)?;
                    continue;
                }
                copy.version = renewal.version;
                page[at].1.insert(store.clone(), copy.clone());
                bumped.push(copy);
            }
            self.table.add(&store, &bumped)?;
        }
        Ok(())
    }
}
