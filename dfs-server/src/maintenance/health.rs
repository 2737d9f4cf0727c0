//! The server's part of `dfs health`. To add a check, write a function and add it to [`CHECKS`]:
//! the command prints whatever the server reports, and metrics and alerts cover it too.

mod durability;
mod mounts;
mod outcomes;
mod probes;
mod stores;

use super::availability::{Affected, Monitor, Report, Scan};
use crate::bucket::DESCRIPTORS_REPAIRED;
use crate::cluster::Cluster;
use crate::coordination::{Key, Oracle};
use crate::gc::Collector;
use crate::nameserver::NameServer;
use crate::storage::objects::Totals;
use dfs_core::{Code, FsError};
use dfs_proto::v1::{HealthCheck, MaintenanceWindow};
use futures_util::future::{join, try_join};
use probes::Freshness;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for a scan of the replicas.
const SCAN_WAIT: Duration = Duration::from_secs(20);
/// The same for a caller that polls.
const POLL_SCAN_WAIT: Duration = Duration::from_secs(2);
/// A commit, a write to the disk or an empty request fails its check after this time.
const STALL: Duration = Duration::from_secs(8);
/// `dfs health` has everything tried again.
const ON_REQUEST: Freshness = Freshness { max_age: Duration::ZERO, wait: STALL.saturating_mul(2) };
/// A caller that polls sees the rest at its next call.
const POLLED: Freshness = Freshness { max_age: Duration::from_secs(5), wait: POLL_SCAN_WAIT };
/// The age of a scan is shown from this age on.
const STALE: Duration = Duration::from_secs(30);

/// The age of the metadata in a bucket from which on its check fails.
const BUCKET_AGE_MAX: Duration = Duration::from_secs(60);
/// Longest wait for a bucket that is known to fail. Its own timeout grows during an outage.
const FAILING_BUCKET_WAIT: Duration = Duration::from_secs(10);

/// The percentage of a quota from which on there is a warning.
const QUOTA_WARNING: u64 = 90;

/// All checks, in display order. One returns `None` if it does not apply to this server. A check
/// must not block.
const CHECKS: &[Check] = &[
    stores::check,
    stores::certificates,
    links,
    maintenance,
    placement,
    outcomes::commits,
    bucket,
    disk,
    data,
    replicas,
    domains,
    durability::check,
    outcomes::repair,
    outcomes::metadata_copy,
    outcomes::surplus,
    outcomes::version_renewal,
    collection,
    quotas,
    snapshots,
    mounts::recovery_areas,
    timers,
];
/// The checks whose failure makes calls wait or fail.
const OBSTACLES: &[Check] = &[outcomes::commits, outcomes::disk_writes, stores::check, placement];

type Check = fn(&Context<'_>) -> Option<HealthCheck>;

/// The inputs of the checks.
pub struct Context<'a> {
    /// The name server.
    pub server: &'a Arc<NameServer>,
    /// The cluster, if the server has separate file stores.
    pub cluster: Option<&'a Arc<Cluster>>,
    collector: Option<&'a Collector>,
    scan: Option<Arc<Scan>>,
}

impl Context<'_> {
    fn report(&self) -> Option<&Report> {
        self.scan.as_ref()?.report.as_ref().ok()
    }

    /// A warning in place of the findings of a scan that began before the stores were known.
    fn provisional(&self, name: &str) -> Option<HealthCheck> {
        let found = "not known yet: the file stores are registering".into();
        self.scan.as_ref()?.is_provisional.then(|| warning(name, found, "try again later"))
    }
}

/// Runs all checks.
pub async fn run(
    server: &Arc<NameServer>,
    cluster: Option<&Arc<Cluster>>,
    monitor: &Arc<Monitor>,
    collector: &Collector,
) -> Vec<HealthCheck> {
    if outcomes::blocker(server).is_none() {
        Box::pin(probes::await_stores(cluster)).await;
        Box::pin(probes::refresh(server, cluster, ON_REQUEST)).await;
    }
    if let Some(blocker) = outcomes::blocker(server) {
        return vec![blocker];
    }
    let probe = async {
        // The check `bucket` shows the outcome. A caller that polls causes no request.
        if let Some(mirror) = collector.mirror() {
            let wait = mirror.failure().map_or(Duration::MAX, |_| FAILING_BUCKET_WAIT);
            let metadata = try_join(mirror.confirm_owner(), mirror.check_base());
            let probe = Box::pin(join(metadata, mirror.probe_uploads()));
            let _ = tokio::time::timeout(wait, probe).await;
        }
    };
    let (scan, failover) = (monitor.scan(server, cluster, SCAN_WAIT), failover(cluster, STALL));
    let (scan, failover, ()) = tokio::join!(Box::pin(scan), Box::pin(failover), probe);
    evaluate(&Context { server, cluster, collector: Some(collector), scan }, CHECKS, failover)
}

