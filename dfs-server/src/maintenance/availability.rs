//! Finds lost, unavailable and under-replicated data, for `dfs health` and metrics.
//!
//! A scan reads the footer of each replica of each referenced object. It runs only on request. It
//! holds no objects: one that looks affected counts only if a file still refers to it afterwards.

use super::check::paths_of;
use super::corrupt_objects::CorruptObjects;
use super::storage::{Storage, intact};
use crate::cluster::{Cluster, Membership};
use crate::nameserver::NameServer;
use crate::nameserver::timeline::each_stripe_of_snapshots;
use crate::storage::metadata::{MetaStore, Row, Stripe};
use crate::storage::objects::Depth;
use crate::storage::tally::{ObjectCounts, Tally};
use crate::storeserver::VERIFY_BATCH_MAX;
use crate::timers::timers;
use dfs_core::extent::{ObjectName, Source};
use dfs_core::{Code, FsError, Ino, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

/// Most paths that are listed for each kind of problem.
pub const PATHS_MAX: usize = 10;
/// A scan is repeated for a request that can wait for this multiple of its duration.
const WAIT_FACTOR: u32 = 4;
/// A slower scan is reused for this multiple of its duration.
const REUSE_FACTOR: u32 = 20;
/// Metrics reuse a scan without findings from this many objects on.
const LARGE_SCAN_OBJECTS: u64 = 1000;

/// The data that has one kind of problem.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Affected {
    /// Number of objects.
    pub objects: u64,
    /// Number of files that refer to them.
    pub files: u64,
    /// Paths of at most [`PATHS_MAX`] of the files, relative to the root.
    pub paths: Vec<Vec<u8>>,
}

/// The result of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Objects that files refer to.
    pub objects: u64,
    /// No intact replica exists, and every store was checked.
    pub lost: Affected,
    /// No intact replica is reachable, and some store was not checked.
    pub unavailable: Affected,
    /// Some intact replica is reachable, but fewer than there should be.
    pub under_replicated: Affected,
    /// Replicas that all these objects lack.
    pub missing_replicas: u64,
    /// Registered stores that did not respond.
    pub unresponsive: BTreeSet<String>,
}

/// A finished scan.
#[derive(Debug)]
pub struct Scan {
    /// Its result.
    pub report: Result<Report>,
    /// When it started.
    pub began: Instant,
    /// Objects whose intact replicas span fewer failure domains than they should.
    pub(super) in_shared_domains: u64,
    /// Whether it began before the stores of the previous leader had registered.
    pub(super) is_provisional: bool,
    took: Duration,
    replica_summary: ReplicaSummary,
}

/// What the server knows about the replicas without a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ReplicaSummary {
    /// The membership, and the number of replicas that the repair loop misses.
    cluster: Option<(Membership, u64)>,
    corrupt: BTreeSet<ObjectName>,
}

impl Scan {
    /// Whether it is a large scan without findings that is not yet due to be repeated.
    fn is_reusable(&self) -> bool {
        self.report.as_ref().is_ok_and(|report| {
            report.objects >= LARGE_SCAN_OBJECTS
                && report.missing_replicas == 0
                && report.unresponsive.is_empty()
                && self.began.elapsed() < timers().paced(self.took * REUSE_FACTOR, report.objects)
        })
    }
}

/// Runs one scan at a time and keeps the last result.
#[derive(Default)]
pub struct Monitor {
    last: watch::Sender<Option<Arc<Scan>>>,
    scanning: Arc<tokio::sync::Mutex<()>>,
    corrupt: CorruptObjects,
}

impl Monitor {
    /// Records the objects in which the last scrub found corrupt data without an intact replica. A
    /// scan reads no data, so it would miss them.
    pub fn set_corrupt(&self, objects: BTreeSet<ObjectName>) {
        self.corrupt.set(objects);
    }

    /// Keeps those objects in a data directory, and loads the ones that it has.
    pub(crate) fn persist_in(&self, directory: &Path) {
        self.corrupt.load(directory);
    }

    fn replica_summary(&self, cluster: Option<&Arc<Cluster>>) -> ReplicaSummary {
        let cluster = cluster.map(|cluster| (cluster.membership(), cluster.known().missing));
        ReplicaSummary { cluster, corrupt: self.corrupt.get() }
    }

    /// Like [`scan`](Monitor::scan), but regular scrapes do not keep a healthy server scanning.
    pub async fn scan_for_metrics(
        self: &Arc<Self>,
        server: &Arc<NameServer>,
        cluster: Option<&Arc<Cluster>>,
        wait: Duration,
    ) -> Option<Arc<Scan>> {
        let last = self.last.borrow().clone().filter(|scan| scan.is_reusable());
        match last.filter(|scan| scan.replica_summary == self.replica_summary(cluster)) {
            Some(scan) => Some(scan),
            None => self.scan(server, cluster, wait).await,
        }
    }

