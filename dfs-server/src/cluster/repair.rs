//! The repair loop: replicates what has too few replicas, and drops replicas that are not wanted
//! where they are. `dfs_core::stores` decides. It never drops the last replica of file data; only
//! the collector does.
//!
//! Recently written names are checked on their own. A full pass follows each change of the
//! membership, and repeats while work is left. Otherwise its interval grows with the table.

use super::inventory::Page;
use super::orders::with_best_source;
use super::records::place_of;
use super::renewal::Renewer;
use super::replica_map::RECENT_MAX;
use super::surplus::Surplus;
use super::table::held;
use super::{Cluster, RETRY_DELAY};
use crate::outcomes::Task;
use crate::storeserver::names::Name;
use crate::timers::timers;
use dfs_core::stores::{can_await_return, newest, surplus};
use dfs_core::{Code, FsError, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The interval between file store liveness checks.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);

/// The result of checking some names.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// Replicas that were created.
    created: usize,
    /// Replicas that could not be created or dropped.
    pending: usize,
    /// Names that were checked.
    names: u64,
    /// Replicas that wait for a store with room, or for the membership to settle.
    deferred: usize,
}

impl Cluster {
    /// Repairs until the process ends.
    pub async fn run_repair(self: Arc<Self>) {
        tokio::join!(self.keep_watching_stores(), Box::pin(self.keep_repairing()));
    }

    /// Marks and expires stores. It sends no request, so no store can delay it.
    async fn keep_watching_stores(&self) {
        let mut before = Vec::new();
        loop {
            sleep(LIVENESS_INTERVAL).await;
            let unreachable = self.client.peers.replicator().unreachable_for(LIVENESS_INTERVAL);
            self.registry().mark_unresponsive(&unreachable, &self.address, self.now());
            let has_expired = self.expire_stores();
            let stores = self.registry().stores_for_repair(self.now());
            let roles = Vec::from_iter(stores.iter().map(|it| (it.weight == 0, it.is_leaving)));
            // A store that joins is announced by its registration.
            if has_expired || roles.len() == before.len() && roles != before {
                self.changed.notify_one();
            }
            before = roles;
        }
    }

    async fn keep_repairing(&self) {
        let (mut checked, mut renewed) = (Instant::now(), Instant::now());
        let (mut full_pass_due, mut is_changed, mut settling) = (checked, true, BTreeSet::new());
        let Cluster { server, replicas, inventory, client, .. } = self;
        let mut renewer = Renewer { server, replicas, inventory, client, baseline: None };
        loop {
            if timeout(LIVENESS_INTERVAL, self.changed.notified()).await.is_ok() {
                (full_pass_due, is_changed) = (Instant::now(), true);
            }
            if self.is_ready().is_err() {
                continue;
            }
            self.registry().stop_waiting();
            self.lists.record_membership().await;
            let is_known =
                self.server.references.is_counted() && self.server.uploads.knows_uploads().is_ok();
            if !is_known || self.knows_replicas().is_err() {
                continue;
            }
            if full_pass_due <= Instant::now() {
                let (began, now) = (Instant::now(), self.now());
                let progress = Box::pin(self.check_all()).await.inspect_err(log);
                self.client.record_pass(now, progress.as_ref().err());
                full_pass_due = Instant::now() + next_full_pass(progress.as_ref().ok());
                if progress.is_ok_and(|progress| progress.created == 0) && is_changed {
                    // A store that has returned may hold objects that were deleted meanwhile.
                    self.server.activity.request_audit();
                    is_changed = false;
                }
                // Frequent changes must not keep the metadata busy.
                sleep(began.elapsed().min(timers().repair)).await;
            }
            if checked.elapsed() >= timers().repair / 2 {
                checked = Instant::now();
                // A name waits one interval, so that all stores of its chain have reported it.
                let due =
                    std::mem::replace(&mut settling, std::mem::take(&mut *self.recent.lock()));
                let is_truncated = due.len() >= RECENT_MAX;
                let progress = Box::pin(self.check_names(due)).await.inspect_err(log);
                if !progress.as_ref().is_ok_and(|progress| progress.pending == 0) {
                    full_pass_due = full_pass_due.min(checked + timers().repair);
                } else if is_truncated || progress.is_ok_and(|progress| progress.deferred > 0) {
                    full_pass_due = full_pass_due.min(checked + timers().full_repair());
                }
            }
            if renewed.elapsed() >= timers().renewal {
                renewed = Instant::now();
                let error = Box::pin(renewer.renew()).await.inspect_err(log).err();
                server.activity.outcomes.record(Task::VersionRenewal, self.now(), error.as_ref());
            }
        }
    }

    /// Fails with `Grace` while a known store is registering: its replicas would seem missing.
    fn knows_replicas(&self) -> Result<()> {
        match self.registry().registering().next() {
            Some(store) => {
                Err(FsError::new(Code::Grace(RETRY_DELAY), format!("{store} is registering")))
            }
            None => Ok(()),
        }
    }

    /// Forgets the replicas of silent stores; whether there were any.
    fn expire_stores(&self) -> bool {
        // Locked throughout, so that no new listing begins before the old one is forgotten.
        let mut registry = self.registry();
        let gone = registry.remove_expired(self.now());
        for store in &gone {
            tracing::warn!(
                store,
                "a file store timed out or its disk failed; ignoring its replicas"
            );
            self.table.forget(store);
        }
        !gone.is_empty()
    }