/// Like [`run`], for a caller that polls: it reuses a recent scan and waits only briefly for a new
/// one. Without a collector, garbage collection is not checked.
pub async fn poll(
    server: &Arc<NameServer>,
    cluster: Option<&Arc<Cluster>>,
    monitor: &Arc<Monitor>,
    collector: Option<&Collector>,
) -> Vec<HealthCheck> {
    match outcomes::blocker(server) {
        Some(blocker) => vec![blocker],
        None => poll_with_scan(server, cluster, monitor, collector).await.0,
    }
}

/// Like [`poll`], and also returns the scan.
pub(crate) async fn poll_with_scan(
    server: &Arc<NameServer>,
    cluster: Option<&Arc<Cluster>>,
    monitor: &Arc<Monitor>,
    collector: Option<&Collector>,
) -> (Vec<HealthCheck>, Option<Arc<Scan>>) {
    let (scan, failover, ()) = tokio::join!(
        Box::pin(monitor.scan_for_metrics(server, cluster, POLL_SCAN_WAIT)),
        Box::pin(failover(cluster, POLLED.wait)),
        Box::pin(probes::refresh(server, cluster, POLLED))
    );
    let context = Context { server, cluster, collector, scan };
    (evaluate(&context, CHECKS, failover), context.scan)
}

/// The failed checks that calls may wait for. Makes no scan.
pub(crate) async fn obstacles(
    server: &Arc<NameServer>,
    cluster: Option<&Arc<Cluster>>,
) -> Vec<HealthCheck> {
    if outcomes::blocker(server).is_none() {
        Box::pin(probes::refresh(server, cluster, Freshness { wait: POLLED.wait, ..ON_REQUEST }))
            .await;
    }
    let context = Context { server, cluster, collector: None, scan: None };
    evaluate(&context, OBSTACLES, None).into_iter().filter(|check| !check.ok).collect()
}

/// Whether the database or the disk is known to block, so that a status request would wait.
pub(crate) fn is_blocked(server: &NameServer) -> bool {
    outcomes::blocker(server).is_some()
}

fn evaluate(
    context: &Context<'_>,
    checks: &[Check],
    last: Option<HealthCheck>,
) -> Vec<HealthCheck> {
    match outcomes::blocker(context.server) {
        Some(blocker) => vec![blocker],
        None => checks.iter().filter_map(|check| check(context)).chain(last).collect(),
    }
}

/// Warns if the cluster has had other name servers, and none of them can take over now.
async fn failover(cluster: Option<&Arc<Cluster>>, wait: Duration) -> Option<HealthCheck> {
    let oracle = cluster?.oracle();
    let Oracle::Shared(zookeeper) = oracle else { return None };
    let missing = async {
        if zookeeper.has_ready_standby().await? {
            return Ok(None);
        }
        let (all, leader) = (oracle.stores(Key::NameServers).await?, zookeeper.leader().await?);
        let others = all.into_iter().filter(|address| Some(address) != leader.as_ref());
        Ok::<_, FsError>(Some(Vec::from_iter(others)))
    };
    let late = |_| Err(FsError::new(Code::Unavailable, "ZooKeeper does not answer"));
    let (found, hint) = match tokio::time::timeout(wait, missing).await.unwrap_or_else(late) {
        Ok(None) => return Some(passed("failover", "a standby is ready".into())),
        Ok(Some(others)) if others.is_empty() => return None,
        Ok(Some(others)) => (
            format!("no standby is ready: {}", others.join(" ")),
            "start one; one that is running logs why it cannot lead",
        ),
        Err(error) => (error.message, "check ZooKeeper"),
    };
    Some(warning("failover", found, hint))
}

fn passed(name: &str, found: String) -> HealthCheck {
    HealthCheck { name: name.into(), ok: true, found, ..HealthCheck::default() }
}

