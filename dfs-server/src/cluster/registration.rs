//! Admits a file store: checks its identity, learns its replicas, and restores those in its
//! quarantine that files need (`docs/admin/safety.md`).
//!
//! A store of this file system serves reads and writes before its list is complete. Whatever
//! concludes something from the absence of a replica waits for `Replicas::is_listed`.

use super::naming::canonical;
use super::records::place_of;
use super::registry::StoreRegistry;
use super::{Cluster, RETRY_DELAY, Replicas};
use crate::gc::quarantine;
use crate::identity::{Abandon, rolled_back};
use crate::storage::objects::ObjectStore;
use crate::storeserver::names::{VERSION_MAX, is_of_path};
use dfs_core::collect::Usage;
use dfs_core::extent::ObjectName;
use dfs_core::identity::{Identity, Verdict};
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::identity_to;
use dfs_proto::v1;
use parking_lot::MutexGuard;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The registration of one store, while its list of replicas arrives.
pub struct Registration {
    cluster: Arc<Cluster>,
    info: v1::StoreInfo,
    /// Whether the store is known to belong to this file system.
    is_member: bool,
    /// The replicas that it reported before that was known.
    withheld: Vec<v1::Copy>,
    /// The highest version number of its objects; `None` if it has no file data.
    highest_born: Option<u64>,
    /// The highest version among its replicas and tombstones.
    highest: u64,
    /// Whether it has reported a path.
    has_paths: bool,
    /// Whether it counts as registered already.
    is_admitted: bool,
    listing: Listing,
}

/// A running listing. If it is dropped before it is complete, the store leaves.
struct Listing {
    replicas: Arc<Replicas>,
    store: String,
    number: u64,
}

impl Listing {
    /// Locks the registry. Fails with `Stale` if the store has since left or begun another listing.
    fn registry(&self) -> Result<MutexGuard<'_, StoreRegistry>> {
        let (registry, store) = (self.replicas.registry(), &self.store);
        let is_running = registry.listings.is_running(store, self.number);
        require!(is_running, Stale, "the listing of file store {store} was abandoned");
        Ok(registry)
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let Ok(mut registry) = self.registry() else { return };
        if registry.is_registered(&self.store) {
            tracing::warn!(store = self.store, "a file store did not finish listing its replicas");
            self.replicas.changed.notify_one();
        }
        registry.leave(&self.store);
        self.replicas.table.forget(&self.store);
    }
}

impl Cluster {
    /// Begins a registration. Fails with `Invalid` if the store belongs to another file system, or
    /// if another running store has its address. Fails with `Exists` if one has its `store_id`.
    pub async fn register(
        self: &Arc<Self>,
        info: v1::StoreInfo,
        recorded: Option<Identity>,
        store_id: u64,
    ) -> Result<Registration> {
        let store = &info.address;
        let is_embedded = self.has_own_store && *store == self.address;
        if let Some(recorded) = recorded.filter(|_| !is_embedded) {
            self.check_identity(store, recorded).await?;
        }
        let known = self.registry().instance(store);
        if known.is_some_and(|known| known != info.instance)
            && self.client.is_same_process(store).await
        {
            fail!(Invalid, "another running file store announces {store}; check --advertise");
        }
        Box::pin(self.claims.claim(&self.client, &info, store_id)).await?;
        let number = {
            let mut registry = self.registry();
            registry.restart(&info);
            self.table.forget(store);
            registry.listings.begin(store, self.server.leader_epoch.into())
        };
        let listing = Listing { replicas: self.replicas.clone(), store: store.clone(), number };
        let (cluster, is_member) = (self.clone(), recorded.is_some() || is_embedded);
        let (withheld, highest_born, highest, has_paths) = Default::default();
        Ok(Registration {
            cluster,
            info,
            is_member,
            withheld,
            highest_born,
            highest,
            has_paths,
            is_admitted: false,
            listing,
        })
    }

    async fn check_identity(&self, store: &str, recorded: Identity) -> Result<()> {
        match self.server.blocking(move |server| server.history.check_identity(recorded)).await? {
            Verdict::Same => Ok(()),
            Verdict::Behind => {
                let reason = rolled_back(&format!("file store {store}"), recorded);
                self.server.history.suspend_deletion(&reason).await
            }
            Verdict::Foreign => {
                let (id, own) = (recorded.id, self.server.history.identity().id);
                let text = format!("file store {store} belongs to file system {id}, not {own}");
                Err(FsError::new(Code::Invalid, text))
            }
        }
    }

    /// What every reply to a registration contains.
    pub(super) fn registration_reply(&self) -> v1::RegisterRep {
        v1::RegisterRep {
            minver: self.minver(),
            cluster: self.info(),
            identity: Some(identity_to(self.server.history.identity())),
            ..v1::RegisterRep::default()
        }
    }

