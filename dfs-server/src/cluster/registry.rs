//! The membership of file stores, maintained by heartbeats.

use crate::timers::timers;
use dfs_core::BootTime;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::stores::{Maintenance, Store};
use dfs_proto::convert::store_from;
use dfs_proto::v1::StoreInfo;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The placement weight of the store with the most free space. A store with a quarter of that space
/// gets a quarter as much new data.
const WEIGHT: f64 = 8.0;

struct Member {
    info: StoreInfo,
    seen: BootTime,
}

/// The registered, awaited, absent and draining file stores.
#[derive(Default)]
pub struct StoreRegistry {
    members: BTreeMap<String, Member>,
    /// Members under the previous leader that have not registered yet.
    awaited: BTreeSet<String>,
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

    /// Adds a store that has reported all its replicas.
    pub fn enter(&mut self, info: StoreInfo, now: BootTime) {
        self.changed = now;
        self.give_up(&info.address);
        self.members.insert(info.address.clone(), Member { info, seen: now });
    }

    /// Records a heartbeat. Returns false if this store instance is not registered.
    pub fn seen(&mut self, info: StoreInfo, now: BootTime) -> bool {
        let member = self.members.get_mut(&info.address);
        let Some(member) = member.filter(|member| member.info.instance == info.instance) else {
            return false;
        };
        *member = Member { info, seen: now };
        true
    }

    /// Removes and returns the stores whose heartbeats have timed out.
    pub fn gone(&mut self, now: BootTime) -> Vec<String> {
        let is_silent = |member: &Member| now.since(member.seen) >= timers().store_timeout();
        let gone = self.members.iter().filter(|(_, member)| is_silent(member));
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
        if let Some(member) = self.members.remove(address)
            && (member.info.copies > 0 || !self.draining.contains(address))
        {
            self.absent.insert(address.to_owned());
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
            StoreInfo { weight, draining, ..member.info.clone() }
        };
        self.members.values().map(info).collect()
    }

    /// The registered stores as input for placement.
    pub fn stores(&self) -> Vec<Store> {
        self.infos().iter().map(store_from).collect()
    }
}

#[test]
fn silent_stores_expire_and_weights_follow_free_space() {
    let at = |seconds| BootTime(Duration::from_secs(seconds));
    let info = |address: &str, free_bytes| StoreInfo {
        address: address.into(),
        free_bytes: free_bytes * STRIPE_UNIT,
        stored_bytes: 1,
        ..StoreInfo::default()
    };
    let mut registry = StoreRegistry::default();
    assert!(!registry.seen(info("a", 1), at(0)));
    registry.enter(info("a", 800), at(0));
    registry.enter(info("b", 200), at(0));
    registry.enter(info("c", 0), at(0));
    let weights =
        |registry: &StoreRegistry| registry.stores().iter().map(|s| s.weight).collect::<Vec<_>>();
    assert_eq!(weights(&registry), [8, 2, 0]);
    registry.draining.insert("a".into());
    assert_eq!(weights(&registry), [0, 2, 0]);
    assert!(registry.seen(info("a", 800), at(20)));
    assert!(!registry.is_settled(at(299)) && registry.is_settled(at(300)));
    assert_eq!(
        (registry.gone(at(31)), registry.count()),
        (vec!["b".to_owned(), "c".to_owned()], 1)
    );
    assert!(!registry.is_settled(at(300)), "two stores expired");
    registry.leave("a");
    assert_eq!(Vec::from_iter(registry.absent()), ["b", "c"], "drained is not absent");
    registry.enter(info("b", 200), at(301));
    assert_eq!(Vec::from_iter(registry.absent()), ["c"]);
}

#[test]
fn any_other_failure_overrides_maintenance_until_the_store_returns() {
    let at = |seconds| BootTime(Duration::from_secs(seconds));
    let info =
        |address: &str, copies| StoreInfo { address: address.into(), copies, ..Default::default() };
    let during_downtime = || {
        let mut registry =
            StoreRegistry { maintenance: Maintenance::parse("a 1"), ..Default::default() };
        registry.enter(info("a", 9), at(0));
        registry.enter(info("b", 9), at(20));
        assert!(!registry.defers_repair(), "no store is down");
        assert!(registry.gone(at(31)) == ["a"] && registry.defers_repair());
        registry
    };
    for (copies, is_deferred) in [(9, true), (0, false)] {
        let mut registry = during_downtime();
        registry.restart(&info("b", copies));
        registry.enter(info("b", copies), at(32));
        assert_eq!(registry.defers_repair(), is_deferred);
    }
    let mut registry = during_downtime();
    assert_eq!(registry.gone(at(51)), ["b"]);
    registry.abandon("b");
    registry.forget_failure();
    assert!(registry.is_maintenance_overridden());
    registry.enter(info("a", 9), at(60));
    registry.forget_failure();
    assert!(registry.gone(at(91)) == ["a"] && registry.defers_repair());
}

#[test]
fn regression_stores_with_nearly_equal_free_space_have_equal_weights() {
    let mut registry = StoreRegistry::default();
    for (address, free_bytes) in [("a", 1 << 40), ("b", (1 << 40) - 4096), ("c", 3 << 38)] {
        let info = StoreInfo { address: address.into(), free_bytes, ..StoreInfo::default() };
        registry.enter(info, BootTime::default());
    }
    assert_eq!(Vec::from_iter(registry.stores().iter().map(|store| store.weight)), [8, 8, 6]);
}
