//! Plans the repair of one item from its holders' records: which replicas to create, drop or renew.
//! The name server runs these rules, or the stores do while there is no leader.

use super::placement::{Key, Store, missing, ranked, spread};
use super::record::{Holders, ReplicaRecord, newest};
use crate::planted::{Fault, planted};
use std::collections::BTreeSet;

/// An instruction for one store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Copy the item from another store.
    Copy {
        /// The source store.
        from: String,
        /// The destination store.
        to: String,
        /// The version number of the new replica.
        version: u64,
    },
    /// Record a deletion.
    Delete {
        /// The store that lacks the tombstone.
        to: String,
        /// The tombstone to record.
        tombstone: ReplicaRecord,
    },
}

/// The repair plan for one item.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repair {
    /// The instructions to send.
    pub orders: Vec<Order>,
    /// Draining stores that may drop their replica, because enough others exist.
    pub moved: Vec<String>,
}

/// How many other replicas must exist before one is dropped, with `staying` stores that are not
/// being drained. Never zero: draining every store must not delete the last replica.
pub fn required_replicas(replicas: usize, staying: usize) -> usize {
    replicas.min(staying).max(usize::from(!planted(Fault::DrainToZero)))
}

/// The default number of replicas without which a write is not acknowledged, in a cluster of
/// `stores` that are not being drained. Two stores continue with one replica while one is down,
/// but not while it `may_be_registering`.
pub fn write_quorum(replicas: usize, stores: usize, may_be_registering: bool) -> usize {
    let is_redundant = stores > 2 || stores == 2 && may_be_registering;
    if is_redundant { replicas.min(2) } else { 1 }
}

/// Plans the repair of an item that should have `replicas` replicas.
pub fn repair(
    stores: &[Store],
    key: Key,
    holders: &Holders,
    replicas: usize,
    is_needed: bool,
) -> Repair {
    let Some(newest) = newest(holders) else { return Repair::default() };
    let leaving: BTreeSet<_> =
        stores.iter().filter(|store| store.is_leaving).map(|store| &store.address).collect();
    let good = holders.iter().filter(|(_, held)| held.age() == newest.age());
    let staying: Vec<&str> = good
        .clone()
        .map(|(store, _)| store)
        .filter(|store| !leaving.contains(store))
        .map(String::as_str)
        .collect();
    if newest.tombstone {
        let old = holders.iter().filter(|(_, held)| !held.tombstone).map(|(store, _)| store);
        let others =
            missing(stores, key, &staying, replicas).into_iter().map(|store| &store.address);
        let report: BTreeSet<_> = old.chain(others).collect();
        let order = |to: &String| Order::Delete { to: to.clone(), tombstone: newest };
        return Repair { orders: report.into_iter().map(order).collect(), moved: Vec::new() };
    }
    let is_enough = staying.len() >= required_replicas(replicas, stores.len() - leaving.len());
    let moved = holders.keys().filter(|store| is_enough && leaving.contains(store)).cloned();
    let moved = moved.collect();
    let from = staying.first().map(|store| (*store).to_owned());
    let from = from.or_else(|| good.clone().next().map(|(store, _)| store.clone()));
    let orders = match from.filter(|_| is_needed) {
        Some(from) => {
            let order = |to: &Store| {
                let (from, to) = (from.clone(), to.address.clone());
                Order::Copy { from, to, version: newest.version }
            };
            missing(stores, key, &staying, replicas).into_iter().map(order).collect()
        }
        None => Vec::new(),
    };
    Repair { orders, moved }
}

/// The stores that may drop surplus replicas, which leaves as many failure domains as possible. A
/// surplus arises, for example, when a store returns after its replicas were recreated.
pub fn surplus(stores: &[Store], key: Key, holders: &Holders, replicas: usize) -> Vec<String> {
    let newest = newest(holders).filter(|newest| !newest.tombstone);
    let is_good = |store: &&Store| {
        let age = holders.get(&store.address).map(ReplicaRecord::age);
        !store.is_leaving && age.is_some() && age == newest.map(|newest| newest.age())
    };
    let good = spread(ranked(stores, key).into_iter().filter(is_good)).into_iter();
    good.skip(replicas).map(|store| store.address.clone()).collect()
}

