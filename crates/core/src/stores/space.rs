//! The capacity of a cluster for data that gets all its replicas.

use super::balance::Load;
use std::collections::BTreeMap;

/// The size of the file data in a cluster, counting each object once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capacity {
    /// The bytes that are stored.
    pub used: u64,
    /// The bytes that still fit with all replicas, in as many failure domains as possible.
    pub free: u64,
}

/// The capacity of these stores. A leaving store offers no space, and its data needs space on the
/// others. If there are fewer stores than `replicas`, each gets one replica.
pub fn capacity(loads: &[Load], replicas: usize) -> Capacity {
    let stored: u128 = loads.iter().map(|load| u128::from(load.stored)).sum();
    let used = bytes(stored / replicas.min(loads.len()).max(1) as u128);
    let fitting = |size: fn(&Load) -> u64| {
        let (mut stores, mut domains) = (Vec::new(), BTreeMap::<&str, u128>::new());
        for load in loads.iter().filter(|load| !load.store.is_leaving) {
            stores.push(u128::from(size(load)));
            *domains.entry(load.store.domain()).or_default() += u128::from(size(load));
        }
        fit(stores, replicas).min(fit(domains.into_values().collect(), replicas))
    };
    let after_moves = fitting(|load| load.stored.saturating_add(load.free)).saturating_sub(used);
    Capacity { used, free: fitting(|load| load.free).min(after_moves) }
}

/// The most data that fits into bins of these sizes, if each replica needs another bin.
fn fit(mut sizes: Vec<u128>, replicas: usize) -> u64 {
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    let replicas = replicas.max(1).min(sizes.len());
    // The `large` largest bins take one replica each at most, so the rest take all others.
    let limit = |large: usize| sizes[large..].iter().sum::<u128>() / (replicas - large) as u128;
    bytes((0..replicas).map(limit).min().unwrap_or(0))
}

fn bytes(size: u128) -> u64 {
    u64::try_from(size).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stores::Store;

    /// Stores from their hosts, stored bytes and free bytes.
    fn loads(stores: &[(&str, u64, u64)]) -> Vec<Load> {
        let load = |(port, &(host, stored, free)): (usize, &(&str, u64, u64))| {
            let (address, group) = (format!("{host}:{port}"), String::new());
            Load { store: Store { address, group, weight: 8, is_leaving: false }, stored, free }
        };
        stores.iter().enumerate().map(load).collect()
    }

    #[test]
    fn each_replica_needs_room_on_another_store() {
        let unequal = loads(&[("a", 0, 64), ("b", 0, 64), ("c", 0, 1000)]);
        assert_eq!([1, 2, 3, 4].map(|n| capacity(&unequal, n).free), [1128, 128, 64, 64]);
        let equal = loads(&[("a", 30, 60), ("b", 30, 60), ("c", 30, 60), ("d", 30, 60)]);
        assert_eq!(capacity(&equal, 3), Capacity { used: 40, free: 80 });
        assert_eq!(capacity(&[], 3), Capacity::default());
    }

    #[test]
    fn each_failure_domain_needs_room_for_a_replica() {
        let two_hosts = loads(&[("a", 0, 500), ("a", 0, 500), ("a", 0, 500), ("b", 0, 70)]);
        assert_eq!([1, 2, 3].map(|n| capacity(&two_hosts, n).free), [1570, 70, 70]);
        assert_eq!(capacity(&two_hosts[..3], 2).free, 750, "one host");
    }

    #[test]
    fn data_of_a_leaving_store_needs_room_on_the_others() {
        let mut stores = loads(&[("a", 45, 55), ("b", 45, 55), ("c", 45, 55), ("d", 45, 9000)]);
        stores[3].store.is_leaving = true;
        assert_eq!(capacity(&stores, 3), Capacity { used: 60, free: 40 });
        stores.iter_mut().for_each(|load| load.store.is_leaving = true);
        assert_eq!(capacity(&stores, 3), Capacity { used: 60, free: 0 });
    }
}
