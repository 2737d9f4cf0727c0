//! What is to be done about one thing, from what its holders say: which copies are made, from whom to whom, who may
//! give up his, and who gives it a newer number. The name server decides so; while none leads, the stores do.

use super::held::{Held, Holders, newest};
use super::placement::{Key, Store, missing, ranked};
use crate::planted::{Fault, planted};
use std::collections::BTreeSet;

/// Something that one store is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Copy it from another one.
    Copy {
        /// Who has it.
        from: String,
        /// Who gets it.
        to: String,
        /// The number of the new copy.
        version: u64,
    },
    /// Note that it was deleted.
    Delete {
        /// Who has not heard of it.
        to: String,
        /// What it is to note.
        tombstone: Held,
    },
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repair {
    /// What is to be done.
    pub orders: Vec<Order>,
    /// Stores that are to leave, and may forget it: others have enough copies.
    pub moved: Vec<String>,
}

/// How many other replicas must exist before one is dropped, with `staying` stores that are not
/// being drained. Never zero: draining every store must not delete the last replica.
pub fn required_replicas(replicas: usize, staying: usize) -> usize {
    replicas.min(staying).max(usize::from(!planted(Fault::DrainToZero)))
}

/// What is wrong with one thing, of which there are to be so many copies.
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
        let told: BTreeSet<_> = old.chain(others).collect();
        let order = |to: &String| Order::Delete { to: to.clone(), tombstone: newest };
        return Repair { orders: told.into_iter().map(order).collect(), moved: Vec::new() };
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

/// Who may forget his copy because there are more than enough, as after the return of a store whose copies others had
/// made up for: those who would be the last to get one.
pub fn surplus(stores: &[Store], key: Key, holders: &Holders, replicas: usize) -> Vec<String> {
    let newest = newest(holders).filter(|newest| !newest.tombstone);
    let is_good = |store: &&Store| {
        let age = holders.get(&store.address).map(Held::age);
        !store.is_leaving && age.is_some() && age == newest.map(|newest| newest.age())
    };
    let good = ranked(stores, key).into_iter().filter(is_good);
    good.skip(replicas).map(|store| store.address.clone()).collect()
}

/// Gives a newer number to all that is needed, so that what has a lower one may go.
#[derive(Clone, Debug)]
pub struct Renewal {
    /// The number.
    pub version: u64,
    /// So many copies are to have it.
    wanted: usize,
    /// Things that files refer to and that have it.
    renewed: usize,
}

impl Renewal {
    /// One that has looked at nothing yet.
    pub fn new(version: u64, wanted: usize) -> Renewal {
        Renewal { version, wanted, renewed: 0 }
    }