fn warning(name: &str, found: String, hint: &str) -> HealthCheck {
    HealthCheck { warning: true, hint: hint.into(), ..passed(name, found) }
}

fn failed(name: &str, found: String, hint: &str) -> HealthCheck {
    HealthCheck { name: name.into(), found, hint: hint.into(), ..HealthCheck::default() }
}

fn with_paths(check: HealthCheck, affected: &Affected) -> HealthCheck {
    let paths = affected.paths.iter().map(|path| [b"/", &path[..]].concat().into());
    HealthCheck { paths: paths.collect(), ..check }
}

/// A number with a noun that has a regular plural: `1 file`, `2 files`.
fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn describe(affected: &Affected, state: &str) -> String {
    let (objects, files) = (counted(affected.objects, "object"), counted(affected.files, "file"));
    format!("{objects} of {files} {} {state}", if affected.objects == 1 { "is" } else { "are" })
}

fn collection(context: &Context<'_>) -> Option<HealthCheck> {
    let is_known = context.collector?.mirror().is_none_or(|mirror| mirror.objects.has_listed());
    let quarantine = match context.collector?.quarantine_totals() {
        Ok(_) if !is_known => "the quarantine is unknown until the bucket is listed".to_owned(),
        Ok(Totals { objects: 0, .. }) => "the quarantine is empty".to_owned(),
        Ok(Totals { objects, bytes }) => {
            format!("{} in quarantine, {} MiB", counted(objects, "object"), bytes.div_ceil(1 << 20))
        }
        Err(error) => return Some(failed("gc", error.message, "check the object directory")),
    };
    Some(match context.collector?.obstacle() {
        None if is_known => {
            outcomes::collection(context).unwrap_or_else(|| passed("gc", quarantine))
        }
        None => HealthCheck {
            warning: true,
            hint: "try again later".into(),
            ..passed("gc", quarantine)
        },
        Some((why, remedy)) => failed("gc", format!("suspended: {why}; {quarantine}"), remedy),
    })
}

fn bucket(context: &Context<'_>) -> Option<HealthCheck> {
    let mirror = context.collector?.mirror()?;
    if let Err(error) = context.server.history.may_change() {
        return Some(failed("bucket", error.message, "until then, clients can only read"));
    }
    // First, so that the objects are those of a listing if there has been one.
    let has_listed = mirror.objects.has_listed();
    let (age, local) = (mirror.age(), mirror.objects.local_only());
    let (has_base, failure) = (mirror.require_base().is_ok(), mirror.failure());
    let mut found = match age.is_zero() {
        _ if !has_base && failure.is_none() => {
            "the metadata is being copied to the bucket".to_owned()
        }
        true => "the metadata in the bucket is current".to_owned(),
        false => format!("the metadata in the bucket is {} s old", age.as_secs().max(1)),
    };
    if !has_listed {
        found += "; not uploaded yet: unknown until the bucket is listed";
    } else if local.objects > 0 {
        let (objects, size) =
            (counted(local.objects, "object"), dfs_core::size::format(local.bytes));
        found += &format!("; not uploaded yet: {objects}, {size}");
    }
    let hint = match failure.as_ref().map(|error| error.code) {
        Some(Code::NoSpace) => "check the space in the data directory and in the bucket",
        _ => "check the bucket, the credentials and the server's log",
    };
    Some(match failure {
        Some(error) => failed("bucket", format!("{}; {found}", error.message), hint),
        None if age > BUCKET_AGE_MAX => failed("bucket", found, hint),
        None if mirror.volume.has_key_file_changed() => failed(
            "bucket",
            format!("the key file no longer has the key of the bucket; {found}"),
            "put that key back, or restart with it as --old-key-file. If it is gone, run \
             `dfs backup` before this server stops",
        ),
        None if local.objects > 0 || !has_base || !has_listed => {
            let hint = "keep the server's disk until the upload has ended".into();
            HealthCheck { warning: true, hint, ..passed("bucket", found) }
        }
        None if mirror.has_repaired_descriptors() => {
            let found = format!("{found}; {DESCRIPTORS_REPAIRED}");
            let hint =
                "check the lifecycle rules of the bucket; a restart ends this warning".into();
            HealthCheck { warning: true, hint, ..passed("bucket", found) }
        }
        None => passed("bucket", found),
    })
}

