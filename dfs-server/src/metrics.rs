//! The server's Prometheus metrics. All metric names and help texts are defined in this module and
//! its submodules.

mod bucket;
mod health;
mod process;
mod roles;
mod sample;
mod stores;

pub(crate) use process::count_fault;
pub(crate) use roles::{count_store_request, standby_ready_text, store_request_done};
pub use roles::{standby_text, store_text};

use crate::cluster::Membership;
use crate::gc::Collector;
use crate::maintenance::availability::Scan;
use crate::storage::row_counts::METADATA_READ;
use dfs_metrics::{Counters, Latencies, Page};
use dfs_proto::v1::{SessionInfo, StoresRep};
use sample::{MetadataSampler, Usage};
use std::sync::Arc;
use std::time::Duration;

/// The state that is sampled for each scrape.
#[derive(Debug, Default)]
pub struct MetricsSample {
    /// The live sessions.
    pub sessions: Vec<SessionInfo>,
    /// The time spent in each serialized section; see `NameServer::serial`.
    pub serial: Vec<(&'static str, Duration)>,
    /// The file stores of a cluster.
    pub stores: StoresRep,
    /// The last scan of the replicas.
    pub scan: Option<Arc<Scan>>,
    /// The bytes of objects that the name server itself has read and written.
    pub object_bytes: (u64, u64),
}

#[doc(hidden)]
pub use MetricsSample as Seen;

/// All metrics of one name server.
pub struct Metrics {
    rpcs: Counters,
    refusals: Counters,
    latencies: Latencies,
    collector: Option<Arc<Collector>>,
    metadata: Arc<MetadataSampler>,
}

impl Metrics {
    /// Fresh counters.
    pub fn new() -> Metrics {
        Metrics {
            rpcs: Counters::new("op", &[]),
            refusals: Counters::new("op", &[]),
            latencies: Latencies::default(),
            collector: None,
            metadata: Arc::default(),
        }
    }

    /// Also reports whether this garbage collector is suspended.
    pub fn with_collector(self, collector: Arc<Collector>) -> Metrics {
        Metrics { collector: Some(collector), ..self }
    }

    /// Counts a call.
    pub fn rpc(&self, op: &'static str) {
        self.rpcs.inc(op);
    }

    /// Counts a failed call.
    pub fn refused(&self, op: &'static str) {
        self.refusals.inc(op);
    }

    /// Records the time until a call was answered or refused.
    pub fn observe(&self, op: &'static str, took: Duration) {
        self.latencies.observe(op, took);
    }

    /// The counters and `sample` in the Prometheus text format. See also [`Metrics::scrape`].
    pub fn text(&self, sample: &MetricsSample) -> String {
        self.page(sample, &Membership::default()).text()
    }

    fn page(&self, sample: &MetricsSample, membership: &Membership) -> Page {
        let mut page = Page::new("dfs");
        page.counters("rpc", "Calls received, by operation", &self.rpcs);
        page.counters("rpc_refused", "Calls refused, by operation", &self.refusals);
        page.latencies("rpc_duration_seconds", "Time until the reply to a call", &self.latencies);
        page.gauge("sessions", "Live sessions", sample.sessions.len());
        let promises: i64 = sample.sessions.iter().map(|session| session.promises as i64).sum();
        page.gauge("promises", "Callback promises of all sessions", promises);
        let help = "Time in serialized sections, by part; at a rate of 1, more threads do not help";
        page.times("serial_seconds", help, "part", &sample.serial);
        let help = "File data that the name server itself read or wrote, excluding inline data";
        page.totals("object_io_bytes", help, ["op"], by_direction(sample.object_bytes));
        let help = "Rows read from the metadata database";
        page.total("metadata_rows_read", help, METADATA_READ.get());
        stores::add(&mut page, &sample.stores, membership);
        add_scan(&mut page, sample.scan.as_deref());
        process::add_replica_rows(&mut page);
        process::add_faults(&mut page);
        page
    }
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new()
    }
}