    /// Who is to give his copy of a needed thing the number. Not who has one that something has replaced.
    pub fn outdated<'a>(&self, holders: &'a Holders) -> Vec<&'a String> {
        let newest = newest(holders).filter(|newest| !newest.tombstone);
        let is_old = |held: &Held| {
            newest.is_some_and(|newest| held.age() == newest.age()) && held.version < self.version
        };
        holders.iter().filter(|(_, held)| is_old(held)).map(|(store, _)| store).collect()
    }

    /// Whether all copies of a needed thing have it now, and are enough; else the renewal has failed. A store that did
    /// not do it may have heard of a deletion, which all have to know before it is forgotten.
    pub fn has(&mut self, holders: &Holders, in_file: bool) -> bool {
        let Some(newest) = newest(holders) else { return false };
        self.renewed += usize::from(in_file);
        if newest.tombstone {
            return holders.values().all(|held| held.tombstone);
        }
        let count = holders.values().filter(|held| held.age() == newest.age()).count();
        self.outdated(holders).is_empty() && count >= self.wanted
    }

    /// All was looked at: whether older copies may go. What files refer to and nobody has now is at a store that is
    /// away, and not lost.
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

    const A: Held = Held { version: 5, tombstone: false, born: 0 };

    fn stores(leaving: &[&str]) -> Vec<Store> {
        let store = |address: &str| {
            let is_leaving = leaving.contains(&address);
            let weight = if is_leaving { 0 } else { 8 };
            Store { address: address.into(), group: String::new(), weight, is_leaving }
        };
        ["a", "b", "c", "d"].map(store).to_vec()
    }

    fn holders<const N: usize>(held: [(&str, Held); N]) -> Holders {
        held.map(|(store, held)| (store.to_owned(), held)).into()
    }

    fn look(leaving: &[&str], holders: &Holders, is_needed: bool) -> Repair {
        let key = key_of(ObjectName { ino: Ino(7), born: 1, n: 0 }, 1);
        repair(&stores(leaving), key, holders, 3, is_needed)
    }

    #[test]
    fn copies_are_made_where_too_few_are_and_somebody_needs_them() {
        let newer = Held { version: 9, ..A };
        let few = holders([("a", newer), ("b", A)]);
        let repair = look(&[], &few, true);
        let [Order::Copy { from, to, version: 9 }] = &repair.orders[..] else {
            panic!("{repair:?}")
        };
        assert!(from == "a" && ["c", "d"].contains(&to.as_str()));
        assert_eq!(look(&[], &few, false), Repair::default());
        assert_eq!(
            look(&[], &holders([("a", A), ("b", A), ("c", newer)]), true),
            Repair::default()
        );
        assert_eq!(look(&[], &holders([]), true), Repair::default());
    }

    #[test]
    fn copies_are_given_up_when_there_are_more_than_enough() {
        let key = key_of(ObjectName { ino: Ino(7), born: 1, n: 0 }, 1);
        let all = holders([("a", A), ("b", A), ("c", A), ("d", A)]);
        let last = ranked(&stores(&[]), key)[3].address.clone();
        assert_eq!(surplus(&stores(&[]), key, &all, 3), [last]);
        assert!(surplus(&stores(&["a"]), key, &all, 3).is_empty(), "one leaves");
        let mut all = all;
        all.insert("b".into(), Held { version: 6, tombstone: false, born: 6 });
        assert!(surplus(&stores(&[]), key, &all, 3).is_empty(), "three are of something else");
    }

    #[test]
    fn store_that_leaves_gives_its_copies_up_when_others_have_them() {
        let has = holders([("a", A), ("b", A), ("c", A)]);
        let repair = look(&["a"], &has, true);
        let order = Order::Copy { from: "b".into(), to: "d".into(), version: 5 };
        assert_eq!(repair, Repair { orders: vec![order], moved: vec![] });
        let has = holders([("a", A), ("b", A), ("c", A), ("d", A)]);
        assert_eq!(look(&["a"], &has, true), Repair { orders: vec![], moved: vec!["a".into()] });
        // The last copy is at one that leaves.
        assert_eq!(look(&["a"], &holders([("a", A)]), true).orders.len(), 3);
    }

    #[test]
    fn regression_draining_every_store_drops_no_replica() {
        let has = holders([("a", A), ("b", A), ("c", A)]);
        assert_eq!(look(&["a", "b", "c", "d"], &has, true), Repair::default());
    }

    #[test]
    fn deletion_reaches_who_has_a_copy() {
        let gone = Held { version: 6, tombstone: true, born: 6 };
        let has = holders([("a", gone), ("b", gone), ("c", gone), ("d", Held { version: 9, ..A })]);
        let order = Order::Delete { to: "d".into(), tombstone: gone };
        assert_eq!(look(&[], &has, true).orders, [order]);
        let mut renewal = Renewal::new(10, 1);
        assert!(
            renewal.outdated(&has).is_empty() && !renewal.has(&has, false),
            "one has not heard"
        );
        assert!(renewal.has(&holders([("a", gone)]), false));
    }

    #[test]
    fn copies_that_something_has_replaced_get_no_newer_number() {
        let old = Held { version: 4, tombstone: false, born: 4 };
        let new = Held { version: 6, tombstone: false, born: 6 };
        let has = holders([("a", old), ("b", new), ("c", Held { version: 9, ..new })]);
        let mut renewal = Renewal::new(9, 1);
        assert!(renewal.outdated(&has) == ["b"] && !renewal.has(&has, false));
        let has = holders([("a", old), ("c", Held { version: 9, ..new })]);
        assert!(renewal.has(&has, true) && !Renewal::new(9, 2).has(&has, true));
        assert!(renewal.is_whole(1) && !renewal.is_whole(2), "the second one is nowhere");
    }
}
