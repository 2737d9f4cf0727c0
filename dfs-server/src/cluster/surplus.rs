//! Drops replicas from stores that are being drained or have one too many.
//!
//! The replica table only says what stores once reported. A replica is dropped only after enough
//! other stores have verified theirs on disk.

use super::store_client::StoreClient;
use super::table::{Holders, held};
use super::{Replicas, TIMEOUT};
use crate::outcomes::Task;
use crate::storage::objects::{Depth, ObjectStore};
use crate::timers::timers;
use dfs_core::planted::{Fault, planted};
use dfs_core::stores::{newest, required_replicas};
use dfs_core::{BootTime, Code, FsError, Result};
use dfs_proto::convert::held_from;
use dfs_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Replicas that a store verifies in one request.
const VERIFY_MAX: usize = 32;

/// When a request to drop a replica failed, by store and name. The store may still execute it, so
/// that replica is no evidence for dropping another.
pub(super) type UnansweredDrops = BTreeMap<(String, String), BootTime>;

/// Replicas that repair or rebalancing wants to drop.
#[derive(Default)]
pub(super) struct Surplus {
    /// For each name, the stores that are to drop it.
    leaving: BTreeMap<String, Vec<String>>,
    /// For each store, its replicas of those names that stay.
    staying: BTreeMap<String, Vec<v1::Copy>>,
    /// For each store, the metadata records that newer ones have replaced.
    obsolete: BTreeMap<String, Vec<String>>,
}

impl Surplus {
    /// `leaving` of these holders are to drop their replicas.
    pub(super) fn add(&mut self, holders: &Holders, leaving: Vec<String>) {
        let Some(any) = holders.values().next().filter(|_| !leaving.is_empty()) else { return };
        let newest = newest(&held(holders)).map(|newest| newest.age());
        for (store, copy) in holders {
            if !leaving.contains(store) && Some(held_from(copy).age()) == newest {
                self.staying.entry(store.clone()).or_default().push(copy.clone());
            }
        }
        self.leaving.insert(any.name.clone(), leaving);
    }

    /// All holders are to drop a metadata record that a newer one has replaced.
    pub(super) fn add_obsolete<'a>(
        &mut self,
        name: &str,
        stores: impl Iterator<Item = &'a String>,
    ) {
        for store in stores {
            self.obsolete.entry(store.clone()).or_default().push(name.to_owned());
        }
    }
}

/// Verifies the replicas that stay, and then drops the others.
pub(super) struct SurplusDropper {
    pub(super) replicas: Arc<Replicas>,
    pub(super) client: Arc<StoreClient>,
    /// Held from confirming replicas to dropping others, so that two drops cannot each rely on the
    /// replica that the other removes.
    pub(super) unanswered: tokio::sync::Mutex<UnansweredDrops>,
}

impl SurplusDropper {
    /// Drops the replicas that are safe to drop, and returns how many are left.
    pub(super) async fn drop_surplus(&self, surplus: Surplus) -> Result<usize> {
        let Surplus { leaving, staying, obsolete: mut dropping } = surplus;
        if leaving.is_empty() && dropping.is_empty() {
            return Ok(0);
        }
        let (mut unanswered, now) = (self.unanswered.lock().await, self.replicas.now());
        unanswered.retain(|_, since| now.since(*since) < timers().full_repair());
        let (mut confirmed, mut failure) = (BTreeMap::<String, usize>::new(), None);
        for (store, mut copies) in staying {
            copies.retain(|copy| !unanswered.contains_key(&(store.clone(), copy.name.clone())));
            match self.confirm(&store, &copies, &leaving).await {
                Ok(names) => {
                    names.into_iter().for_each(|name| *confirmed.entry(name).or_default() += 1)
                }
                Err(error) => failure = Some(logged("confirm", &store, &error)),
            }
        }
        let (required, mut left) = (self.required_replicas(), 0);
        for (name, stores) in leaving {
            if confirmed.get(&name).copied().unwrap_or(0) < required {
                left += stores.len();
                continue;
            }
            stores
                .into_iter()
                .for_each(|store| dropping.entry(store).or_default().push(name.clone()));
        }
        for (store, names) in dropping {
            if let Err(error) = self.client.drop_replicas(&store, &names).await {
                failure = Some(logged("drop", &store, &error));
                left += names.len();
                let now = self.replicas.now();
                unanswered.extend(names.into_iter().map(|name| ((store.clone(), name), now)));
            }
        }
        let outcomes = &self.client.server.activity.outcomes;
        outcomes.record(Task::SurplusDeletion, self.replicas.now(), failure.as_ref());
        Ok(left)
    }

    /// Absent stores count as staying: an outage must not lower the number.
    fn required_replicas(&self) -> usize {
        let registry = self.replicas.registry();
        let live = registry.infos().into_iter().filter(|store| !store.draining).count();
        let staying = live + registry.absent().difference(&registry.draining).count();
        let staying = staying.max(self.replicas.plan.min_write_replicas.unwrap_or(1));
        let staying = if planted(Fault::DrainToZero) { live } else { staying };
        required_replicas(self.replicas.plan.replicas, staying)
    }

    /// The names of those `copies` that a store has intact. A corrupt one is first repaired from a
    /// store that is to drop it.
    async fn confirm(
        &self,
        store: &str,
        copies: &[v1::Copy],
        leaving: &BTreeMap<String, Vec<String>>,
    ) -> Result<BTreeSet<String>> {
        if !self.client.is_same_process(store).await {
            return Ok(BTreeSet::new());
        }
        // Version 0 changes nothing. Stores of every release answer with the replicas they have.
        let request =
            v1::BumpVersionReq { copies: copies.to_vec(), version: 0, ..Default::default() };
        let mut client = self.client.peers.store(store)?;
        let present =
            self.replicas.reply_of(store, TIMEOUT, client.bump_version(request)).await?.names;
        let mut intact: BTreeSet<String> = present.into_iter().collect();
        for copy in copies.iter().filter(|copy| !intact.contains(&copy.name)) {
            self.replicas.table.lost(store, copy)?;
        }
        let objects: Vec<_> = intact.iter().filter_map(|name| ObjectStore::named(name)).collect();
        for objects in objects.chunks(VERIFY_MAX) {
            let healths = match self.client.verify(store, objects, Depth::Content, "").await {
                // A store of an earlier release cannot verify on request.
                Err(error) if error.code == Code::TooOld => break,
                healths => healths?,
            };
            for (object, health) in objects.iter().zip(healths) {
                let name = ObjectStore::text(*object);
                if !health.is_some_and(|health| health.is_intact()) {
                    intact.remove(&name);
                    // The next pass confirms the repaired replica.
                    if let Err(error) =
                        self.client.repair_replica(store, *object, &leaving[&name][0]).await
                    {
                        tracing::warn!(store, name, %error, "cannot repair a corrupt replica");
                    }
                }
            }
        }
        Ok(intact)
    }
}

/// Logs a failed request, and returns an error that names the store.
fn logged(verb: &str, store: &str, error: &FsError) -> FsError {
    tracing::info!(store, %error, "cannot {verb} replicas");
    FsError::new(error.code, format!("cannot {verb} replicas on {store}: {}", error.message))
}
