//! Moves replicas from fuller file stores to emptier ones, at a limited rate.
//! `dfs_core::stores::Balance` decides.
//!
//! A move creates the new replica first, and drops the old one like any surplus replica. Nothing is
//! persisted: a new leader sees the imbalance in the heartbeats. The replica table is read only
//! while the stores are uneven, and not again after a fruitless search until they have changed.

use super::Cluster;
use super::inventory::Page;
use super::records::place_of;
use super::surplus::Surplus;
use super::table::Holders;
use crate::storage::objects::ObjectStore;
use crate::storeserver::execute;
use crate::timers::timers;
use dfs_core::Result;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::stores::{Balance, Load, Move, Order};
use dfs_proto::convert::store_from;
use dfs_proto::v1;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The default of `--rebalance-rate`, in bytes per second: a quarter of a 1 Gbit/s link.
pub(super) const DEFAULT_RATE: u64 = 32 << 20;
/// The interval between checks of the heartbeat figures.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long moves are planned from one set of heartbeat figures.
const ROUND: Duration = Duration::from_secs(60);
/// Most objects that are moved together, and concurrently.
const BATCH_OBJECTS: usize = 16;
/// Most bytes that are moved together.
const BATCH_BYTES: u64 = 4 * STRIPE_UNIT;

/// One planned move.
struct Transfer {
    route: Move,
    /// The replica at its source.
    copy: v1::Copy,
    holders: Holders,
}

/// A search through all names, which continues over several rounds.
#[derive(Default)]
struct Pass {
    /// The last name that was considered.
    after: String,
    has_moved: bool,
    has_failed: bool,
}

/// The state of the stores when a pass moved nothing.
struct StalledPass {
    balance: Balance,
    /// Set if moves failed.
    retry_at: Option<Instant>,
}

struct Rebalancer<'a> {
    cluster: &'a Cluster,
    pass: Pass,
    stalled: Option<StalledPass>,
    /// Full stores that replicas were moved from.
    relieved: BTreeSet<String>,
    /// The bytes moved in this run, and in the last one that moved any.
    moved_bytes: u64,
    last_moved_bytes: u64,
}

/// Rebalances until the process ends.
pub(super) async fn run(cluster: &Cluster) {
    let (pass, stalled, relieved, moved_bytes, last_moved_bytes) = Default::default();
    let mut rebalancer =
        Rebalancer { cluster, pass, stalled, relieved, moved_bytes, last_moved_bytes };
    loop {
        sleep(INTERVAL).await;
        if let Err(error) = Box::pin(rebalancer.step()).await {
            tracing::info!(%error, "cannot rebalance the file stores");
            sleep(timers().repair).await;
        }
    }
}