fn by_direction((read, written): (u64, u64)) -> [([&'static str; 1], u64); 2] {
    [(["read"], read), (["write"], written)]
}

/// Adds the last scan of the replicas. There are no counts without a successful scan.
fn add_scan(page: &mut Page, scan: Option<&Scan>) {
    let mut age = -1;
    if let Some(Scan { report: Ok(report), began, .. }) = scan {
        let states = [
            ("lost", &report.lost),
            ("unavailable", &report.unavailable),
            ("under_replicated", &report.under_replicated),
        ];
        let objects = states.map(|(state, affected)| (state, affected.objects));
        let intact = report.objects - objects.iter().map(|(_, count)| count).sum::<u64>();
        let help = "Objects that files refer to: intact, under_replicated, unavailable or lost";
        page.gauges("objects", help, "state", objects.into_iter().chain([("intact", intact)]));
        let help = "Files with an object that is under_replicated, unavailable or lost";
        let files = states.map(|(state, affected)| (state, affected.files));
        page.gauges("files_affected", help, "state", files);
        age = began.elapsed().as_secs() as i64;
    }
    let help = "Age of the scan that counted them; -1: there is no successful scan";
    page.gauge("scan_age_seconds", help, age);
}

fn add_usage(page: &mut Page, usage: &Usage) {
    let help = "File data that clients read or wrote through the name server";
    page.totals("client_io_bytes", help, ["op"], by_direction(usage.client_bytes));
    let retained = &usage.retained;
    for (name, help, bytes) in [
        ("history_bytes", "Space that automatic history retains", retained.automatic),
        ("snapshot_bytes", "Space that snapshots retain", retained.snapshots),
        ("trash_bytes", "Space that the trash retains", retained.trash),
    ] {
        page.gauge(name, help, bytes.max(0));
    }
    let help = "Usage of the fullest quota; 0 without quotas";
    page.ratio("quota_fullest_ratio", help, usage.fullest_quota_percent as f64 / 100.0);
    let help = "1 if garbage collection waits for an administrator";
    page.gauge("gc_suspended", help, usage.is_gc_suspended);
    page.gauge("metadata_up", "1 if the metadata database responds", usage.is_metadata_up);
    let Some(metadata) = &usage.metadata else { return };
    page.gauge("capacity_bytes", "Size of the file system", metadata.total_bytes);
    page.gauge("available_bytes", "Space for new file data", metadata.available_bytes);
    page.gauge("inodes", "Files, directories and other inodes", metadata.inodes);
    // The clock of the current leader may be behind the one that recorded the time.
    let age = |time_s: Option<i64>| time_s.map_or(-1, |time_s| (usage.now_s - time_s).max(0));
    let help = "Age of the data in the last complete backup; -1: there is none";
    page.gauge("backup_age_seconds", help, age(metadata.backup_s));
    let help = "Time since the last scrub ended; -1: there is none";
    page.gauge("scrub_age_seconds", help, age(metadata.scrub_s));
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::v1::StoreInfo;

    #[test]
    fn metrics_count_by_operation() {
        let metrics = Metrics::new();
        metrics.rpc("lookup");
        metrics.rpc("lookup");
        metrics.refused("lookup");
        let serial = vec![("rules", Duration::from_millis(1500))];
        let sample = MetricsSample { serial, object_bytes: (3, 4), ..MetricsSample::default() };
        let text = metrics.text(&sample);
        assert!(text.contains("dfs_rpc_total{op=\"lookup\"} 2"), "{text}");
        assert!(text.contains("dfs_rpc_refused_total{op=\"lookup\"} 1"), "{text}");
        assert!(text.contains("dfs_serial_seconds_total{part=\"rules\"} 1.5"), "{text}");
        assert!(text.contains("dfs_object_io_bytes_total{op=\"read\"} 3"), "{text}");
        assert!(text.contains("dfs_object_io_bytes_total{op=\"write\"} 4"), "{text}");
    }

    #[test]
    fn metrics_show_only_registered_stores() {
        let metrics = Metrics::new();
        let store = |address: &str| StoreInfo {
            address: address.into(),
            stored_bytes: 7,
            ..StoreInfo::default()
        };
        let text = |stores: &[&str]| {
            let stores = stores.iter().map(|address| store(address)).collect();
            let stores =
                StoresRep { stores, missing: 3, leader: "n:1".into(), ..StoresRep::default() };
            metrics.text(&MetricsSample { stores, ..MetricsSample::default() })
        };
        let both = text(&["a:1", "b:1"]);
        for line in [
            "dfs_stores 2",
            "dfs_copies_missing 3",
            "dfs_store_stored_bytes{store=\"b:1\"} 7",
            "dfs_leads{leader=\"n:1\"} 1",
        ] {
            assert!(both.lines().any(|found| found == line), "{line}: {both}");
        }
        assert!(!text(&["a:1"]).contains("b:1"), "a departed store is not listed");
    }
}
