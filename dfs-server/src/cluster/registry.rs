//! The membership of file stores, maintained by heartbeats.

use super::listings::Listings;
use crate::timers::timers;
use dfs_core::BootTime;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::stores::{Maintenance, Store};
use dfs_proto::convert::store_from;
use dfs_proto::v1::{StoreCondition, StoreInfo};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The placement weight of the store with the most free space. A store with a quarter of that space
/// gets a quarter as much new data.
const WEIGHT: f64 = 8.0;
/// A store that sends a heartbeat every two seconds is unresponsive after this silence.
const LATE: Duration = Duration::from_secs(7);
/// A store that does not confirm its drain may get new data for this long. Clients use a list of
/// stores for 20 s.
const UNCONFIRMED_DRAIN: Duration = Duration::from_secs(30);

struct Member {
    info: StoreInfo,
    seen: BootTime,
    /// When its condition was last healthy.
    healthy: BootTime,
    is_unresponsive: bool,
    /// The number of reports after which `info` includes all deletions.
    reports_awaited: u8,
    /// Its first heartbeat during the current drain.
    drained: Option<BootTime>,
}

impl Member {
    fn new(info: StoreInfo, now: BootTime) -> Member {
        let (is_unresponsive, reports_awaited, drained) = Default::default();
        Member { info, seen: now, healthy: now, is_unresponsive, reports_awaited, drained }
    }

    fn update(&mut self, info: StoreInfo) {
        if info.measurement < self.info.measurement {
            return;
        }
        self.reports_awaited = self.reports_awaited.saturating_sub(1);
        if info.condition() == StoreCondition::Failed {
            // It cannot measure its usage.
            (self.info.condition, self.info.fault) = (info.condition, info.fault);
        } else {
            self.info = info;
        }
    }

    fn condition(&self) -> StoreCondition {
        match self.info.condition() {
            StoreCondition::Healthy | StoreCondition::ReadOnly if self.is_unresponsive => {
                StoreCondition::Unresponsive
            }
            reported => reported,
        }
    }

    /// Whether a drain has stopped new writes, so that `info` counts all its replicas.
    fn has_stopped_writes(&self) -> bool {
        self.drained
            .is_some_and(|at| self.info.draining || self.seen.since(at) >= UNCONFIRMED_DRAIN)
    }

    /// Whether it has been impaired for so long that its replicas are recreated.
    fn stays_impaired(&self, now: BootTime) -> bool {
        self.condition() != StoreCondition::Healthy
            && now.since(self.healthy) >= timers().store_timeout()
    }
}

/// The registered, awaited, absent and draining file stores.
#[derive(Default)]
pub struct StoreRegistry {
    members: BTreeMap<String, Member>,
    /// Members under the previous leader that have not registered yet.
    awaited: BTreeSet<String>,
    /// Members under the previous leader that are in their first registration with this one.
    inherited: BTreeSet<String>,
    /// The last reports of absent stores.
    last_reports: BTreeMap<String, StoreInfo>,
    /// Stores that are not registered and may hold replicas.
    absent: BTreeSet<String>,
    /// Stores that are being drained.
    pub draining: BTreeSet<String>,
    /// Stores whose downtime is planned.
    pub maintenance: Maintenance,
    /// Replicas were lost for another reason than maintenance, and may not be replaced yet.
    has_failure: bool,
    /// The process that last registered under each address.
    instances: BTreeMap<String, u64>,
    /// When a store last joined or left.
    changed: BootTime,
    /// The progress of the stores' lists of replicas. A store may be a member before its list ends.
    pub(super) listings: Listings,
    /// What unregistered stores report about their disks.
    faults: BTreeMap<String, String>,
    /// The replication factor.
    pub(super) replicas: usize,
}

impl StoreRegistry {
    /// The membership of a new leader, from the lists that its predecessor persisted.
    pub fn after(
        awaited: BTreeSet<String>,
        mut absent: BTreeSet<String>,
        draining: BTreeSet<String>,
    ) -> StoreRegistry {
        absent.extend(awaited.iter().cloned());
        StoreRegistry { awaited, absent, draining, ..StoreRegistry::default() }
    }

