//! Writes an object to several file stores (PROTOCOL 6.1).
//!
//! The stores normally forward it along a chain, so that the writer sends it once. A chain that
//! fails or stalls does not show which store is at fault, so the writer then sends the object to
//! each store itself. A store is avoided only after the writer's own request has failed or is
//! overdue, and until it answers again.

use crate::link::{Link, PROGRESS_MIN, Route};
use crate::objects;
use crate::v1::ObjectHeader;
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

/// The interval between checks for progress.
const TICK: Duration = Duration::from_millis(100);
/// A chain is given up after this time without progress.
const CHAIN_STALL: Duration = Duration::from_secs(1);
/// A store is overdue after this time without progress, counted from when another has finished.
const STORE_STALL: Duration = Duration::from_millis(1500);
/// Chains are not used for this long after one has failed between stores that work.
const DIRECT_FOR: Duration = Duration::from_secs(60);
/// A store that has refused a write is avoided for this long.
const REFUSED_FOR: Duration = Duration::from_secs(10);
/// An unreachable store is probed at this interval, and this often at most.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBES_MAX: usize = 600;

/// A store's address, and the route to it.
pub type Destination = (String, Route);

/// A store that may get a replica.
#[derive(Clone)]
pub struct Candidate {
    /// Its address.
    pub address: String,
    /// Its failure domain.
    pub domain: String,
    /// The route to it.
    pub route: Route,
}

/// Removes the first store of `left` whose failure domain is not in `used`, or else the first one.
fn take_next<'a>(left: &mut Vec<&'a Candidate>, used: &[&Candidate]) -> Option<&'a Candidate> {
    let is_apart = |store: &&Candidate| used.iter().all(|other| other.domain != store.domain);
    let index = left.iter().position(is_apart).unwrap_or(0);
    (!left.is_empty()).then(|| left.remove(index))
}

/// How many replicas a write must create.
#[derive(Clone, Copy, Debug)]
pub struct Quorum {
    /// As many as this, if enough stores work.
    pub wanted: usize,
    /// Otherwise at least as many.
    pub least: usize,
}

/// Writes objects, and remembers which stores have failed. Clones share that.
#[derive(Clone, Default)]
pub struct Replicator(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Stores that have failed, with the time if they did not answer. A task removes each.
    failed: BTreeMap<String, Option<Instant>>,
    /// Stores with an overdue write, until it ends.
    overdue: BTreeSet<String>,
    direct_until: Option<Instant>,
}

/// For how long a link has carried no data.
struct Silence {
    link: Link,
    transferred: u64,
    /// Counted in ticks, so that a suspension of this process is not blamed on the store.
    lasts: Duration,
}

impl Silence {
    fn new(link: &Link) -> Silence {
        Silence { link: link.clone(), transferred: 0, lasts: Duration::ZERO }
    }

    fn tick(&mut self) -> Duration {
        let before = std::mem::replace(&mut self.transferred, self.link.transferred());
        let has_moved = self.transferred.abs_diff(before) >= PROGRESS_MIN;
        self.lasts = if has_moved { Duration::ZERO } else { self.lasts + TICK };
        self.lasts
    }
}

/// Whether another store could succeed where one has failed like this.
fn is_fault_of_store(error: &FsError) -> bool {
    matches!(error.code.in_chain(0), Code::NoCopy(_))
}

impl Replicator {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a store should be tried last.
    pub fn is_avoided(&self, store: &str) -> bool {
        let state = self.state();
        state.failed.contains_key(store) || state.overdue.contains(store)
    }

    /// The stores that have not answered for at least this long.
    pub fn unreachable_for(&self, time: Duration) -> Vec<String> {
        let is_due = |since: &Option<Instant>| since.is_some_and(|since| since.elapsed() >= time);
        self.state().failed.iter().filter(|(_, at)| is_due(at)).map(|it| it.0.clone()).collect()
    }