    /// A current scan. If that takes longer than `wait`, it continues in the background and the
    /// previous one is returned; `None` if there is none.
    pub async fn scan(
        self: &Arc<Self>,
        server: &Arc<NameServer>,
        cluster: Option<&Arc<Cluster>>,
        wait: Duration,
    ) -> Option<Arc<Scan>> {
        let requested = Instant::now();
        let has_pending_stores = || cluster.is_some_and(|it| !it.pending_stores().is_empty());
        let is_current = |scan: &Arc<Scan>| {
            let is_slow = scan.took * WAIT_FACTOR >= wait;
            let is_reusable = is_slow && scan.began.elapsed() < scan.took * REUSE_FACTOR;
            // A scan that has waited for a store says nothing about the cost of the next one.
            let is_complete = scan.report.as_ref().is_ok_and(|it| it.unresponsive.is_empty());
            let is_outdated = scan.is_provisional && !has_pending_stores();
            scan.began >= requested || is_reusable && is_complete && !is_outdated
        };
        let refresh = async {
            let exclusive = self.scanning.clone().lock_owned().await;
            if self.last.borrow().as_ref().is_some_and(is_current) {
                return;
            }
            let is_provisional = has_pending_stores();
            let (monitor, store) = (self.clone(), server.store.clone());
            let (storage, mut replica_summary) =
                (Storage::of(server, cluster), self.replica_summary(cluster));
            let rechecked = Storage::of(server, cluster);
            let task = server.spawn_blocking(async move {
                Box::pin(monitor.corrupt.recheck(rechecked)).await;
                replica_summary.corrupt = monitor.corrupt.get();
                let (began, mut in_shared_domains) = (Instant::now(), 0);
                let corrupt = &replica_summary.corrupt;
                let report = scan(&*store, storage, corrupt, &mut in_shared_domains).await;
                let took = began.elapsed();
                let scan = Scan {
                    report,
                    began,
                    in_shared_domains,
                    is_provisional,
                    took,
                    replica_summary,
                };
                monitor.last.send_replace(Some(Arc::new(scan)));
                drop(exclusive);
            });
            if task.await.is_err() {
                let report = Err(FsError::new(Code::Io, "the scan was interrupted"));
                let replica_summary = self.replica_summary(cluster);
                let (began, took, in_shared_domains) = (requested, Duration::ZERO, 0);
                let scan = Scan {
                    report,
                    began,
                    in_shared_domains,
                    is_provisional,
                    took,
                    replica_summary,
                };
                self.last.send_replace(Some(Arc::new(scan)));
            }
        };
        // The caller sees the age of what it gets instead.
        let _ = timeout(wait, refresh).await;
        self.last.borrow().clone()
    }
}

async fn scan(
    store: &dyn MetaStore,
    mut storage: Storage,
    corrupt: &BTreeSet<ObjectName>,
    in_shared_domains: &mut u64,
) -> Result<Report> {
    let (tally, mut report) = (Tally::new()?, Report::default());
    store.each_object(&mut |object| tally.add(object, ObjectCounts::REFERENCE))?;
    let wanted = storage.replicas_wanted();
    let domains = match &storage {
        Storage::Cluster(prober) => prober.cluster().domains(),
        Storage::Local(_) | Storage::Bucket(_) => BTreeMap::new(),
    };
    // The number of intact replicas of each object that has too few.
    let (mut lacking, mut after) = (BTreeMap::new(), None);
    loop {
        let objects = Vec::from_iter(tally.page(after)?.into_iter().map(|(object, _)| object));
        let Some(last) = objects.last() else { break };
        (after, report.objects) = (Some(*last), report.objects + objects.len() as u64);
        for batch in objects.chunks(VERIFY_BATCH_MAX) {
            for (object, replicas) in batch.iter().zip(storage.probe(batch, Depth::Footers).await?)
            {
                let count = if corrupt.contains(object) { 0 } else { intact(&replicas).count() };
                let spread =
                    intact(&replicas).map(|it| domains.get(&it.store).unwrap_or(&it.store));
                let is_shared = count > 1 && BTreeSet::from_iter(spread).len() < count.min(wanted);
                *in_shared_domains += u64::from(is_shared);
                if count < wanted {
                    lacking.insert(*object, count);
                }
            }
        }
    }
    if !lacking.is_empty() {
        let [unreadable, degraded] = references(store, &lacking)?;
        let all = unreadable.objects.iter().chain(&degraded.objects);
        report.missing_replicas = all.map(|object| (wanted - lacking[object]) as u64).sum();
        report.under_replicated = degraded.summary(store)?;
        match storage.is_complete() {
            true => report.lost = unreadable.summary(store)?,
            false => report.unavailable = unreadable.summary(store)?,
        }
    }
    if let Storage::Cluster(prober) = storage {
        report.unresponsive = prober.failed.into_keys().collect();
    }
    Ok(report)
}

/// Objects and the files that refer to them.
#[derive(Default)]
struct References {
    objects: BTreeSet<ObjectName>,
    files: BTreeSet<Ino>,
}

impl References {
    fn summary(&self, store: &dyn MetaStore) -> Result<Affected> {
        let paths = paths_of(store, self.files.iter().copied().take(PATHS_MAX).collect())?;
        let (objects, files) = (self.objects.len() as u64, self.files.len() as u64);
        Ok(Affected { objects, files, paths: paths.into_values().collect() })
    }
}

/// The current references to objects without an intact replica, and to those with too few.
fn references(
    store: &dyn MetaStore,
    lacking: &BTreeMap<ObjectName, usize>,
) -> Result<[References; 2]> {
    let mut found = <[References; 2]>::default();
    let mut add = |ino: Ino, extents: Stripe| {
        for extent in extents {
            if let Source::Object(object, _) = extent.source
                && let Some(count) = lacking.get(&object)
            {
                let references = &mut found[usize::from(*count > 0)];
                references.objects.insert(object);
                references.files.insert(ino);
            }
        }
    };
    // A removed file keeps its rows for a while. Inodes come before stripes.
    let mut removed = BTreeSet::new();
    store.each_row(&mut |row| match row {
        Ok(Row::Stripe(ino, _, extents)) if !removed.contains(&ino) => add(ino, extents),
        Ok(Row::Inode(row)) if row.attr.nlink == 0 => drop(removed.insert(row.attr.ino)),
        _ => {}
    })?;
    each_stripe_of_snapshots(store, add)?;
    Ok(found)
}