/// A pass that raises the version number of all needed replicas, so that lower ones can be removed.
#[derive(Clone, Debug)]
pub struct Renewal {
    /// The new version number.
    pub version: u64,
    /// The number of replicas that must have it.
    wanted: usize,
    /// Number of referenced items that were renewed.
    renewed: usize,
}

impl Renewal {
    /// Starts a pass.
    pub fn new(version: u64, wanted: usize) -> Renewal {
        Renewal { version, wanted, renewed: 0 }
    }

    /// The stores whose replica of a needed item must be renewed. Superseded replicas are excluded.
    pub fn outdated<'a>(&self, holders: &'a Holders) -> Vec<&'a String> {
        let newest = newest(holders).filter(|newest| !newest.tombstone);
        let is_old = |held: &ReplicaRecord| {
            newest.is_some_and(|newest| held.age() == newest.age()) && held.version < self.version
        };
        holders.iter().filter(|(_, held)| is_old(held)).map(|(store, _)| store).collect()
    }

    /// The stores whose replica of a file must be removed explicitly, because a watermark would
    /// keep it forever: it is superseded, or the file is not needed.
    pub fn expired(holders: &Holders, is_needed: bool) -> Vec<&String> {
        let kept = newest(holders).filter(|_| is_needed).map(|newest| newest.age());
        let is_expired = |held: &ReplicaRecord| held.is_covered() && Some(held.age()) != kept;
        holders.iter().filter(|(_, held)| is_expired(held)).map(|(store, _)| store).collect()
    }

    /// Whether a needed item has enough replicas and all were renewed; otherwise the pass fails. A
    /// store that did not renew may have a tombstone, which all must learn before it expires.
    pub fn has(&mut self, holders: &Holders, in_file: bool) -> bool {
        let Some(newest) = newest(holders) else { return false };
        self.renewed += usize::from(in_file);
        if newest.tombstone {
            return holders.values().all(|held| held.tombstone);
        }
        let count = holders.values().filter(|held| held.age() == newest.age()).count();
        self.outdated(holders).is_empty() && count >= self.wanted
    }

    /// At the end of the pass: whether older replicas may be removed. A referenced item without a
    /// known replica is on an unreachable store, and must not be lost.
    pub fn is_whole(&self, in_files: usize) -> bool {
        self.renewed >= in_files
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ino;
    use crate::extent::ObjectName;
    use crate::stores::key_of;

    const A: ReplicaRecord = ReplicaRecord { version: 5, tombstone: false, born: 0 };

    fn stores(leaving: &[&str]) -> Vec<Store> {
        let store = |address: &str| {
            let is_leaving = leaving.contains(&address);
            let weight = if is_leaving { 0 } else { 8 };
            Store { address: address.into(), group: String::new(), weight, is_leaving }
        };
        ["a", "b", "c", "d"].map(store).to_vec()
    }

    fn holders<const N: usize>(held: [(&str, ReplicaRecord); N]) -> Holders {
        held.map(|(store, held)| (store.to_owned(), held)).into()
    }

    fn plan_repair(leaving: &[&str], holders: &Holders, is_needed: bool) -> Repair {
        let key = key_of(ObjectName { ino: Ino(7), born: 1, n: 0 }, 1);
        repair(&stores(leaving), key, holders, 3, is_needed)
    }

    #[test]
    fn replicas_are_created_only_for_needed_underreplicated_items() {
        let newer = ReplicaRecord { version: 9, ..A };
        let few = holders([("a", newer), ("b", A)]);
        let repair = plan_repair(&[], &few, true);
        let [Order::Copy { from, to, version: 9 }] = &repair.orders[..] else {
            panic!("{repair:?}")
        };
        assert!(from == "a" && ["c", "d"].contains(&to.as_str()));
        assert_eq!(plan_repair(&[], &few, false), Repair::default());
        assert_eq!(
            plan_repair(&[], &holders([("a", A), ("b", A), ("c", newer)]), true),
            Repair::default()
        );
        assert_eq!(plan_repair(&[], &holders([]), true), Repair::default());
    }

    #[test]
    fn surplus_replicas_are_dropped() {
        let key = key_of(ObjectName { ino: Ino(7), born: 1, n: 0 }, 1);
        let all = holders([("a", A), ("b", A), ("c", A), ("d", A)]);
        let last = ranked(&stores(&[]), key)[3].address.clone();
        assert_eq!(surplus(&stores(&[]), key, &all, 3), [last]);
        assert!(surplus(&stores(&["a"]), key, &all, 3).is_empty(), "one store is draining");
        let mut all = all;
        all.insert("b".into(), ReplicaRecord { version: 6, tombstone: false, born: 6 });
        assert!(surplus(&stores(&[]), key, &all, 3).is_empty(), "three replicas are superseded");
    }

    #[test]
    fn regression_only_replica_of_a_domain_is_never_surplus() {
        let mut stores = stores(&[]);
        for (store, group) in stores.iter_mut().zip(["east", "east", "west", "west"]) {
            store.group = group.into();
        }
        for ino in 0..100 {
            let key = key_of(ObjectName { ino: Ino(ino), born: 1, n: 0 }, 1);
            let dropped = surplus(&stores, key, &holders([("a", A), ("b", A), ("c", A)]), 2);
            assert!(dropped == ["a"] || dropped == ["b"], "{dropped:?}");
        }
    }

    #[test]
    fn draining_store_drops_its_replica_once_others_have_enough() {
        let has = holders([("a", A), ("b", A), ("c", A)]);
        let repair = plan_repair(&["a"], &has, true);
        let order = Order::Copy { from: "b".into(), to: "d".into(), version: 5 };
        assert_eq!(repair, Repair { orders: vec![order], moved: vec![] });
        let has = holders([("a", A), ("b", A), ("c", A), ("d", A)]);
        assert_eq!(
            plan_repair(&["a"], &has, true),
            Repair { orders: vec![], moved: vec!["a".into()] }
        );
        // The last replica is on a draining store.
        assert_eq!(plan_repair(&["a"], &holders([("a", A)]), true).orders.len(), 3);
    }

    #[test]
    fn regression_draining_every_store_drops_no_replica() {
        let has = holders([("a", A), ("b", A), ("c", A)]);
        assert_eq!(plan_repair(&["a", "b", "c", "d"], &has, true), Repair::default());
    }

    #[test]
    fn deletion_reaches_every_replica() {
        let gone = ReplicaRecord { version: 6, tombstone: true, born: 6 };
        let has = holders([
            ("a", gone),
            ("b", gone),
            ("c", gone),
            ("d", ReplicaRecord { version: 9, ..A }),
        ]);
        let order = Order::Delete { to: "d".into(), tombstone: gone };
        assert_eq!(plan_repair(&[], &has, true).orders, [order]);
        let mut renewal = Renewal::new(10, 1);
        assert!(
            renewal.outdated(&has).is_empty() && !renewal.has(&has, false),
            "one store lacks the tombstone"
        );
        assert!(renewal.has(&holders([("a", gone)]), false));
    }

    #[test]
    fn covered_files_expire_when_superseded_or_not_needed() {
        let file = |version, born| ReplicaRecord { version, tombstone: false, born };
        let has = holders([("a", file(9, 4)), ("b", file(9, 6)), ("c", file(4, 4))]);
        assert_eq!(Renewal::expired(&has, true), ["a"], "c falls below minver by itself");
        assert_eq!(Renewal::expired(&has, false), ["a", "b"]);
    }

    #[test]
    fn superseded_replicas_are_not_renewed() {
        let old = ReplicaRecord { version: 4, tombstone: false, born: 4 };
        let new = ReplicaRecord { version: 6, tombstone: false, born: 6 };
        let has = holders([("a", old), ("b", new), ("c", ReplicaRecord { version: 9, ..new })]);
        let mut renewal = Renewal::new(9, 1);
        assert!(renewal.outdated(&has) == ["b"] && !renewal.has(&has, false));
        let has = holders([("a", old), ("c", ReplicaRecord { version: 9, ..new })]);
        assert!(renewal.has(&has, true) && !Renewal::new(9, 2).has(&has, true));
        assert!(renewal.is_whole(1) && !renewal.is_whole(2), "the second item has no replica");
    }
}