    /// The stores that are not registered and may hold replicas.
    pub fn absent(&self) -> &BTreeSet<String> {
        &self.absent
    }

    /// Stops counting on an absent store.
    pub fn give_up(&mut self, address: &str) {
        self.absent.remove(address);
        self.awaited.remove(address);
        self.last_reports.remove(address);
        self.faults.remove(address);
    }

    /// Gives up a store that is being drained, if it is absent.
    pub fn abandon(&mut self, address: &str) {
        self.has_failure |= self.absent.contains(address);
        self.give_up(address);
    }

    /// Whether repair waits for stores in maintenance to return.
    pub fn defers_repair(&self) -> bool {
        !self.has_failure && self.maintenance.explains(&self.absent)
    }

    /// Whether a store in maintenance is down, and its replicas are recreated nevertheless.
    pub fn is_maintenance_overridden(&self) -> bool {
        self.is_down_for_maintenance() && !self.defers_repair()
    }

    fn is_down_for_maintenance(&self) -> bool {
        self.maintenance.0.keys().any(|store| self.absent.contains(store))
    }

    /// No replica is missing. A failure during a downtime counts until that downtime ends.
    pub fn forget_failure(&mut self) {
        self.has_failure &= self.is_down_for_maintenance();
    }

    /// A store begins to register. If it has lost most of its replicas, its disk was replaced.
    pub fn restart(&mut self, info: &StoreInfo) {
        let before = self.members.get(&info.address).map_or(0, |member| member.info.copies);
        self.has_failure |= info.copies < before.div_ceil(2);
        self.leave(&info.address);
    }

    /// The number of stores to wait for: those of the previous leader, and at least `planned`.
    pub fn expected(&self, planned: usize) -> usize {
        planned.max(self.members.len() + self.awaited.len())
    }

    /// Stops waiting for the stores that have not registered.
    pub fn stop_waiting(&mut self) {
        self.awaited.clear();
    }

    /// The stores that the next leader must wait for.
    pub fn addresses(&self) -> BTreeSet<String> {
        self.members.keys().chain(&self.awaited).cloned().collect()
    }

    /// A store is about to enter: requests to its address are meant for this process.
    pub fn introduce(&mut self, info: &StoreInfo) {
        self.instances.insert(info.address.clone(), info.instance);
    }

    /// The process that last registered under an address; `None` also for an earlier release.
    pub fn instance(&self, address: &str) -> Option<u64> {
        self.instances.get(address).copied().filter(|instance| *instance != 0)
    }

    /// A store has sent a part of its list. Earlier releases send no heartbeats meanwhile.
    pub(super) fn note_progress(&mut self, address: &str, now: BootTime) {
        self.members.get_mut(address).into_iter().for_each(|member| member.seen = now);
    }

    /// The known stores whose lists are arriving, admitted or not. Their replicas are not missing.
    pub(super) fn registering(&self) -> impl Iterator<Item = &String> {
        let is_known = |store: &&String| self.absent.contains(*store) || self.is_registered(store);
        self.listings.stores().filter(is_known)
    }

    /// The members whose lists are arriving. They may hold any replica.
    pub(super) fn listing(&self) -> impl Iterator<Item = &String> {
        self.listings.stores().filter(|store| self.is_registered(store))
    }

    /// Whether a member under the previous leader is still registering with this one.
    pub(super) fn awaits_registration(&self) -> bool {
        self.registering().any(|store| self.awaited.contains(store))
    }

    /// The members under the previous leader that have not registered with this one.
    pub(super) fn awaited(&self) -> &BTreeSet<String> {
        &self.awaited
    }

    /// The members under the previous leader whose first lists are arriving.
    pub(super) fn inherited_listing(&self) -> impl Iterator<Item = &String> {
        self.listing().filter(|store| self.inherited.contains(*store))
    }