/// The space for metadata if the check `space` describes a bucket or file stores.
fn disk(context: &Context<'_>) -> Option<HealthCheck> {
    if let Some(unwritable) = outcomes::disk_writes(context) {
        return Some(unwritable);
    }
    let (objects, store) = (&context.server.objects, &context.server.store);
    let hint = "enlarge the disk of the data directory, or remove small files and purge them";
    if objects.bucket().is_none() {
        let is_full = objects.is_shared() && objects.local().room() == Ok(0);
        return is_full.then(|| failed("disk", "the disk of the name server is full".into(), hint));
    }
    let (free, needed) = match (objects.room_for_metadata(), store.local_bytes()) {
        (Ok(free), Ok(needed)) => (free, needed),
        (Err(error), _) | (_, Err(error)) => {
            return Some(failed("disk", error.message, "check the disk and the server's log"));
        }
    };
    let found = format!("{} free for metadata and small files", dfs_core::size::format(free));
    Some(if free == 0 {
        failed("disk", found, hint)
    } else if free < needed {
        let needed = dfs_core::size::format(needed);
        let found = format!("{found}; their next complete copy to the bucket needs {needed}");
        HealthCheck { warning: true, hint: hint.into(), ..passed("disk", found) }
    } else {
        passed("disk", found)
    })
}

/// Only warns: a full quota is no fault of the installation.
fn quotas(context: &Context<'_>) -> Option<HealthCheck> {
    let all = context.server.catalog.tables().quotas.clone();
    let percents = all.values().map(|quota| quota.limits.percent(quota.usage));
    let (near, highest) =
        (percents.clone().filter(|used| *used >= QUOTA_WARNING).count(), percents.max()?);
    if near == 0 {
        return Some(passed("quotas", format!("{}, the fullest at {highest} %", all.len())));
    }
    let found = format!("{near} of {} are near their limit, the fullest at {highest} %", all.len());
    Some(HealthCheck {
        warning: true,
        hint: "see `dfs quota list`".into(),
        ..passed("quotas", found)
    })
}

/// Warns of users whose snapshots retain more than their quota.
fn snapshots(context: &Context<'_>) -> Option<HealthCheck> {
    let over = context.server.timeline.last_retained().into_iter().filter(|it| it.exceeds_quota());
    let users = Vec::from_iter(over.map(|quota| quota.uid.to_string()));
    let (effect, hint) = match context.server.catalog.settings().ok()?.limits_snapshots {
        true => (", and no further ones are taken", "see `dfs history`, and delete snapshots"),
        false => ("", "see `dfs history`; delete snapshots, or set `--snapshot-limit on`"),
    };
    let found = format!("those of user {} retain more than the quota{effect}", users.join(", "));
    let check = HealthCheck { warning: true, hint: hint.into(), ..passed("snapshots", found) };
    (!users.is_empty()).then_some(check)
}

/// Shows timers that are meant for tests, because they shorten the waits that protect data.
fn timers(_: &Context<'_>) -> Option<HealthCheck> {
    Some(passed("timers", format!("set for tests by {}", crate::timers::setting()?)))
}

/// Fails if working stores do not reach each other.
fn links(context: &Context<'_>) -> Option<HealthCheck> {
    let broken = context.cluster?.broken_links().into_iter();
    let broken = Vec::from_iter(broken.map(|(from, to)| format!("{from} does not reach {to}")));
    let hint = "check the network and the firewalls between the file stores";
    (!broken.is_empty()).then(|| failed("links", broken.join(", "), hint))
}

/// Informs only: while a store is down, `stores` and `replicas` fail, because redundancy is lower.
fn maintenance(context: &Context<'_>) -> Option<HealthCheck> {
    let (known, now) = (context.cluster?.known(), context.server.clock.wall().seconds);
    let window = |window: &MaintenanceWindow| {
        let minutes = u64::try_from(window.until_s - now).unwrap_or(0).div_ceil(60);
        format!("{} for another {minutes} min", window.store)
    };
    let windows: Vec<_> = known.maintenance.iter().map(window).collect();
    let effect = match known.maintenance_overridden {
        true => "another store has failed, so all replicas are being recreated",
        false => "re-replication is deferred",
    };
    let found = format!("{}; {effect}", windows.join(", "));
    (!windows.is_empty()).then(|| passed("maintenance", found))
}

