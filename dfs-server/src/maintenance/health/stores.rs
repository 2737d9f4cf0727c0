//! The check `stores`: whether each file store works, and what to do about one that does not.

use super::{Context, failed, outcomes, passed};
use dfs_proto::v1::{HealthCheck, StoreCondition, StoreInfo};
use std::collections::BTreeSet;

const DOWN_HINT: &str = "start the missing file stores, or give one up with `dfs stores drain` \
                         and lower --num-file-servers; one that is running logs why it cannot join";
const READ_ONLY_HINT: &str = "a read-only store still serves reads; repair its disk";

pub(super) fn check(context: &Context<'_>) -> Option<HealthCheck> {
    let cluster = context.cluster?;
    // First, so that a store that registers meanwhile does not count as down.
    let pending = cluster.pending_stores();
    let (membership, known) = (cluster.membership(), cluster.known());
    let select = |is_wanted: &dyn Fn(&StoreInfo) -> bool| {
        let stores = known.stores.iter().filter(|store| is_wanted(store));
        &BTreeSet::from_iter(stores.map(|store| store.address.clone())) & &membership.registered
    };
    let silent = select(&|store| {
        outcomes::is_unreachable(context.server, &store.address)
            || context.report().is_some_and(|it| it.unresponsive.contains(&store.address))
    });
    let impaired = &silent | &select(&|store| !store.fault.is_empty());
    // An empty drained store may be switched off.
    let retired = &impaired & &select(&|store| store.draining && store.copies == 0);
    let up = membership.registered.len() - impaired.len();
    let expected = (membership.expected - retired.len()).max(known.planned as usize);
    let mut found = format!("{up} of {expected} up");
    if up >= expected && membership.registering.is_empty() {
        return Some(passed("stores", found));
    }
    let impaired = &impaired - &retired;
    let read_only = &select(&|store| store.condition() == StoreCondition::ReadOnly) - &silent;
    let read_only = &read_only & &impaired;
    let registering = &membership.registering | &(&pending & &membership.absent);
    let down = &(&membership.absent | &(&impaired - &read_only)) - &registering;
    for (state, stores) in
        [("down", &down), ("read-only", &read_only), ("registering", &registering)]
    {
        if !stores.is_empty() {
            found += &format!(", {state}: {}", Vec::from_iter(stores.clone()).join(" "));
        }
    }
    for (store, fault) in membership.faults.iter().filter(|(it, _)| !retired.contains(*it)) {
        found += &format!("; {store}: {fault}");
    }
    let named = membership.registered.len() - retired.len() + membership.absent.len();
    Some(if !down.is_empty() || named < expected {
        failed("stores", found, DOWN_HINT)
    } else if !read_only.is_empty() {
        failed("stores", found, READ_ONLY_HINT)
    } else if registering.is_subset(&pending) {
        // Not a warning: a rolling upgrade stops the next server as soon as health passes.
        let hint = "the name server has just started; stop no other server until this passes";
        failed("stores", format!("not known yet: {found}"), hint)
    } else {
        failed("stores", found, "wait until the stores have listed their replicas")
    })
}

/// Fails if a store cannot renew its certificate, without which it will be refused.
pub(super) fn certificates(context: &Context<'_>) -> Option<HealthCheck> {
    let stores = context.cluster?.known().stores.into_iter();
    let failing = stores.filter(|store| !store.certificate_error.is_empty());
    let describe = |it: StoreInfo| {
        format!("{} cannot renew its certificate: {}", it.address, it.certificate_error)
    };
    let found = Vec::from_iter(failing.map(describe)).join("; ");
    let hint = "check the store's security directory and its clock before the certificate expires";
    (!found.is_empty()).then(|| failed("certificates", found, hint))
}
