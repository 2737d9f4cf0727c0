//! Raises `minver`, below which stores forget tombstones and quarantine replicas (PROTOCOL 6.8).
//!
//! Every object in service gets the new version, so only a store that was absent is left with
//! replicas below it. A store's watermark does that with one write; a store without one gets an
//! explicit bump for each replica.
//!
//! `minver` advances only if everything that is needed has enough replicas on the registered
//! stores. A full pass establishes that. It stays true for a name until its replicas or its
//! reference count change, so later renewals check only those names. A change of the membership
//! requires another full pass.

use super::inventory::{Demand, Inventory, Page};
use super::store_client::StoreClient;
use super::table::{CHANGED_MAX, Holders, PAGE, held};
use super::{Replicas, TIMEOUT};
use crate::coordination::Key;
use crate::nameserver::NameServer;
use crate::storage::objects::ObjectStore;
use crate::storage::tally::{ObjectCounts, Tally};
use crate::storeserver::names::is_of_path;
use crate::timers::timers;
use dfs_core::stores::Renewal;
use dfs_core::{Code, Result};
use dfs_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the stores get to report a new object before it postpones a renewal.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// What earlier renewals have established: all names but `unsettled` and those that have changed
/// since have enough replicas.
pub(super) struct Baseline {
    members: Members,
    /// When a full pass is due anyway, to find replicas that are lost on a disk.
    expires: Instant,
    unsettled: BTreeSet<String>,
}

/// The registered stores. Differs after any store has joined, left or registered again.
#[derive(Clone, PartialEq, Eq)]
struct Members {
    generation: u64,
    addresses: Vec<String>,
}

/// The state of one renewal.
struct Pass {
    renewal: Renewal,
    /// The stores whose watermark has the new version.
    watermarked: BTreeSet<String>,
    /// Whether the stores confirm that the replicas under their watermark are on disk.
    confirms: bool,
    /// The names that keep `minver` from advancing.
    blockers: BTreeSet<String>,
    /// Files that are needed only for now. Nothing announces the end of that.
    held_files: BTreeSet<String>,
}

/// Renews the versions of the replicas.
pub(super) struct Renewer<'a> {
    pub(super) server: &'a Arc<NameServer>,
    pub(super) replicas: &'a Replicas,
    pub(super) inventory: &'a Arc<Inventory>,
    pub(super) client: &'a StoreClient,
    pub(super) baseline: Option<Baseline>,
}