    async fn check_all(&self) -> Result<Progress> {
        while self.inventory.spawn_blocking(|it| it.replicas.table.purge()).await? {}
        let (mut after, mut progress, mut missing) = (String::new(), Progress::default(), 0);
        loop {
            self.server.activity.outcomes.begin(Task::Repair, self.now());
            let page = self.inventory.page(&after).await?;
            let Some((last, _)) = page.last() else { break };
            after.clone_from(last);
            missing += self.check(page, &mut progress).await?;
        }
        self.missing.store(missing as u64, Ordering::Relaxed);
        if progress.pending == 0 {
            // A deletion that has failed earlier is no longer needed.
            self.server.activity.outcomes.record(Task::SurplusDeletion, self.now(), None);
        }
        if progress.created > 0 {
            tracing::info!(made = progress.created, "created replicas");
        }
        Ok(progress)
    }

    async fn check_names(&self, names: BTreeSet<String>) -> Result<Progress> {
        let mut progress = Progress::default();
        if names.is_empty() {
            return Ok(progress);
        }
        let page = self.inventory.spawn_blocking(move |it| {
            let (mut page, mut groups) = (BTreeMap::new(), BTreeSet::new());
            for name in names {
                match Name::parse(&name) {
                    // A new metadata record makes the earlier ones of its group obsolete.
                    Ok(Name::Object(object)) if place_of(object).is_some() => {
                        groups.insert(object.ino);
                    }
                    _ => page.extend([(name.clone(), it.replicas.table.holders(&name)?)]),
                }
            }
            for ino in groups {
                page.extend(it.replicas.table.objects_of(ino)?);
            }
            Ok(Page::from_iter(page))
        });
        self.check(page.await?, &mut progress).await?;
        Ok(progress)
    }

    /// Repairs one page, and returns how many replicas are still missing.
    async fn check(&self, page: Page, progress: &mut Progress) -> Result<usize> {
        let (demands, now) = (self.inventory.demands(&page).await?, self.now());
        self.knows_replicas()?;
        let (stores, infos, is_settled) = {
            let registry = self.registry();
            let is_settled = registry.is_settled(now) && registry.count() >= self.plan.stores;
            (registry.stores_for_repair(now), registry.infos(), is_settled)
        };
        let is_drained =
            |store: &String| infos.iter().any(|it| it.draining && it.address == *store);
        // The ranking that decides about a surplus would prefer any store to an impaired one.
        let is_settled = is_settled && infos.iter().all(|store| store.fault.is_empty());
        let (is_deferred, planner) =
            (self.registry().defers_repair(), self.client.planner(&stores));
        let (mut orders, mut unwanted) = (Vec::new(), Surplus::default());
        let (full, mut missing, lagging) = (self.membership().replicas, 0, self.lagging_store());
        for ((name, holders), demand) in page.iter().zip(demands) {
            let Ok(parsed) = Name::parse(name) else { continue };
            let (key, held) = (parsed.key(self.plan.stripes.width), held(holders));
            match (&parsed, newest(&held)) {
                (Name::File(path), Some(last)) if last.tombstone && demand.is_referenced => {
                    if let Err(error) = self.namer.apply_tombstone(path, last.born).await {
                        tracing::info!(path, %error, "cannot remove the name of a deleted file");
                    }
                }
                (Name::Object(object), _)
                    if self.inventory.records.is_old(*object) == Some(true) =>
                {
                    if !self.server.history.is_deletion_suspended() {
                        let stores = holders.keys().filter(|it| Some(*it) != lagging.as_ref());
                        unwanted.add_obsolete(name, stores);
                    }
                    continue;
                }
                _ => {}
            }
            if demand.is_needed && newest(&held).is_some_and(|newest| !newest.tombstone) {
                missing += full.saturating_sub(held.len());
            }
            let waits = is_deferred && can_await_return(&stores, &held, self.plan.replicas);
            let mut repair = planner.plan(key, &held, demand.is_needed && !waits);
            // An impaired store may recover.
            repair.moved.retain(is_drained);
            if demand.is_needed && is_settled && held.len() > self.plan.replicas {
                repair.moved.extend(surplus(&stores, key, &held, self.plan.replicas));
            }
            let is_draining = stores.iter().any(|s| s.is_leaving && held.contains_key(&s.address));
            if demand.is_needed && (is_draining || held.len() > self.plan.replicas) {
                progress.deferred += usize::from(repair.moved.is_empty());
            }
            unwanted.add(holders, repair.moved);
            let sourced = repair.orders.into_iter().map(|it| with_best_source(it, &held, &infos));
            orders.extend(sourced.map(|order| (name.clone(), order)));
        }
        let (wanted, created) = (orders.len(), self.client.execute(orders).await);
        progress.created += created;
        progress.names += page.len() as u64;
        progress.deferred += missing.saturating_sub(created);
        progress.pending +=
            wanted - created + Box::pin(self.dropper.drop_surplus(unwanted)).await?;
        Ok(missing.saturating_sub(created))
    }
}

/// The time until the next full pass; `progress` is `None` after a failure.
fn next_full_pass(progress: Option<&Progress>) -> Duration {
    match progress {
        Some(Progress { created: 1.., .. }) => Duration::ZERO,
        Some(Progress { pending: 0, deferred: 0, names, .. }) => {
            timers().paced(timers().full_repair(), *names)
        }
        Some(Progress { pending: 0, .. }) => timers().full_repair(),
        _ => timers().repair,
    }
}

fn log(error: &FsError) {
    if !matches!(error.code, Code::Grace(_)) {
        tracing::warn!(%error, "cannot check the replicas in the file stores");
    }
}
