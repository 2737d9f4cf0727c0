use super::*;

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
    assert!(!registry.record_heartbeat(info("a", 1), at(0)));
    registry.enter(info("a", 800), at(0));
    registry.enter(info("b", 200), at(0));
    registry.enter(info("c", 0), at(0));
    let weights =
        |registry: &StoreRegistry| registry.stores().iter().map(|s| s.weight).collect::<Vec<_>>();
    assert_eq!(weights(&registry), [8, 2, 0]);
    registry.draining.insert("a".into());
    assert_eq!(weights(&registry), [0, 2, 0]);
    assert!(registry.record_heartbeat(info("a", 800), at(20)));
    assert!(!registry.is_settled(at(299)) && registry.is_settled(at(300)));
    assert_eq!(
        (registry.remove_expired(at(31)), registry.count()),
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
        assert!(registry.remove_expired(at(31)) == ["a"] && registry.defers_repair());
        registry
    };
    for (copies, is_deferred) in [(9, true), (0, false)] {
        let mut registry = during_downtime();
        registry.restart(&info("b", copies));
        registry.enter(info("b", copies), at(32));
        assert_eq!(registry.defers_repair(), is_deferred);
    }
    let mut registry = during_downtime();
    assert_eq!(registry.remove_expired(at(51)), ["b"]);
    registry.abandon("b");
    registry.forget_failure();
    assert!(registry.is_maintenance_overridden());
    registry.enter(info("a", 9), at(60));
    registry.forget_failure();
    assert!(registry.remove_expired(at(91)) == ["a"] && registry.defers_repair());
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

#[test]
fn free_space_after_a_deletion_is_current_or_known_to_be_outdated() {
    let measured = |measurement, free_bytes| StoreInfo {
        measurement,
        free_bytes,
        ..reporting("a", StoreCondition::Healthy)
    };
    let mut registry = StoreRegistry::default();
    registry.enter(measured(0, 1), seconds(0));
    registry.record_deletion("a", None);
    assert!(!registry.is_space_current());
    registry.record_heartbeat(measured(0, 1), seconds(1));
    assert!(!registry.is_space_current());
    registry.record_heartbeat(measured(0, 2), seconds(1));
    assert!(registry.is_space_current());
    registry.record_deletion("a", Some(measured(2, 9)));
    assert!(registry.record_heartbeat(measured(1, 2), seconds(2)));
    assert_eq!((registry.infos()[0].free_bytes, registry.is_space_current()), (9, true));
}

fn seconds(count: u64) -> BootTime {
    BootTime(Duration::from_secs(count))
}

fn reporting(address: &str, condition: StoreCondition) -> StoreInfo {
    let fault = if condition == StoreCondition::Healthy { "" } else { "cannot write" }.into();
    let (address, condition) = (address.into(), condition.into());
    StoreInfo { address, condition, fault, free_bytes: 1 << 30, instance: 1, ..Default::default() }
}

/// The stores a, b and c, of which two hold each object.
fn three_stores() -> StoreRegistry {
    let mut registry = StoreRegistry { replicas: 2, ..StoreRegistry::default() };
    for address in ["a", "b", "c"] {
        registry.enter(reporting(address, StoreCondition::Healthy), seconds(0));
    }
    registry
}

#[test]
fn regression_replicas_of_a_store_with_a_faulty_disk_stop_counting() {
    let mut registry = three_stores();
    for now in [30, 31] {
        assert!(registry.stores_for_repair(seconds(now - 1)).iter().all(|it| !it.is_leaving));
        assert_eq!(registry.remove_expired(seconds(now - 1)), [""; 0]);
        registry.record_heartbeat(reporting("a", StoreCondition::Healthy), seconds(now));
        registry.record_heartbeat(reporting("b", StoreCondition::ReadOnly), seconds(now));
        registry.record_heartbeat(reporting("c", StoreCondition::Failed), seconds(now));
    }
    assert_eq!(registry.remove_expired(seconds(31)), ["c"]);
    let stores = registry.stores_for_repair(seconds(31));
    assert_eq!(
        Vec::from_iter(stores.iter().map(|it| (it.weight, it.is_leaving))),
        [(8, false), (0, true)]
    );
    assert_eq!(Vec::from_iter(registry.faults().into_keys()), ["b", "c"]);
}

