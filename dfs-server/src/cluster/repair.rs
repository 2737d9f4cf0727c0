//! Looking at everything that the stores have: what has too few copies gets more, and what nobody needs goes, as
//! `dfs_core::stores` decides.

use super::table::{Holders, held};
use super::{COPY, Cluster};
use crate::filestore::ObjectStore;
use crate::nameserver::collect::Needed;
use crate::oracle::Key;
use crate::stores::carry_out;
use crate::stores::names::{Name, object_of};
use dfs_core::stores::{Order, Renewal, TICK, Unused, newest, repair, surplus};
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::answer;
use dfs_proto::v1;
use dfs_proto::v1::file_store_client::FileStoreClient;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How often it is looked who lives.
const LOOK: Duration = Duration::from_secs(1);
/// How often all is looked at, if nothing has changed.
const EVERY: Duration = Duration::from_secs(20);
/// Copies that are made at a time.
const AT_ONCE: usize = 4;
/// Names in a message.
const NAMES: usize = 1000;

/// What goes, by store.
type Going = BTreeMap<String, Vec<String>>;

impl Cluster {
    /// Looks after the stores until the process ends.
    pub async fn keep(self: Arc<Self>) {
        let (mut looked, mut ticked) = (Instant::now(), Instant::now());
        loop {
            let changed = timeout(LOOK, self.changed.notified()).await.is_ok();
            let now = self.now();
            let gone = self.roster().gone(now);
            for store in &gone {
                tracing::warn!(store, "a file store is silent: its copies do not count");
                if let Err(error) = self.table.forget(store) {
                    tracing::error!(%error, "the table of stores");
                }
            }
            if self.is_ready().is_err() {
                continue;
            }
            self.roster().stop_waiting();
            self.note_roster().await;
            let freed = self.server.take_freed();
            let changed = changed || !gone.is_empty() || !freed.is_empty();
            self.unused().begin(freed);
            if changed || looked.elapsed() >= EVERY {
                looked = Instant::now();
                let done = self.look().await;
                // What changes all the time is not looked at all the time.
                sleep(looked.elapsed()).await;
                match done {
                    Ok(0) => {}
                    Ok(made) => {
                        tracing::info!(made, "copies were made");
                        self.changed.notify_one();
                    }
                    Err(error) => self.log(&error),
                }
            }
            if ticked.elapsed() >= TICK {
                ticked = Instant::now();
                if let Err(error) = self.renew().await {
                    self.log(&error);
                }
            }
        }
    }

    fn unused(&self) -> MutexGuard<'_, Unused> {
        self.unused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn log(&self, error: &FsError) {
        match error.code {
            Code::Grace(_) => {}
            _ => tracing::warn!(%error, "the file stores could not be looked at"),
        }
    }

    /// Whether something that stores have is still needed.
    fn is_needed(&self, needed: &Needed, name: &str, holders: &Holders) -> bool {
        match Name::parse(name) {
            Ok(Name::Object(object)) => match self.records.is_old(object) {
                Some(is_old) => !is_old,
                None => needed.has(object),
            },
            Ok(Name::File(path)) => {
                holders.values().any(|copy| needed.has(object_of(&path, copy.born, 0)))
            }
            Err(_) => false,
        }
    }

    /// See [`Table::page`](super::table::Table::page).
    async fn page(self: &Arc<Self>, after: &str) -> Result<Vec<(String, Holders)>> {
        let after = after.to_owned();
        self.beside(move |its| its.table.page(&after)).await
    }

    /// Makes copies where there are too few; how many.
    async fn look(self: &Arc<Self>) -> Result<usize> {
        let (mut after, mut made, mut lacking) = (String::new(), 0, 0);
        let (needed, mut going) = (self.server.needed().await?, Going::new());
        loop {
            let page = self.page(&after).await?;
            let Some((last, _)) = page.last() else { break };
            after.clone_from(last);
            for (name, holders) in &page {
                if let Some(gone) = newest(&held(holders)).filter(|newest| newest.tombstone)
                    && let Ok(Name::File(path)) = Name::parse(name)
                    && needed.is_in_file(object_of(&path, gone.born, 0))
                    && let Err(error) = self.was_deleted(&path, gone.born).await
                {
                    tracing::info!(path, %error, "a deleted file has its name still");
                }
            }
            let orders = self.orders(&needed, &page, &mut going);
            lacking += orders.len() as u64;
            made += self.carry_out(orders).await;
        }
        self.unused().end();
        self.remove(going).await?;
        self.missing.store(lacking.saturating_sub(made as u64), Ordering::Relaxed);
        Ok(made)
    }