impl Rebalancer<'_> {
    /// Why no replica may be moved now.
    fn obstacle(&self) -> Option<&'static str> {
        let cluster = self.cluster;
        let is_starting = cluster.is_ready().is_err()
            || !cluster.server.references.is_counted()
            || cluster.server.uploads.knows_uploads().is_err();
        let (is_suspended, now) = (cluster.server.history.is_deletion_suspended(), cluster.now());
        let registry = cluster.registry();
        let obstacles = [
            (is_starting, "the name server is starting"),
            (registry.listing().next().is_some(), "a store is listing its replicas"),
            (is_suspended, "deletion is suspended"),
            (!registry.maintenance.0.is_empty(), "a store is in maintenance"),
            (registry.infos().iter().any(|store| !store.fault.is_empty()), "a store is impaired"),
            (registry.stable_for(now) < timers().repair / 2, "a store has just joined or left"),
        ];
        obstacles.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }

    /// Checks the balance, and runs one round if necessary.
    async fn step(&mut self) -> Result<()> {
        let stores = self.cluster.registry().infos();
        let regained_room =
            |store: &&v1::StoreInfo| store.weight > 0 && self.relieved.remove(&store.address);
        if stores.iter().filter(regained_room).count() > 0 {
            // Data that was written while these stores were full can get its replicas now.
            self.cluster.changed.notify_one();
        }
        let load = |info: &v1::StoreInfo| Load {
            store: store_from(info),
            stored: info.stored_bytes,
            free: info.free_bytes,
        };
        let loads: Vec<_> = stores.iter().map(load).collect();
        let balance = Balance::new(&loads, self.cluster.plan.replicas);
        if !self.update_progress(&balance) {
            return Ok(());
        }
        let result = self.round(balance).await;
        self.await_heartbeats().await;
        result
    }

    /// Starts, pauses or ends a run. Returns whether replicas are to be moved now.
    fn update_progress(&mut self, balance: &Balance) -> bool {
        self.stalled.take_if(|stalled| {
            !balance.resembles(&stalled.balance)
                || stalled.retry_at.is_some_and(|at| at <= Instant::now())
        });
        let obstacle = match &self.stalled {
            Some(_) => Some("moves have failed; see the name server's log"),
            None => self.obstacle(),
        };
        let mut progress = self.cluster.rebalance.lock();
        let has_begun = progress.active && self.moved_bytes > 0;
        let is_active = progress.rate_bytes > 0
            && self.stalled.as_ref().is_none_or(|stalled| stalled.retry_at.is_some())
            && if has_begun { !balance.is_level() } else { balance.is_uneven() };
        if is_active && !progress.active {
            self.moved_bytes = 0;
            self.pass = Pass { after: std::mem::take(&mut self.pass.after), ..Pass::default() };
            // The names before the position have not been searched in this run.
            self.pass.has_moved = !self.pass.after.is_empty();
        } else if has_begun && !is_active {
            tracing::info!(moved_bytes = progress.moved_bytes, "rebalancing has finished");
        }
        // A run that has found nothing to move does not hide the result of the previous one.
        if self.moved_bytes > 0 {
            self.last_moved_bytes = self.moved_bytes;
        }
        progress.moved_bytes = if is_active { self.moved_bytes } else { self.last_moved_bytes };
        progress.active = is_active;
        progress.paused = obstacle.filter(|_| is_active).unwrap_or_default().to_owned();
        progress.remaining_bytes = if is_active { balance.excess_bytes() } else { 0 };
        is_active && obstacle.is_none()
    }

    /// Moves replicas until the stores are level, the pass ends or the figures are too old.
    async fn round(&mut self, mut balance: Balance) -> Result<()> {
        let (cluster, until) = (self.cluster, Instant::now() + ROUND);
        loop {
            let began = Instant::now();
            let page = cluster.inventory.page(&self.pass.after).await?;
            if page.is_empty() {
                self.finish_pass(balance);
                return Ok(());
            }
            let mut candidates = self.candidates(page).await?.into_iter().peekable();
            // A search must leave the metadata to the clients for most of the time.
            sleep(began.elapsed() * 3).await;
            while candidates.peek().is_some() {
                let is_over = Instant::now() >= until || balance.is_level();
                if is_over || self.obstacle().is_some() {
                    return Ok(());
                }
                let batch = self.next_batch(&mut candidates, &mut balance);
                cluster.rebalance.lock().remaining_bytes = balance.excess_bytes();
                let is_complete = self.transfer(batch).await?;
                self.pass.has_failed |= !is_complete;
            }
        }
    }

    fn finish_pass(&mut self, balance: Balance) {
        let Pass { has_moved, has_failed, .. } = std::mem::take(&mut self.pass);
        let retry_at = has_failed.then(|| Instant::now() + timers().full_repair());
        self.stalled = (!has_moved).then_some(StalledPass { balance, retry_at });
    }

    /// The names of a page, with the holders of those that may move: objects in use that have
    /// exactly their replicas. Repair and garbage collection take care of the others.
    async fn candidates(&self, mut page: Page) -> Result<Page> {
        let demands = self.cluster.inventory.demands(&page).await?;
        for ((name, holders), demand) in page.iter_mut().zip(demands) {
            let is_record = |object| place_of(object).is_some() && demand.is_needed;
            let is_used = ObjectStore::named(name)
                .is_some_and(|name| demand.is_referenced || is_record(name));
            let is_complete = holders.len() == self.cluster.plan.replicas
                && holders.values().all(|copy| !copy.tombstone);
            if !is_used || !is_complete {
                holders.clear();
            }
        }
        Ok(page)
    }

    /// Plans moves that take about a second at most.
    fn next_batch(
        &mut self,
        candidates: &mut impl Iterator<Item = (String, Holders)>,
        balance: &mut Balance,
    ) -> Vec<Transfer> {
        let limit = self.cluster.plan.rebalance_rate.min(BATCH_BYTES);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_OBJECTS
            && bytes < limit
            && let Some((name, holders)) = candidates.next()
        {
            let object = ObjectStore::named(&name);
            self.pass.after = name;
            let Some((object, any)) = object.zip(holders.values().next()) else { continue };
            let stores: Vec<_> = holders.keys().map(String::as_str).collect();
            if let Some(route) = balance.plan(self.cluster.key(object), &stores, any.len) {
                bytes += any.len;
                batch.push(Transfer { copy: holders[&route.from].clone(), route, holders });
            }
        }
        batch
    }

    /// Executes moves, and waits as long as the rate requires. Returns whether all succeeded.
    async fn transfer(&mut self, batch: Vec<Transfer>) -> Result<bool> {
        if batch.is_empty() {
            return Ok(true);
        }
        let (cluster, began) = (self.cluster, Instant::now());
        // The version of new data: a renewal that is in flight may not see the new replicas.
        let v1::StoresRep { version, stores, .. } = cluster.stores().await?;
        let copies = batch.iter().map(|Transfer { route, copy, .. }| {
            let order = Order::Copy { from: route.from.clone(), to: route.to.clone(), version };
            execute(&cluster.client.peers, copy.name.clone(), order)
        });
        let results = join_all(copies.collect::<Vec<_>>()).await;
        let bytes: u64 = batch.iter().map(|transfer| transfer.copy.len).sum();
        let (mut surplus, mut copied, mut is_complete) = (Surplus::default(), 0, true);
        for (Transfer { route, copy, mut holders }, result) in batch.into_iter().zip(results) {
            let Move { from, to } = route;
            if let Err(error) = result {
                tracing::info!(name = copy.name, from, to, %error, "cannot move a replica");
                is_complete = false;
                continue;
            }
            // Readers must find the new replica before the old one is dropped.
            let copy = v1::Copy { version, ..copy };
            cluster.table.add(&to, std::slice::from_ref(&copy))?;
            copied += copy.len;
            holders.insert(to, copy);
            if stores.iter().any(|store| store.address == from && store.weight == 0) {
                self.relieved.insert(from.clone());
            }
            surplus.add(&holders, vec![from]);
            self.pass.has_moved = true;
        }
        // A replica that is left is surplus, and the repair loop drops one later.
        is_complete &= Box::pin(cluster.dropper.drop_surplus(surplus)).await? == 0;
        self.moved_bytes += copied;
        cluster.rebalance.lock().moved_bytes = self.moved_bytes;
        let rate = cluster.plan.rebalance_rate as f64;
        sleep_until(began + Duration::from_secs_f64(bytes as f64 / rate)).await;
        Ok(is_complete)
    }

    /// Waits until the figures of all stores include the moves so far. A silent store expires.
    async fn await_heartbeats(&self) {
        sleep(INTERVAL / 2).await;
        let since = self.cluster.now();
        while !self.cluster.registry().have_reported_since(since) {
            sleep(INTERVAL / 2).await;
        }
    }
}
