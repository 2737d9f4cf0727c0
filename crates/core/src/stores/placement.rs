//! Places objects on file stores by rendezvous hashing. Each store's score is a hash of its address
//! and the object, and the highest scores win. Any node with the member list computes the same
//! result, and adding or removing a store moves only that store's objects.

use super::stripes::stripe_index;
use crate::extent::ObjectName;

/// The properties of a file store that affect placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    /// `host:port`
    pub address: String,
    /// The failure domain, such as a machine or rack. Replicas go to distinct domains if possible.
    pub group: String,
    /// The number of scores that it draws; 0 if it is full.
    pub weight: u32,
    /// Whether it is being drained.
    pub is_leaving: bool,
}

/// The placement key of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    /// The same for all objects of a file.
    file: u64,
    /// The stripe index, by which the ranking is rotated.
    rotation: usize,
}

/// The key of an object. `width` is used only if the object's number encodes no stripe index.
pub fn key_of(name: ObjectName, width: u32) -> Key {
    Key { file: mixed(name.ino.0), rotation: stripe_index(name.n, width) }
}

/// All stores in order of preference for a key. The first ones hold the replicas.
pub fn ranked(stores: &[Store], key: Key) -> Vec<&Store> {
    let draw = |store: &Store| {
        let own = hash_of(&store.address);
        (0..store.weight).map(|ticket| mixed(key.file ^ own.wrapping_add(u64::from(ticket)))).max()
    };
    let mut drawn: Vec<_> = stores.iter().map(|store| (draw(store), store)).collect();
    drawn.sort_unstable_by(|a, b| (b.0, &b.1.address).cmp(&(a.0, &a.1.address)));
    // Full stores have no score and stay at the end.
    let with_room = drawn.iter().filter(|(number, _)| number.is_some()).count();
    drawn[..with_room].rotate_left(key.rotation % with_room.max(1));
    let mut groups: Vec<&str> = Vec::new();
    let (mut ranked, mut rest) = (Vec::new(), Vec::new());
    for (_, store) in drawn {
        let is_new = !store.group.is_empty() && !groups.contains(&store.group.as_str());
        if is_new || store.group.is_empty() {
            groups.push(&store.group);
            ranked.push(store);
        } else {
            rest.push(store);
        }
    }
    ranked.extend(rest);
    // A full store accepts nothing new, but may still hold a replica.
    ranked.sort_by_key(|store| store.weight == 0);
    ranked
}

/// The stores that should get a replica of an object that only `holders` have.
pub fn missing<'a>(
    stores: &'a [Store],
    key: Key,
    holders: &[&str],
    replicas: usize,
) -> Vec<&'a Store> {
    let others = ranked(stores, key).into_iter().filter(|store| store.weight > 0);
    let others = others.filter(|store| !holders.contains(&store.address.as_str()));
    let group = |address: &str| stores.iter().find(|s| s.address == address).map(|s| &s.group);
    let taken: Vec<_> = holders.iter().filter_map(|address| group(address)).collect();
    let mut others: Vec<&Store> = others.collect();
    others.sort_by_key(|store| !store.group.is_empty() && taken.contains(&&store.group));
    others.truncate(replicas.saturating_sub(holders.len()));
    others
}

/// The FNV-1a hash of a string.
pub(super) fn hash_of(text: &str) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

/// Spreads a number over all 64 bits (the finalizer of splitmix64).
pub(super) fn mixed(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ino;
    use std::collections::{BTreeMap, BTreeSet};

    fn stores(count: usize) -> Vec<Store> {
        let store = |i| Store {
            address: format!("s{i}:1"),
            group: format!("g{}", i / 2),
            weight: 8,
            is_leaving: false,
        };
        (0..count).map(store).collect()
    }

    fn of(ino: u64) -> Key {
        key_of(ObjectName { ino: Ino(ino), born: 9, n: 0 }, 1)
    }

    fn first(stores: &[Store], ino: u64, count: usize) -> Vec<String> {
        ranked(stores, of(ino)).iter().take(count).map(|store| store.address.clone()).collect()
    }

    #[test]
    fn copies_are_in_different_groups_and_spread_by_weight() {
        let mut stores = stores(6);
        stores[5].weight = 16;
        let mut has = BTreeMap::<String, u32>::new();
        for key in 0..30_000 {
            let chain = &ranked(&stores, of(key))[..3];
            let groups = [0, 1, 2].map(|i| &chain[i].group);
            assert!(groups[0] != groups[1] && groups[1] != groups[2] && groups[0] != groups[2]);
            *has.entry(chain[0].address.clone()).or_default() += 1;
        }
        // The last store has 16 of the 56 units of weight.
        assert!((7_600..9_600).contains(&has["s5:1"]), "{has:?}");
        assert!((3_600..5_000).contains(&has["s0:1"]), "{has:?}");
    }

    #[test]
    fn adding_or_removing_a_store_moves_only_its_objects() {
        let (all, mut fewer) = (stores(8), stores(8));
        fewer.remove(3);
        for key in 0..1_000 {
            let (before, after) = (first(&all, key, 1), first(&fewer, key, 1));
            assert!(before == after || before == ["s3:1"], "{key}: {before:?} {after:?}");
        }
    }

    #[test]
    fn missing_replicas_go_to_unused_failure_domains() {
        let mut stores = stores(6);
        let found = missing(&stores, of(7), &["s0:1"], 3);
        let groups: Vec<_> = found.iter().map(|store| store.group.as_str()).collect();
        assert!(groups.len() == 2 && groups[0] != groups[1] && !groups.contains(&"g0"));
        assert_eq!(missing(&stores, of(7), &["s0:1", "s2:1", "s4:1"], 3), Vec::<&Store>::new());
        stores.iter_mut().for_each(|store| store.weight = 0);
        assert!(missing(&stores, of(7), &["s0:1"], 3).is_empty(), "all are full");
        assert_eq!(ranked(&stores, of(7)).len(), 6, "full stores are still ranked");
    }

    #[test]
    fn file_is_spread_over_as_many_stores_as_it_is_wide() {
        let stores = stores(8);
        let head = |ino, n, width| {
            let key = key_of(ObjectName { ino: Ino(ino), born: 9, n }, width);
            ranked(&stores, key)[0].address.clone()
        };
        for ino in 0..100 {
            let heads: BTreeSet<_> = (0..4).map(|n| head(ino, n, 4)).collect();
            assert_eq!(heads.len(), 4);
            assert_eq!((head(ino, 0, 4), head(ino, 3, 4)), (head(ino, 4, 4), head(ino, 7, 4)));
            assert_eq!((head(ino, 0, 1), head(ino, 5, 0)), (head(ino, 7, 1), head(ino, 0, 4)));
        }
    }
}
