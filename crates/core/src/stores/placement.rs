//! Places objects on file stores by rendezvous hashing. Each store's score is a hash of its address
//! and the object, and the highest scores win. Any node with the member list computes the same
//! result, and adding or removing a store moves only that store's objects.

use super::stripes::stripe_index;
use crate::extent::ObjectName;
use std::collections::BTreeSet;

/// The properties of a file store that affect placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    /// `host:port`
    pub address: String,
    /// The failure domain, such as a rack; empty: the host. Replicas go to distinct domains if
    /// possible.
    pub group: String,
    /// The number of scores that it draws; 0 if it is full.
    pub weight: u32,
    /// Whether it is being drained.
    pub is_leaving: bool,
}

impl Store {
    /// Its failure domain.
    pub fn domain(&self) -> &str {
        match self.group.as_str() {
            "" => self.address.rsplit_once(':').map_or(&self.address, |(host, _)| host),
            group => group,
        }
    }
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
    Key { file: mix_bits(name.ino.0), rotation: stripe_index(name.n, width) }
}

/// All stores in order of preference for a key. The first ones hold the replicas.
pub fn ranked(stores: &[Store], key: Key) -> Vec<&Store> {
    let draw = |store: &Store| {
        let own = hash_of(&store.address);
        (0..store.weight)
            .map(|ticket| mix_bits(key.file ^ own.wrapping_add(u64::from(ticket))))
            .max()
    };
    let mut drawn: Vec<_> = stores.iter().map(|store| (draw(store), store)).collect();
    drawn.sort_unstable_by(|a, b| (b.0, &b.1.address).cmp(&(a.0, &a.1.address)));
    // Full stores have no score and stay at the end.
    let with_room = drawn.iter().filter(|(number, _)| number.is_some()).count();
    drawn[..with_room].rotate_left(key.rotation % with_room.max(1));
    let (with_room, full) = drawn.split_at(with_room);
    let mut ranked = spread(with_room.iter().map(|(_, store)| *store));
    // A full store accepts nothing new, but may still hold a replica.
    ranked.extend(full.iter().map(|(_, store)| *store));
    ranked
}

/// The first store of each failure domain, followed by the others.
pub(super) fn spread<'a>(stores: impl Iterator<Item = &'a Store>) -> Vec<&'a Store> {
    let mut domains = BTreeSet::new();
    let (first, others): (Vec<_>, Vec<_>) =
        stores.partition(|store| domains.insert(Store::domain(store)));
    [first, others].concat()
}

/// The stores that should get a replica of an object that only `holders` have: enough for
/// `replicas` replicas, and for as many failure domains if there are that many.
pub fn missing<'a>(
    stores: &'a [Store],
    key: Key,
    holders: &[&str],
    replicas: usize,
) -> Vec<&'a Store> {
    let is_holder = |store: &&Store| holders.contains(&store.address.as_str());
    let mut domains: BTreeSet<_> = stores.iter().filter(is_holder).map(Store::domain).collect();
    // A holder that is not listed counts as a domain of its own.
    let unlisted = holders.len().saturating_sub(stores.iter().filter(is_holder).count());
    let lacking_domains = replicas.saturating_sub(domains.len() + unlisted);
    let others = ranked(stores, key).into_iter().filter(|s| s.weight > 0 && !is_holder(s));
    let (mut wanted, same): (Vec<_>, Vec<_>) =
        others.partition(|store| domains.insert(Store::domain(store)));
    wanted.truncate(lacking_domains);
    let lacking = replicas.saturating_sub(holders.len() + wanted.len());
    wanted.extend(same.into_iter().take(lacking));
    wanted
}

/// The FNV-1a hash of a string.
pub(super) fn hash_of(text: &str) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

/// Spreads a number over all 64 bits (the finalizer of splitmix64).
pub(super) fn mix_bits(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ino;
    use std::collections::BTreeMap;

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
    fn regression_replicas_prefer_different_hosts() {
        let store = |address: &str| {
            let (address, group) = (address.into(), String::new());
            Store { address, group, weight: 8, is_leaving: false }
        };
        let stores = ["one:1", "one:2", "[::2]:1", "[::2]:2"].map(store);
        for ino in 0..100 {
            let chain = ranked(&stores, of(ino));
            assert_ne!(chain[0].domain(), chain[1].domain());
        }
    }

    #[test]
    fn regression_replicas_in_one_domain_get_one_in_another() {
        let found = |stores: &[Store]| missing(stores, of(7), &["s0:1", "s1:1"], 2).len();
        assert_eq!([found(&stores(2)), found(&stores(3)), found(&stores(6))], [0, 1, 1]);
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