    /// Waits for the first recount after an upgrade or a rebuild.
    async fn await_counts(&self) {
        while !self.server.references.is_counted() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

impl Registration {
    /// Adds some of the store's replicas.
    pub async fn add(&mut self, copies: Vec<v1::Copy>) -> Result<()> {
        self.listing.registry()?.note_progress(&self.info.address, self.cluster.now());
        // One bad entry must not take the other replicas of the store out of service.
        let store = &self.info.address;
        let skip = |error| tracing::warn!(store, %error, "ignoring a reported replica");
        let copies = copies.into_iter().filter_map(|copy| canonical(copy).map_err(skip).ok());
        let copies: Vec<_> = copies.collect();
        self.has_paths |= copies.iter().any(|copy| copy.name.starts_with('/'));
        self.highest = copies.iter().map(|copy| copy.version).fold(self.highest, u64::max);
        let objects = copies.iter().filter_map(|copy| ObjectStore::named(&copy.name));
        let is_file_data = |name: &ObjectName| place_of(*name).is_none() && !is_of_path(*name);
        let objects: Vec<_> = objects.filter(is_file_data).collect();
        self.highest_born = objects.iter().map(|name| name.born).max().max(self.highest_born);
        self.withheld.extend(copies);
        if !self.is_member && !objects.is_empty() {
            // A store without a recorded ID belongs here if this file system knows its objects.
            self.cluster.await_counts().await;
            let holds = self.cluster.server.references.holds(objects).await?;
            self.is_member = holds
                .iter()
                .any(|holds| holds.count.is_some() || holds.usage == Usage::UploadEnded)
                || holds.iter().all(|holds| holds.usage == Usage::Held);
        }
        if self.is_member { self.enter_replicas().await } else { Ok(()) }
    }

    /// The store's address.
    pub(super) fn store(&self) -> &str {
        &self.info.address
    }

    /// The reply to the latest part.
    pub(super) fn reply(&self) -> v1::RegisterRep {
        let (listing, admitted) = (self.listing.number, self.is_admitted);
        v1::RegisterRep { listing, admitted, ..self.cluster.registration_reply() }
    }

    /// Admits the store before its list is complete, if it is known to belong here. After a
    /// rollback the list must come first: new objects must not get the names of those in it.
    pub(super) async fn admit_early(&mut self, highest: u64) -> Result<()> {
        if !self.is_member || self.cluster.server.history.is_deletion_suspended() {
            return Ok(());
        }
        self.introduce(highest).await?;
        let (info, now) = (self.cluster.with_count(self.info.clone()), self.cluster.now());
        self.listing.registry()?.enter(info, now);
        self.is_admitted = true;
        let (store, copies) = (&self.info.address, self.info.copies);
        tracing::info!(store, copies, "a file store is in service and is listing its replicas");
        self.cluster.lists.record_membership().await;
        Ok(())
    }

    /// Makes new versions and the fencing token higher than the versions that the store knows, and
    /// directs requests for its address to this process.
    async fn introduce(&self, highest: u64) -> Result<()> {
        let cluster = &self.cluster;
        let is_behind = cluster.clock.lock().await.saw(highest.clamp(self.highest, VERSION_MAX));
        if is_behind || cluster.client.leader.load(Ordering::Acquire) == 0 {
            cluster.client.leader.store(cluster.next_version().await?, Ordering::Release);
        }
        self.listing.registry()?.introduce(&self.info);
        Ok(())
    }

    async fn enter_replicas(&mut self) -> Result<()> {
        let (store, copies) = (self.info.address.clone(), std::mem::take(&mut self.withheld));
        let inventory = &self.cluster.inventory;
        inventory.spawn_blocking(move |it| it.replicas.table.add(&store, &copies)).await
    }

    /// Completes the registration; `highest` is the highest replica version that the store knows.
    /// Fails with `Invalid` if the store has no recorded ID and only unknown objects.
    pub async fn finish(mut self, highest: u64) -> Result<v1::RegisterRep> {
        let (cluster, store) = (self.cluster.clone(), self.info.address.clone());
        if !self.is_member && self.highest_born.is_some() {
            let text = format!(
                "file store {store} has no recorded file system ID, and file system {} refers to \
                 none of its objects. Check that the name server uses the right metadata. To give \
                 up the data of this store instead, start it with `{}`",
                cluster.server.history.identity().id,
                Abandon(None)
            );
            return Err(FsError::new(Code::Invalid, text));
        }
        self.enter_replicas().await?;
        if let Some(floor) =
            self.highest_born.filter(|_| cluster.server.history.is_deletion_suspended())
        {
            cluster.server.uploads.skip_versions(floor).await?;
        }
        self.introduce(highest).await?;
        if self.info.quarantined > 0 && cluster.is_shared() {
            // Before the list counts as complete: readers must not find its objects missing.
            cluster.await_counts().await;
            if let Err(error) =
                quarantine::review(&cluster.server, &cluster, &store, None, false).await
            {
                tracing::warn!(store, %error, "cannot restore replicas from quarantine");
            }
        }
        tracing::info!(store, copies = self.info.copies, "a file store registered");
        let (info, now) = (cluster.with_count(self.info.clone()), cluster.now());
        {
            let mut registry = self.listing.registry()?;
            if !std::mem::replace(&mut self.is_admitted, true) {
                registry.enter(info, now);
            }
            registry.listings.complete(&store);
        }
        if self.has_paths {
            cluster.namer.queue.request_scan();
        }
        cluster.lists.record_membership().await;
        cluster.changed.notify_one();
        Ok(self.reply())
    }
}