#[test]
fn impaired_store_loses_its_weight_only_while_enough_others_work() {
    let mut registry = three_stores();
    let mut weights = |unreachable: &[&str]| {
        let unreachable = Vec::from_iter(unreachable.iter().map(ToString::to_string));
        registry.mark_unresponsive(&unreachable, "", seconds(1));
        Vec::from_iter(registry.infos().iter().map(|info| info.weight))
    };
    assert_eq!([weights(&["a"]), weights(&["a", "b"])], [[0, 8, 8], [8, 8, 8]]);
    registry.record_heartbeat(reporting("a", StoreCondition::Healthy), seconds(6));
    registry.mark_unresponsive(&[], "c", seconds(7));
    assert_eq!(["a", "b", "c"].map(|store| registry.is_down(store)), [false, true, false]);
}

#[test]
fn regression_store_is_awaited_while_its_registration_makes_progress() {
    let known = BTreeSet::from(["a".to_owned()]);
    let mut registry = StoreRegistry::after(known, BTreeSet::new(), BTreeSet::new());
    registry.listings.begin("new", 1);
    assert!(!registry.awaits_registration());
    registry.listings.begin("a", 1);
    assert!(registry.awaits_registration() && !registry.is_down("a"));
    registry.leave("a");
    assert!(!registry.awaits_registration());
}

#[test]
fn member_that_is_listing_stays_alive_by_its_parts_and_is_not_empty() {
    let mut registry = StoreRegistry::default();
    let [replaced, current] = [1, 1].map(|epoch| registry.listings.begin("a", epoch));
    assert!(!registry.listings.is_running("a", replaced));
    let info = StoreInfo { draining: true, ..reporting("a", StoreCondition::Healthy) };
    registry.draining.insert("a".into());
    registry.enter(info.clone(), seconds(0));
    registry.record_heartbeat(info, seconds(1));
    registry.note_progress("a", seconds(1000));
    assert_eq!(registry.remove_expired(seconds(1030)), [""; 0]);
    assert_eq!((registry.listing().count(), registry.infos()[0].copies), (1, 1));
    registry.listings.complete("a");
    assert_eq!((registry.listing().count(), registry.infos()[0].copies), (0, 0));
    assert_eq!(registry.remove_expired(seconds(1031)), ["a"]);
    assert!(!registry.listings.is_complete("a", current));
}

#[test]
fn regression_store_in_maintenance_is_not_replaced_just_before_it_times_out() {
    let mut registry = three_stores();
    registry.maintenance = Maintenance::parse("a 1");
    registry.record_heartbeat(reporting("c", StoreCondition::Healthy), seconds(30));
    registry.mark_unresponsive(&[], "", seconds(30));
    let leaving = |registry: &StoreRegistry| {
        Vec::from_iter(registry.stores_for_repair(seconds(31)).iter().map(|it| it.is_leaving))
    };
    assert_eq!(leaving(&registry), [false, true, false]);
    registry.has_failure = true;
    assert_eq!(leaving(&registry), [true, true, false]);
}

#[test]
fn regression_drained_store_is_empty_only_once_it_gets_no_writes() {
    let mut registry = three_stores();
    let state_after = |registry: &mut StoreRegistry, draining, now| {
        let info = StoreInfo { draining, ..reporting("a", StoreCondition::Healthy) };
        registry.record_heartbeat(info, seconds(now));
        dfs_proto::json::store_state(&registry.infos()[0])
    };
    registry.draining.insert("a".into());
    assert_eq!(state_after(&mut registry, false, 1), "draining");
    assert_eq!(state_after(&mut registry, true, 2), "empty");
    registry.draining.clear();
    assert_eq!(state_after(&mut registry, true, 3), "ok");
    registry.draining.insert("a".into());
    assert_eq!(registry.infos()[0].copies, 1, "the confirmation was for the previous drain");
    // A store of an earlier release never confirms.
    let states = [10, 39, 40].map(|now| state_after(&mut registry, false, now));
    assert_eq!(states, ["draining", "draining", "empty"]);
}