    fn orders(
        &self,
        needed: &Needed,
        page: &[(String, Holders)],
        going: &mut Going,
    ) -> Vec<(String, Order)> {
        let now = self.now();
        let (stores, is_settled) = {
            let roster = self.roster();
            (roster.stores(), roster.is_settled(now) && roster.count() >= self.plan.stores)
        };
        let (mut unused, mut orders) = (self.unused(), Vec::new());
        for (name, holders) in page {
            let Ok(parsed) = Name::parse(name) else { continue };
            let is_needed = self.is_needed(needed, name, holders);
            let mut gives_up = |store: &String| {
                going.entry(store.clone()).or_default().push(name.clone());
            };
            if let Name::Object(object) = parsed
                && !is_needed
                && unused.saw(object, now)
            {
                // What was deleted is remembered until its number is too low.
                let has = holders.iter().filter(|(_, copy)| !copy.tombstone);
                has.for_each(|(store, _)| gives_up(store));
            }
            let key = parsed.key(self.plan.stripes.width);
            let (holders, replicas) = (held(holders), self.plan.replicas);
            let repair = repair(&stores, key, &holders, replicas, is_needed);
            repair.moved.iter().for_each(&mut gives_up);
            if is_needed && is_settled && holders.len() > replicas {
                surplus(&stores, key, &holders, replicas).iter().for_each(gives_up);
            }
            orders.extend(repair.orders.into_iter().map(|order| (name.clone(), order)));
        }
        orders
    }

    /// Has stores remove what is not needed there.
    async fn remove(&self, going: Going) -> Result<()> {
        let leader = self.leader.load(Ordering::Acquire);
        for (store, names) in going {
            let mut client = FileStoreClient::new(self.peers.to(&store)?);
            for names in names.chunks(NAMES) {
                let unused = names.to_vec();
                let request = v1::DeleteCopyReq { unused, leader, ..v1::DeleteCopyReq::default() };
                // One that is away is told by the next look.
                if answer(COPY, client.delete(request)).await.is_ok() {
                    self.table.remove(&store, names)?;
                }
            }
        }
        Ok(())
    }

    /// Answers how many copies were made.
    async fn carry_out(self: &Arc<Self>, orders: Vec<(String, Order)>) -> usize {
        let (mut running, mut made) = (JoinSet::new(), 0);
        let mut orders = orders.into_iter();
        loop {
            while running.len() < AT_ONCE
                && let Some((name, order)) = orders.next()
            {
                let peers = self.peers.clone();
                running.spawn(async move { carry_out(&peers, name, order).await });
            }
            let Some(done) = running.join_next().await else { return made };
            match done {
                Ok(Ok(())) => made += 1,
                Ok(Err(error)) => tracing::info!(%error, "a copy was not made"),
                Err(_) => {}
            }
        }
    }

    /// Gives a newer number to all that is needed, and lets the rest go.
    async fn renew(self: &Arc<Self>) -> Result<()> {
        let kept = self.number().await?;
        let now = self.now();
        let version = {
            let mut clock = self.clock.lock().await;
            let version = clock.renewal(now);
            clock.keep(now, kept);
            version
        };
        let Some(version) = version else { return Ok(()) };
        let count = self.roster().count();
        if count < self.plan.stores {
            tracing::info!("old copies stay: a store is away that may have what others have not");
            return Ok(());
        }
        let needed = self.server.needed().await?;
        let mut renewal = Renewal::new(version, self.plan.replicas.min(count));
        let mut after = String::new();
        loop {
            let mut page = self.page(&after).await?;
            let Some((last, _)) = page.last() else { break };
            after.clone_from(last);
            page.retain(|(name, holders)| {
                let of_both = holders.values().any(|copy| copy.tombstone)
                    && holders.values().any(|copy| !copy.tombstone);
                of_both || self.is_needed(&needed, name, holders)
            });
            self.bump(&renewal, &mut page).await?;
            let in_file =
                |name| ObjectStore::named(name).is_some_and(|name| needed.is_in_file(name));
            if !page.iter().all(|(name, holders)| renewal.has(&held(holders), in_file(name))) {
                tracing::info!("old copies stay: something has too few new ones");
                self.changed.notify_one();
                return Ok(());
            }
        }
        if !renewal.is_whole(needed.in_files()) {
            tracing::warn!("old copies stay: nobody has some of what files refer to");
            return Ok(());
        }
        self.oracle.set(Key::Minver, version).await?;
        self.minver.store(version, Ordering::Release);
        self.table.raise(version)?;
        self.clock.lock().await.renewed(version);
        Ok(())
    }

    /// Has stores give copies the new number, and notes who has done it.
    async fn bump(&self, renewal: &Renewal, page: &mut [(String, Holders)]) -> Result<()> {
        let mut of_stores = BTreeMap::<String, Vec<(usize, v1::Copy)>>::new();
        for (at, (_, holders)) in page.iter().enumerate() {
            for store in renewal.outdated(&held(holders)) {
                let copy = holders[store].clone();
                of_stores.entry(store.clone()).or_default().push((at, copy));
            }
        }
        for (store, expected) in of_stores {
            let copies = expected.iter().map(|(_, copy)| copy.clone()).collect();
            let request = v1::BumpVersionReq { copies, version: renewal.version };
            let mut client = FileStoreClient::new(self.peers.to(&store)?);
            // Of one that is away nothing counts.
            let Ok(rep) = answer(COPY, client.bump_version(request)).await else { continue };
            let has: BTreeSet<String> = rep.names.into_iter().collect();
            let mut bumped = Vec::new();
            for (at, mut copy) in expected {
                if !has.contains(&copy.name) {
                    self.table.lost(&store, &copy)?;
                    continue;
                }
                copy.version = renewal.version;
                page[at].1.insert(store.clone(), copy.clone());
                bumped.push(copy);
            }
            self.table.add(&store, &bumped)?;
        }
        Ok(())
    }
}
