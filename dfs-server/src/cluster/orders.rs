//! Has the stores execute the orders of a repair, such that a slow one delays no other.

use super::store_client::StoreClient;
use crate::storeserver::execute;
use crate::timers::timers;
use dfs_core::stores::{Holders, Order, newest};
use dfs_proto::v1::StoreInfo;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Orders that one store executes concurrently.
const CONCURRENT: usize = 2;

/// Has a copy read from a store that works and that its destination reaches, if there is one.
pub(super) fn with_best_source(order: Order, holders: &Holders, stores: &[StoreInfo]) -> Order {
    let Order::Copy { from, to, version } = order else { return order };
    let info = |address: &str| stores.iter().find(|store| store.address == address);
    let is_usable = |source: &&String| {
        info(source).is_some_and(|source| source.fault.is_empty())
            && info(&to).is_none_or(|to| !to.unreachable.contains(source))
    };
    let age = newest(holders).map(|newest| newest.age());
    let current = holders.iter().filter(|(_, held)| Some(held.age()) == age).map(|(it, _)| it);
    let from = [&from].into_iter().chain(current).find(is_usable).unwrap_or(&from).clone();
    Order::Copy { from, to, version }
}

impl StoreClient {
    /// Returns how many orders succeeded. Those that a store has not begun within one repair
    /// interval are left to the next pass.
    pub(super) async fn execute(&self, orders: Vec<(String, Order)>) -> usize {
        let mut by_store = BTreeMap::<String, Vec<_>>::new();
        for (name, order) in orders {
            let (Order::Copy { to, .. } | Order::Delete { to, .. }) = &order;
            by_store.entry(to.clone()).or_default().push((name, order));
        }
        let each = by_store.into_iter().map(|(store, orders)| self.execute_at(store, orders));
        join_all(Vec::from_iter(each)).await.into_iter().sum()
    }

    async fn execute_at(&self, store: String, orders: Vec<(String, Order)>) -> usize {
        let (until, mut done) = (Instant::now() + timers().repair, 0);
        let mut orders = orders.into_iter();
        let mut running = stream::FuturesUnordered::new();
        loop {
            while running.len() < CONCURRENT
                && Instant::now() < until
                && let Some((name, order)) = orders.next()
            {
                running.push(
                    self.replicas.unless_down(&store, Box::pin(execute(&self.peers, name, order))),
                );
            }
            match running.next().await {
                Some(Ok(())) => done += 1,
                Some(Err(error)) => tracing::info!(store, %error, "cannot create a replica"),
                None => return done,
            }
        }
    }
}

#[test]
fn copy_reads_from_a_store_that_works_and_is_reached() {
    let held = dfs_core::stores::ReplicaRecord { version: 5, tombstone: false, born: 0 };
    let holders = Holders::from(["a", "b", "c"].map(|store| (store.to_owned(), held)));
    let mut stores =
        ["a", "b", "c", "d"].map(|it| StoreInfo { address: it.into(), ..Default::default() });
    let from = |store: &str| Order::Copy { from: store.into(), to: "d".into(), version: 5 };
    assert_eq!(with_best_source(from("b"), &holders, &stores), from("b"));
    (stores[0].fault, stores[3].unreachable) = ("its disk hangs".into(), vec!["b".into()]);
    assert_eq!(with_best_source(from("b"), &holders, &stores), from("c"));
}