    /// The last reports of the absent stores that are expected back.
    pub(super) fn last_reports(&self) -> Vec<StoreInfo> {
        let staying = self.last_reports.values().filter(|it| !self.draining.contains(&it.address));
        staying.cloned().collect()
    }

    /// Adds a store.
    pub fn enter(&mut self, info: StoreInfo, now: BootTime) {
        if self.awaited.contains(&info.address) {
            self.inherited.insert(info.address.clone());
        }
        self.changed = now;
        self.give_up(&info.address);
        self.members.insert(info.address.clone(), Member::new(info, now));
    }

    /// Records a heartbeat. Returns false if this store instance is not registered.
    pub fn record_heartbeat(&mut self, info: StoreInfo, now: BootTime) -> bool {
        let member = self.members.get_mut(&info.address);
        let Some(member) = member.filter(|member| member.info.instance == info.instance) else {
            if self.absent.contains(&info.address) {
                self.faults.insert(info.address, info.fault);
            }
            return false;
        };
        member.seen = now;
        let is_drained = self.draining.contains(&info.address);
        member.drained = is_drained.then(|| member.drained.unwrap_or(now));
        member.update(info);
        if member.condition() == StoreCondition::Healthy {
            member.healthy = now;
        }
        true
    }

    /// Records a store's figures after a deletion. Earlier releases send none, and their next
    /// heartbeat may have been measured before the deletion.
    pub(super) fn record_deletion(&mut self, address: &str, after: Option<StoreInfo>) {
        let Some(member) = self.members.get_mut(address) else { return };
        match after.filter(|info| info.instance == member.info.instance) {
            Some(info) => member.update(info),
            None => member.reports_awaited = 2,
        }
    }

    /// Whether the figures of all stores include all deletions.
    pub(super) fn is_space_current(&self) -> bool {
        self.members.values().all(|member| member.reports_awaited == 0)
    }

    /// Marks the stores that are `unreachable` or whose heartbeats are late. The store of the name
    /// server itself, at `own`, and basic stores send them less often.
    pub(super) fn mark_unresponsive(&mut self, unreachable: &[String], own: &str, now: BootTime) {
        for (address, member) in &mut self.members {
            let is_late = member.info.instance != 0 && now.since(member.seen) >= LATE;
            member.is_unresponsive = address != own && (is_late || unreachable.contains(address));
        }
    }

    /// Whether a request to a store is not worth waiting for.
    pub(super) fn is_down(&self, address: &str) -> bool {
        match self.members.get(address).map(Member::condition) {
            Some(StoreCondition::Healthy | StoreCondition::ReadOnly) => false,
            Some(StoreCondition::Failed | StoreCondition::Unresponsive) => true,
            None => !self.listings.contains(address),
        }
    }

    /// What each store with a faulty disk has reported, whether or not it is still registered.
    pub(super) fn faults(&self) -> BTreeMap<String, String> {
        let members = self.members.iter().map(|(address, member)| (address, &member.info.fault));
        let faults = self.faults.iter().chain(members).filter(|(_, fault)| !fault.is_empty());
        faults.map(|(address, fault)| (address.clone(), fault.clone())).collect()
    }

    /// Removes and returns the stores whose heartbeats have timed out, or whose disks stay failed.
    pub fn remove_expired(&mut self, now: BootTime) -> Vec<String> {
        let is_gone = |member: &Member| {
            now.since(member.seen) >= timers().store_timeout()
                || member.condition() == StoreCondition::Failed && member.stays_impaired(now)
        };
        let gone = self.members.iter().filter(|(_, member)| is_gone(member));
        let gone: Vec<_> = gone.map(|(address, _)| address.clone()).collect();
        gone.iter().for_each(|address| self.leave(address));
        let is_unplanned =
            |store: &String| self.absent.contains(store) && !self.maintenance.0.contains_key(store);
        self.has_failure |= gone.iter().any(is_unplanned);
        if !gone.is_empty() {
            self.changed = now;
        }
        gone
    }