/// Warns of a full store, and fails if so many are full that new data lacks replicas.
fn placement(context: &Context<'_>) -> Option<HealthCheck> {
    let (known, wanted) = (context.cluster?.known(), context.cluster?.membership().replicas);
    let staying = known.stores.iter().filter(|store| !store.draining);
    if !known.stores.is_empty() && staying.clone().next().is_none() {
        let found = "all stores are being drained, so large files cannot be written".to_owned();
        return Some(failed("placement", found, "add a store, or run `dfs stores drain --undo`"));
    }
    let (full, with_room): (Vec<_>, Vec<_>) = staying.partition(|store| store.weight == 0);
    // The check `stores` reports one that has no weight because it is faulty.
    let has_full = full.iter().any(|store| store.fault.is_empty());
    let full: Vec<_> = full.iter().map(|store| store.address.as_str()).collect();
    let count = with_room.len().min(wanted);
    let found = format!("new data gets {count} of {wanted} replicas, full: {}", full.join(" "));
    let hint = match known.rebalance.is_some_and(|progress| progress.active) {
        true => "data is moving to emptier stores; `dfs stores` shows the progress",
        false => "delete files or add a file store, with --rebalance-rate above 0",
    };
    match !full.is_empty() && count < wanted {
        true => Some(failed("placement", found, hint)),
        false => has_full.then(|| warning("placement", found, hint)),
    }
}

/// Warns if the loss of one failure domain costs several replicas of existing or of new data.
fn domains(context: &Context<'_>) -> Option<HealthCheck> {
    let (wanted, known) = (context.cluster?.membership().replicas, context.cluster?.known());
    let all = context.cluster?.domains();
    let writable = known.stores.iter().filter(|store| store.weight > 0);
    let writable = Vec::from_iter(writable.filter_map(|store| all.get(&store.address)));
    let (count, distinct) = (writable.len().min(wanted), BTreeSet::from_iter(writable));
    let mut found = Vec::new();
    if distinct.len() < count {
        let names = Vec::from_iter(distinct.into_iter().map(String::as_str)).join(", ");
        found.push(format!("the {count} replicas of new data share the failure domains: {names}"));
    }
    if let Some(scan) = context.scan.as_ref().filter(|scan| scan.in_shared_domains > 0) {
        let objects = counted(scan.in_shared_domains, "object");
        found.push(format!("{objects} with several replicas in one failure domain"));
    }
    let hint = "each replica needs a store with room on another host, or with another --host-group";
    (!found.is_empty()).then(|| warning("domains", found.join("; "), hint))
}

fn data(context: &Context<'_>) -> Option<HealthCheck> {
    let Some(scan) = &context.scan else {
        return Some(failed("data", "the first scan is still running".into(), "try again later"));
    };
    let report = match &scan.report {
        Ok(report) => report,
        Err(error) => {
            return Some(failed("data", format!("the scan failed: {error}"), "run `dfs fsck`"));
        }
    };
    let age = Some(scan.began.elapsed()).filter(|age| *age >= STALE);
    let age = age.map(|age| format!(" (as of {} s ago)", age.as_secs())).unwrap_or_default();
    let (affected, state, hint) = if report.lost.objects > 0 {
        (&report.lost, "lost", "`dfs scrub` lists all files; restore them from a backup")
    } else if report.unavailable.objects > 0 {
        if let Some(unknown) = context.provisional("data") {
            return Some(unknown);
        }
        (&report.unavailable, "unavailable", "start the missing file stores")
    } else {
        let objects = counted(report.objects, "object");
        return Some(passed("data", format!("{objects}, all available{age}")));
    };
    let found = format!("{}{age}", describe(affected, state));
    Some(with_paths(failed("data", found, hint), affected))
}

fn replicas(context: &Context<'_>) -> Option<HealthCheck> {
    let (wanted, report) = (context.cluster?.membership().replicas, context.report()?);
    if report.missing_replicas == 0 {
        return Some(passed("replicas", format!("every object has {wanted}")));
    }
    if let Some(unknown) = context.provisional("replicas") {
        return Some(unknown);
    }
    let affected = &report.under_replicated;
    let mut found = format!("{} missing", report.missing_replicas);
    // The `data` check reports the objects that have no replica at all.
    if affected.objects > 0 {
        found = format!("{found}, {}", describe(affected, "under-replicated"));
    }
    let hint = "replication needs enough file stores; `dfs scrub` repairs corrupt replicas";
    Some(with_paths(failed("replicas", found, hint), affected))
}