impl Renewer<'_> {
    /// Gives a newer version to all replicas, if it is time, and then raises `minver`.
    pub(super) async fn renew(&mut self) -> Result<()> {
        let Some(version) = self.due_version().await? else { return Ok(()) };
        let members = self.members();
        self.replicas.is_listed()?;
        let count = members.addresses.len();
        let is_absent =
            count < self.replicas.plan.stores || self.replicas.registry().defers_repair();
        if is_absent || self.server.history.is_deletion_suspended() {
            tracing::info!("minver stays: a file store is absent or deletion is suspended");
            return Ok(());
        }
        let mut watermarked = BTreeSet::new();
        for store in &members.addresses {
            match self.raise_watermark(store, version, members.generation).await {
                Ok(is_raised) => watermarked.extend(is_raised.then(|| store.clone())),
                Err(error) => {
                    tracing::info!(store, %error, "minver stays: cannot raise a watermark");
                    return Ok(());
                }
            }
        }
        let renewal = Renewal::new(version, self.replicas.plan.replicas.min(count));
        let (blockers, held_files) = Default::default();
        let mut pass = Pass { renewal, watermarked, confirms: false, blockers, held_files };
        // After a failure there is no baseline, because the changes have been taken.
        let baseline = self.baseline.take();
        let Some(expires) = self.renew_since(baseline, &members, &mut pass).await? else {
            tracing::warn!("minver stays: many objects have too few renewed replicas");
            return Ok(());
        };
        if !pass.blockers.is_empty() {
            sleep(REPORT_DELAY).await;
            self.renew_names(std::mem::take(&mut pass.blockers), &mut pass).await?;
        }
        let (is_stable, unsettled) = (self.members() == members, &pass.blockers | &pass.held_files);
        self.baseline = Some(Baseline { members, expires, unsettled });
        if let Some(name) = pass.blockers.first() {
            let count = pass.blockers.len();
            tracing::warn!(count, name, "minver stays: objects have too few renewed replicas");
            pass.blockers.iter().for_each(|name| self.replicas.note_recent(name));
            return Ok(());
        }
        if !is_stable {
            tracing::info!("minver stays: a file store has joined or left");
            return Ok(());
        }
        self.replicas.oracle.set(Key::Minver, version).await?;
        self.replicas.minver.store(version, Ordering::Release);
        self.inventory.spawn_blocking(move |it| it.replicas.table.raise(version)).await?;
        self.replicas.clock.lock().await.renewed(version);
        Ok(())
    }

    /// Raises the watermark of a store, and learns the entries that stay below it. False if the
    /// store has no watermark. `generation` is that of the table when the renewal began.
    async fn raise_watermark(&self, store: &str, version: u64, generation: u64) -> Result<bool> {
        if self.client.target(store).is_none() {
            return Ok(false);
        }
        let mut after = String::new();
        loop {
            let request = v1::Watermark { version, after, ..v1::Watermark::default() };
            let reply = match self.client.send_watermark(store, request).await {
                Ok(reply) if reply.watermark >= version => reply,
                Ok(_) => return Ok(false),
                // A third-party store may refuse a request that names no replica.
                Err(error) if matches!(error.code, Code::Invalid | Code::NotSupported) => {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            };
            let Some(last) = reply.uncovered.last() else {
                self.replicas.table.set_watermark(store, reply.watermark, generation);
                return Ok(true);
            };
            after = last.name.clone();
            // The store may not have reported a tombstone yet that `minver` is about to pass.
            let store = store.to_owned();
            self.inventory
                .spawn_blocking(move |it| it.replicas.table.add(&store, &reply.uncovered))
                .await?;
        }
    }

    /// The version to renew to, if it is time. Sets a number aside for a later renewal.
    async fn due_version(&self) -> Result<Option<u64>> {
        let (kept, now) = (self.replicas.next_version().await?, self.replicas.now());
        let mut clock = self.replicas.clock.lock().await;
        let version = clock.renewal(now);
        clock.keep(now, kept);
        Ok(version)
    }

    fn members(&self) -> Members {
        let generation = self.replicas.table.generation();
        let addresses =
            self.replicas.registry().infos().into_iter().map(|store| store.address).collect();
        Members { generation, addresses }
    }

    /// Renews what has changed since `baseline`, or everything if that is not known. Returns when
    /// the next full pass is due; `None` if there are too many blockers to remember.
    async fn renew_since(
        &self,
        baseline: Option<Baseline>,
        members: &Members,
        pass: &mut Pass,
    ) -> Result<Option<Instant>> {
        let changed = self.take_changed().await?;
        let baseline = baseline.filter(|baseline| {
            baseline.members == *members
                && baseline.expires > Instant::now()
                && pass.watermarked.len() == members.addresses.len()
        });
        let (Some(baseline), Some(mut names)) = (baseline, changed) else {
            let count = self.renew_all(pass).await?;
            let interval = |count| timers().paced(timers().full_repair(), count);
            return Ok(count.map(|count| Instant::now() + interval(count)));
        };
        names.extend(baseline.unsettled);
        self.renew_names(names, pass).await?;
        Ok((pass.blockers.len() <= CHANGED_MAX).then_some(baseline.expires))
    }

    /// The names whose replicas or references have changed since the last call; `None` if unknown.
    async fn take_changed(&self) -> Result<Option<BTreeSet<String>>> {
        let done = self.inventory.spawn_blocking(|it| {
            let objects = it.server.activity.take_recounted();
            let (Some(mut names), Some(objects)) = (it.replicas.table.take_changed(), objects)
            else {
                return Ok(None);
            };
            for object in objects {
                names.insert(ObjectStore::text(object));
                // A file is needed as long as its first object is.
                if is_of_path(object) && object.n == 0 {
                    names.extend(it.replicas.table.names_born(object.born)?);
                }
            }
            Ok(Some(names))
        });
        done.await
    }

    async fn referenced(&self) -> Result<Tally> {
        let read = self.server.blocking(|server| {
            let tally = Tally::new()?;
            server.store.each_object(&mut |name| tally.add(name, ObjectCounts::REFERENCE))?;
            Ok(tally)
        });
        read.await
    }

    /// The full pass. Returns the number of names; `None` if it gave up at too many blockers.
    async fn renew_all(&self, pass: &mut Pass) -> Result<Option<u64>> {
        let (tally, mut after, mut count) = (self.referenced().await?, String::new(), 0);
        pass.confirms = true;
        loop {
            let page = self.inventory.page(&after).await?;
            let Some((last, _)) = page.last() else { break };
            after.clone_from(last);
            count += page.len() as u64;
            let seen = Vec::from_iter(page.iter().filter_map(|(name, _)| ObjectStore::named(name)));
            let (tally, stored) =
                (tally.clone(), ObjectCounts { bytes: Some(0), ..ObjectCounts::default() });
            let done = self.inventory.spawn_blocking(move |_| {
                seen.into_iter().for_each(|name| tally.add(name, stored));
                Ok(())
            });
            done.await?;
            self.renew_page(page, pass).await?;
            if pass.blockers.len() > CHANGED_MAX {
                return Ok(None);
            }
        }
        let unseen = self.inventory.spawn_blocking(move |_| unseen(&tally)).await?;
        if pass.blockers.len() + unseen.len() > CHANGED_MAX {
            return Ok(None);
        }
        // They have no replica, unless they were released meanwhile.
        self.renew_names(unseen, pass).await?;
        Ok(Some(count))
    }

    async fn renew_names(&self, names: BTreeSet<String>, pass: &mut Pass) -> Result<()> {
        for names in Vec::from_iter(names).chunks(PAGE).map(<[String]>::to_vec) {
            let page = self.inventory.spawn_blocking(move |it| {
                let entry =
                    |name: String| it.replicas.table.holders(&name).map(|found| (name, found));
                names.into_iter().map(entry).collect()
            });
            self.renew_page(page.await?, pass).await?;
        }
        Ok(())
    }

    async fn renew_page(&self, page: Page, pass: &mut Pass) -> Result<()> {
        let demands = self.inventory.demands(&page).await?;
        let is_kept = |name: &str, holders: &Holders, demand| {
            is_required(holders, demand) || ObjectStore::named(name).is_some()
        };
        let mut page: Vec<_> = page.into_iter().zip(demands).collect();
        let kept = page.iter_mut().filter(|((name, all), demand)| is_kept(name, all, *demand));
        self.bump(pass, kept.map(|((_, holders), _)| holders).collect()).await?;
        let mut expired = BTreeMap::<String, Vec<v1::Copy>>::new();
        for ((name, holders), demand) in page {
            let (is_required, held) = (is_required(&holders, demand), held(&holders));
            if is_required && !pass.renewal.has(&held, demand.is_referenced) {
                pass.blockers.insert(name);
            } else if ObjectStore::named(&name).is_none() {
                let stores = Renewal::expired(&held, is_required).into_iter();
                for store in stores.filter(|store| pass.watermarked.contains(*store)) {
                    expired.entry(store.clone()).or_default().push(holders[store].clone());
                }
                pass.held_files.extend((is_required && !demand.is_referenced).then_some(name));
            }
        }
        for (store, files) in expired {
            if let Err(error) = self.client.expire_files(&store, files.clone()).await {
                tracing::info!(store, %error, "cannot remove obsolete files from a file store");
                pass.blockers.extend(files.into_iter().map(|file| file.name));
            }
        }
        Ok(())
    }

    /// Has the stores set the new version on these replicas, and records which did. A store writes
    /// nothing for a replica under its watermark.
    async fn bump(&self, pass: &Pass, mut page: Vec<&mut Holders>) -> Result<()> {
        let version = pass.renewal.version;
        // Every current replica is outdated compared with the highest version.
        let all = Renewal::new(u64::MAX, 0);
        let mut of_stores = BTreeMap::<String, Vec<(usize, v1::Copy)>>::new();
        for (at, holders) in page.iter().enumerate() {
            for store in all.outdated(&held(holders)) {
                let copy = &holders[store];
                if copy.version < version || pass.confirms && pass.watermarked.contains(store) {
                    of_stores.entry(store.clone()).or_default().push((at, copy.clone()));
                }
            }
        }
        for (store, expected) in of_stores {
            let copies = expected.iter().map(|(_, copy)| copy.clone()).collect();
            let request = v1::BumpVersionReq { copies, version, ..v1::BumpVersionReq::default() };
            let mut client = self.client.peers.store(&store)?;
            // The replicas of an unreachable store do not count as renewed.
            let Ok(rep) =
                self.replicas.reply_of(&store, TIMEOUT, client.bump_version(request)).await
            else {
                continue;
            };
            let has: BTreeSet<String> = rep.names.into_iter().collect();
            let mut bumped = Vec::new();
            for (at, copy) in expected {
                if !has.contains(&copy.name) {
                    self.replicas.table.lost(&store, &copy)?;
                    // As outdated, it makes the name a blocker, which is then checked again.
                    page[at].insert(store.clone(), v1::Copy { version: 0, ..copy });
                } else if copy.version < version {
                    let copy = v1::Copy { version, ..copy };
                    page[at].insert(store.clone(), copy.clone());
                    bumped.push(copy);
                }
            }
            self.replicas.table.add(&store, &bumped)?;
        }
        Ok(())
    }
}

/// The referenced objects that were not seen in a store; a little more than `CHANGED_MAX` at most.
fn unseen(tally: &Tally) -> Result<BTreeSet<String>> {
    let (mut unseen, mut page) = (BTreeSet::new(), tally.page(None)?);
    while let Some((last, _)) = page.last().filter(|_| unseen.len() <= CHANGED_MAX) {
        let names = page.iter().filter(|(_, facts)| facts.bytes.is_none());
        unseen.extend(names.map(|(name, _)| ObjectStore::text(*name)));
        page = tally.page(Some(*last))?;
    }
    Ok(unseen)
}

/// Whether `minver` must wait until a name has enough renewed replicas.
fn is_required(holders: &Holders, demand: Demand) -> bool {
    if holders.is_empty() {
        return demand.is_referenced;
    }
    // A tombstone must reach every replica before it is forgotten.
    let is_disputed =
        holders.values().any(|copy| copy.tombstone) && holders.values().any(|copy| !copy.tombstone);
    demand.is_needed || is_disputed
}
