//! Rebalancing of a model cluster whose items are 1 MiB each.

use super::*;
use crate::Ino;
use crate::extent::ObjectName;
use crate::stores::key_of;

const MIB: u64 = 1 << 20;

struct Model {
    /// The failure domain and the capacity in MiB of each store. Its index is its address.
    stores: Vec<(&'static str, u64)>,
    items: Vec<Vec<String>>,
}

fn key(item: usize) -> Key {
    key_of(ObjectName { ino: Ino(item as u64), born: 1, n: 0 }, 1)
}

impl Model {
    fn new(stores: &[(&'static str, u64)], items: usize, replicas: usize) -> Model {
        let mut model = Model { stores: stores.to_vec(), items: Vec::new() };
        let stores: Vec<_> = model.loads().into_iter().map(|load| load.store).collect();
        let place = |item| {
            let chain = ranked(&stores, key(item)).into_iter().take(replicas);
            chain.map(|store| store.address.clone()).collect()
        };
        model.items = (0..items).map(place).collect();
        model
    }

    fn count(&self, store: usize) -> u64 {
        let address = store.to_string();
        self.items.iter().filter(|holders| holders.contains(&address)).count() as u64
    }

    fn loads(&self) -> Vec<Load> {
        let free = |index: usize| (self.stores[index].1 - self.count(index)) * MIB;
        let most = (0..self.stores.len()).map(free).max().unwrap();
        let load = |index: usize| {
            let (free, group) = (free(index), self.stores[index].0.into());
            let weight = if free < STRIPE_UNIT { 0 } else { (free * 8 / most).max(1) as u32 };
            let store = Store { address: index.to_string(), group, weight, is_leaving: false };
            Load { store, stored: self.count(index) * MIB, free }
        };
        (0..self.stores.len()).map(load).collect()
    }

    fn balance(&self) -> Balance {
        Balance::new(&self.loads(), self.items[0].len())
    }

    /// Runs passes until one moves nothing, and returns the number of moves.
    fn rebalance(&mut self) -> u64 {
        let mut moves = 0;
        loop {
            let (mut balance, before) = (self.balance(), moves);
            for (item, holders) in self.items.iter_mut().enumerate() {
                let held: Vec<_> = holders.iter().map(String::as_str).collect();
                if let Some(Move { from, to }) = balance.plan(key(item), &held, MIB) {
                    assert!(holders.contains(&from) && !holders.contains(&to));
                    holders.retain(|store| *store != from);
                    holders.push(to);
                    moves += 1;
                }
            }
            if moves == before {
                return moves;
            }
        }
    }
}

#[test]
fn new_store_gets_its_share_and_nothing_else_moves() {
    for (replicas, capacity) in [(1, 1_000_000), (1, 800), (3, 1_000_000), (3, 2_000)] {
        let mut model = Model::new(&[("", capacity); 3], 2_000, replicas);
        model.stores.push(("", capacity));
        assert!(model.balance().is_uneven());
        let (moves, share) = (model.rebalance(), 500 * replicas as u64);
        let count = model.count(3);
        assert!(count.abs_diff(share) <= share / 6, "{replicas} {capacity}: {count}");
        assert!(moves <= count + count / 20, "{replicas} {capacity}: {moves} for {count}");
        assert!(model.loads().iter().all(|load| load.store.weight > 0));
    }
}

#[test]
fn share_follows_capacity() {
    let mut model = Model::new(&[("", 1_100); 2], 2_000, 1);
    model.stores.push(("", 2_200));
    model.rebalance();
    assert!((900..=1_010).contains(&model.count(2)), "{}", model.count(2));
}

#[test]
fn share_of_a_very_large_store_is_one_replica_of_everything() {
    let mut model = Model::new(&[("", 900); 3], 900, 3);
    model.stores.push(("", 1_000_000));
    assert_eq!(model.balance().excess_bytes(), 900 * MIB);
    model.rebalance();
    assert!(!model.balance().is_uneven(), "{:?}", model.balance());
}

#[test]
fn moves_keep_replicas_in_distinct_failure_domains() {
    let mut model = Model::new(&[("a", 1_000), ("b", 1_000), ("c", 1_000)], 900, 3);
    model.stores.push(("a", 1_000));
    assert!(model.rebalance() > 0);
    assert_eq!((model.count(1), model.count(2), model.count(0) + model.count(3)), (900, 900, 900));
}

#[test]
fn items_stay_where_placement_put_them_even_if_weights_flicker() {
    let model = Model::new(&[("", 1_000_000); 4], 500, 2);
    let mut loads = model.loads();
    for (load, weight) in loads.iter_mut().zip([7, 7, 8, 8]) {
        load.store.weight = weight;
        load.stored = if weight == 7 { 10_000 * MIB } else { 0 };
    }
    let mut balance = Balance::new(&loads, 2);
    assert!(balance.is_uneven());
    // The weights under which the items were written.
    let stores = loads.iter().zip([8, 8, 7, 7]);
    let stores: Vec<_> =
        stores.map(|(load, weight)| Store { weight, ..load.store.clone() }).collect();
    for item in 0..500 {
        let chain = ranked(&stores, key(item));
        assert_eq!(balance.plan(key(item), &[&chain[0].address, &chain[1].address], MIB), None);
    }
}

#[test]
fn draining_stores_and_stores_without_figures_take_no_part() {
    let mut model = Model::new(&[("", 1_000); 2], 500, 2);
    model.stores.push(("", 1_000));
    let mut loads = model.loads();
    loads[2].free = 0;
    assert!(Balance::new(&loads, 2).is_level() && Balance::new(&[], 2).is_level());
    let mut loads = model.loads();
    loads[0].store.is_leaving = true;
    let mut balance = Balance::new(&loads, 2);
    assert!((0..500).all(|item| balance.plan(key(item), &["0", "1"], MIB).is_none()));
}

#[test]
fn only_a_substantial_change_calls_for_another_search() {
    let mut model = Model::new(&[("", 10_000); 3], 900, 1);
    let before = model.balance();
    model.items.extend(vec![vec!["0".to_owned()]; 10]);
    assert!(model.balance().resembles(&before));
    model.items.extend(vec![vec!["0".to_owned()]; 100]);
    assert!(!model.balance().resembles(&before));
    model.items.truncate(900);
    model.stores.push(("", 10_000));
    assert!(!model.balance().resembles(&before));
}