    /// Avoids a store that has failed with `error`, until it answers again.
    pub fn avoid(&self, (store, route): Destination, error: &FsError) {
        let is_unreachable = error.code == Code::Unavailable;
        match self.state().failed.entry(store.clone()) {
            Entry::Occupied(_) => return,
            Entry::Vacant(entry) => entry.insert(is_unreachable.then(Instant::now)),
        };
        let pause = if is_unreachable { TICK } else { REFUSED_FOR };
        let state = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            sleep(pause).await;
            for _ in 0..PROBES_MAX {
                let probe = Box::pin(objects::probe(route.clone()));
                let is_down = probe.await.is_err_and(|error| error.code == Code::Unavailable);
                if !is_down || state.strong_count() == 0 {
                    break;
                }
                sleep(PROBE_INTERVAL).await;
            }
            if let Some(state) = state.upgrade() {
                Replicator(state).state().failed.remove(&store);
            }
        });
    }

    /// The stores to try. Those that have failed are left out if enough others remain.
    fn usable<'a>(&self, stores: &'a [Candidate], quorum: Quorum) -> Vec<&'a Candidate> {
        let (working, avoided): (Vec<_>, Vec<_>) =
            stores.iter().partition(|store| !self.is_avoided(&store.address));
        if working.len() >= quorum.least { working } else { [working, avoided].concat() }
    }

    /// Writes an object to the first of `stores` that work, in as many failure domains as possible.
    /// Fails with `Unavailable` if too few work, or with an error that other stores would give too.
    pub async fn write(
        &self,
        stores: &[Candidate],
        quorum: Quorum,
        header: ObjectHeader,
        bytes: Bytes,
    ) -> Result<()> {
        let (mut left, mut chain) = (self.usable(stores, quorum), Vec::new());
        while chain.len() < quorum.wanted
            && let Some(store) = take_next(&mut left, &chain)
        {
            chain.push(store);
        }
        let is_direct = self.state().direct_until.is_some_and(|until| Instant::now() < until);
        if is_direct || chain.len() < quorum.least.max(2) {
            return Box::pin(self.write_each(stores, quorum, &header, &bytes)).await;
        }
        match Box::pin(write_chain(&chain, header.clone(), bytes.clone())).await {
            Err(error) if is_fault_of_store(&error) => {}
            // A store may also be refused by the next one, for example because it was revoked.
            Err(error) if error.code.is_repeated() || error.code == Code::NotPermitted => {}
            done => return done,
        }
        let began = Instant::now();
        Box::pin(self.write_each(stores, quorum, &header, &bytes)).await?;
        let all_work = chain.iter().all(|store| !self.is_avoided(&store.address));
        // If the stores are merely slow, sending everything to each would make it worse.
        if all_work && began.elapsed() < CHAIN_STALL / 2 {
            self.state().direct_until = Some(Instant::now() + DIRECT_FOR);
        }
        Ok(())
    }

    /// Like [`write`](Self::write), but sends the object to each store, which takes one round trip.
    /// An overdue write goes on beside that to the next store.
    pub async fn write_each(
        &self,
        stores: &[Candidate],
        quorum: Quorum,
        header: &ObjectHeader,
        bytes: &Bytes,
    ) -> Result<()> {
        let (report, mut results) = mpsc::channel(stores.len().max(1));
        let (Quorum { wanted, least }, mut left) = (quorum, self.usable(stores, quorum));
        let (mut running, mut written) = (Vec::<(&Candidate, Silence)>::new(), Vec::new());
        let (mut fault, mut refusal) = (None, None);
        loop {
            // Until one store has finished, the delay may be this host's.
            let limit = STORE_STALL * if written.is_empty() { wanted as u32 } else { 1 };
            let (mut timely, overdue): (Vec<_>, Vec<_>) =
                running.drain(..).partition(|(_, silence)| silence.lasts < limit);
            let mut used = Vec::from_iter(timely.iter().map(|(store, _)| *store));
            used.extend(&written);
            while used.len() < wanted
                && let Some(store) = take_next(&mut left, &used)
            {
                let (writer, report) = (self.clone(), report.clone());
                let destination = (store.address.clone(), store.route.clone());
                let write = writer.write_one(destination, header.clone(), bytes.clone());
                // The receiver is gone if the writer has given up.
                tokio::spawn(async move { drop(report.send(write.await).await) });
                timely.push((store, Silence::new(&store.route.link)));
                used.push(store);
            }
            if written.len() >= wanted || timely.is_empty() && written.len() >= least {
                self.avoid_while_running(overdue.iter().map(|(it, _)| &*it.address), results);
                return Ok(());
            }
            running = timely.into_iter().chain(overdue).collect();
            if running.is_empty() {
                let none = || FsError::new(Code::Unavailable, "no file store is available");
                return Err(fault.or(refusal).unwrap_or_else(none));
            }
            let Ok(Some((store, result))) = timeout(TICK, results.recv()).await else {
                running.iter_mut().for_each(|(_, silence)| _ = silence.tick());
                continue;
            };
            let ended = running.extract_if(.., |(other, _)| other.address == store).next();
            match result {
                Ok(()) => written.extend(ended.map(|(store, _)| store)),
                Err(error) if is_fault_of_store(&error) => {
                    let cause = format!("{store}: {}", error.message);
                    fault = Some(FsError::new(Code::Unavailable, cause));
                    continue;
                }
                // A store with outdated keys refuses a capability that the others accept.
                Err(error) if error.code == Code::NotPermitted => {
                    refusal = Some(error);
                    continue;
                }
                Err(error) => return Err(error),
            }
            if written.len() == 1 && wanted > 1 {
                running.iter_mut().for_each(|(_, silence)| silence.lasts = Duration::ZERO);
            }
        }
    }

    /// Avoids each of these stores until `results` has the end of its write.
    fn avoid_while_running<'a>(
        &self,
        stores: impl ExactSizeIterator<Item = &'a str>,
        mut results: mpsc::Receiver<(String, Result<()>)>,
    ) {
        if stores.len() == 0 {
            return;
        }
        self.state().overdue.extend(stores.map(str::to_owned));
        let writer = self.clone();
        tokio::spawn(async move {
            while let Some((store, _)) = results.recv().await {
                writer.state().overdue.remove(&store);
            }
        });
    }

    async fn write_one(
        self,
        (store, route): Destination,
        header: ObjectHeader,
        bytes: Bytes,
    ) -> (String, Result<()>) {
        let result = objects::create(route.clone(), header, bytes).await;
        if let Err(error) = &result
            && is_fault_of_store(error)
        {
            self.avoid((store.clone(), route), error);
        }
        (store, result)
    }
}

async fn write_chain(chain: &[&Candidate], header: ObjectHeader, bytes: Bytes) -> Result<()> {
    let (first, rest) = (&chain[0].route, chain[1..].iter().map(|store| store.address.clone()));
    let rest = Vec::from_iter(rest);
    let mut write = pin!(objects::create_chained(first.clone(), &rest, header, bytes));
    let mut silence = Silence::new(&first.link);
    loop {
        match timeout(TICK, &mut write).await {
            Ok(done) => return done,
            Err(_) if silence.tick() < CHAIN_STALL => {}
            Err(_) => return Err(FsError::new(Code::Unavailable, "the chain of stores stalls")),
        }
    }
}