    /// Whether the membership has been stable for one full repair interval.
    pub fn is_settled(&self, now: BootTime) -> bool {
        self.stable_for(now) >= timers().full_repair()
    }

    /// The time since a store last joined or left.
    pub fn stable_for(&self, now: BootTime) -> Duration {
        now.since(self.changed)
    }

    /// Whether every registered store has sent a heartbeat at or after this time.
    pub fn have_reported_since(&self, time: BootTime) -> bool {
        self.members.values().all(|member| member.seen >= time)
    }

    /// A store is no longer registered. It counts as absent unless it was drained completely.
    pub fn leave(&mut self, address: &str) {
        self.listings.remove(address);
        self.inherited.remove(address);
        if let Some(member) = self.members.remove(address)
            && (member.info.copies > 0 || !self.draining.contains(address))
        {
            self.absent.insert(address.to_owned());
            self.faults.insert(address.to_owned(), member.info.fault.clone());
            self.last_reports.insert(address.to_owned(), member.info);
        }
    }

    /// Whether a store is registered under this address.
    pub fn is_registered(&self, address: &str) -> bool {
        self.members.contains_key(address)
    }

    /// The number of registered stores.
    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// The registered stores with their placement weights.
    pub fn infos(&self) -> Vec<StoreInfo> {
        let most = self.members.values().map(|member| member.info.free_bytes).max().unwrap_or(0);
        let info = |member: &Member| {
            let draining = self.draining.contains(&member.info.address);
            let free = super::unmetered::free_bytes(&member.info, most);
            let weight = match free {
                // No space for even one object.
                ..STRIPE_UNIT => 0,
                _ if draining => 0,
                // Rounded to the nearest: otherwise equal stores take turns with the highest
                // weight, and the objects of one stripe go to different stores.
                _ => (free as f64 / most.max(free) as f64 * WEIGHT).round().max(1.0) as u32,
            };
            let condition = member.condition();
            let mut info = StoreInfo { weight, draining, ..member.info.clone() };
            if draining && (!member.has_stopped_writes() || self.listings.contains(&info.address)) {
                // Clients of every release show a drained store without replicas as `empty`.
                info.copies = info.copies.max(1);
            }
            info.set_condition(condition);
            if condition == StoreCondition::Unresponsive {
                info.fault = "it does not answer".into();
            }
            info
        };
        let mut infos: Vec<_> = self.members.values().map(info).collect();
        let is_healthy = |info: &StoreInfo| info.condition() == StoreCondition::Healthy;
        // Otherwise a writer tries an impaired store itself before it accepts fewer replicas.
        if infos.iter().filter(|info| is_healthy(info) && info.weight > 0).count() >= self.replicas
        {
            infos.iter_mut().filter(|info| !is_healthy(info)).for_each(|info| info.weight = 0);
        }
        infos
    }

    /// The registered stores as input for repair. An impaired one gets no replica, nor does one
    /// that reaches no other. The replicas of one that stays impaired do not count.
    pub(super) fn stores_for_repair(&self, now: BootTime) -> Vec<Store> {
        let store = |(info, member): (StoreInfo, &Member)| {
            let mut others = self.members.keys().filter(|other| **other != info.address);
            let is_cut_off = self.count() > 2 && others.all(|it| info.unreachable.contains(it));
            let is_fit = info.condition() == StoreCondition::Healthy && !is_cut_off;
            // A stopped store stays impaired for a moment before it counts as absent.
            let is_planned = info.condition() == StoreCondition::Unresponsive
                && self.maintenance.explains([&info.address])
                && !self.has_failure;
            let is_leaving = info.draining || member.stays_impaired(now) && !is_planned;
            Store { weight: if is_fit { info.weight } else { 0 }, is_leaving, ..store_from(&info) }
        };
        self.infos().into_iter().zip(self.members.values()).map(store).collect()
    }

    /// The registered stores as input for placement.
    pub fn stores(&self) -> Vec<Store> {
        self.infos().iter().map(store_from).collect()
    }
}

#[cfg(test)]
mod tests;
