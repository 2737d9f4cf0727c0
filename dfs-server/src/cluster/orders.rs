//! Has the stores execute the orders of a repair, such that a slow one delays no other.

use super::store_client::StoreClient;
use crate::outcomes::Task;
use crate::storeserver::execute;
use crate::timers::timers;
use dfs_core::stores::{Holders, Key, Order, Repair, Store, newest, repair};
use dfs_core::{BootTime, Code, FsError};
use dfs_proto::v1::StoreInfo;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Orders that one store executes concurrently.
const CONCURRENT: usize = 2;
/// A store is avoided after so many failed orders in a row.
const FAILURES_MAX: u32 = 2;
/// It is tried again after so many repair intervals.
const AVOIDED_INTERVALS: u32 = 3;

/// Plans repairs such that a store whose orders keep failing is chosen only if no other can be.
pub(super) struct Planner<'a> {
    stores: &'a [Store],
    /// The same stores with no weight for those that are avoided; `None` if none is.
    preferred: Option<Vec<Store>>,
    replicas: usize,
}

impl<'a> Planner<'a> {
    fn new(stores: &'a [Store], replicas: usize, is_avoided: impl Fn(&str) -> bool) -> Planner<'a> {
        let mut preferred = stores.to_vec();
        preferred.iter_mut().filter(|it| is_avoided(&it.address)).for_each(|it| it.weight = 0);
        Planner { stores, preferred: (preferred != stores).then_some(preferred), replicas }
    }

    /// See [`repair`].
    pub(super) fn plan(&self, key: Key, holders: &Holders, is_needed: bool) -> Repair {
        let plan = |stores: &[Store]| repair(stores, key, holders, self.replicas, is_needed);
        let plain = plan(self.stores);
        let preferred = self.preferred.as_deref().filter(|_| !plain.orders.is_empty()).map(plan);
        preferred.filter(|plan| plan.orders.len() >= plain.orders.len()).unwrap_or(plain)
    }
}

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
    /// A planner that knows the outcomes of recent orders.
    pub(super) fn planner<'a>(&self, stores: &'a [Store]) -> Planner<'a> {
        let since = self.server.clock.now() - timers().repair * AVOIDED_INTERVALS;
        Planner::new(stores, self.replicas.plan.replicas, |store| {
            let outcome = self.server.activity.outcomes.get(Task::CopyTo(store.into()));
            outcome.failures() >= FAILURES_MAX && outcome.has_ended_since(since)
        })
    }

    /// Records a full repair pass. It has also failed if an order has since it `began`.
    pub(super) fn record_pass(&self, began: BootTime, error: Option<&FsError>) {
        let outcomes = &self.server.activity.outcomes;
        let stores = self.replicas.registry().addresses();
        let of_order = stores.into_iter().find_map(|store| {
            let outcome = outcomes.get(Task::CopyTo(store.clone()));
            let text =
                format!("cannot create a replica on {store}: {}", outcome.error_since(began)?);
            Some(FsError::new(Code::Io, text))
        });
        outcomes.record(Task::Repair, self.server.clock.now(), error.or(of_order.as_ref()));
    }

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
            let Some(result) = running.next().await else { return done };
            let (task, now) = (Task::CopyTo(store.clone()), self.server.clock.now());
            self.server.activity.outcomes.record(task, now, result.as_ref().err());
            match result {
                Ok(()) => done += 1,
                Err(error) => tracing::info!(store, %error, "cannot create a replica"),
            }
        }
    }
}

#[test]
fn failing_store_is_chosen_only_if_no_other_is_left() {
    let store = |host| Store {
        address: format!("{host}:1"),
        group: String::new(),
        weight: 1,
        is_leaving: false,
    };
    let held = dfs_core::stores::ReplicaRecord { version: 5, tombstone: false, born: 0 };
    let (stores, holders) = (["a", "b", "c"].map(store), Holders::from([("a:1".to_owned(), held)]));
    let name = dfs_core::extent::ObjectName { ino: dfs_core::Ino(7), born: 1, n: 0 };
    let orders = |replicas, avoided: &str| {
        let planner = Planner::new(&stores, replicas, |store| store == avoided);
        planner.plan(dfs_core::stores::key_of(name, 1), &holders, true).orders
    };
    let to = |store: &str| [Order::Copy { from: "a:1".into(), to: store.into(), version: 5 }];
    assert_eq!(orders(2, "b:1"), to("c:1"));
    assert_eq!(orders(2, "c:1"), to("b:1"));
    assert_eq!(orders(3, "b:1").len(), 2);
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
