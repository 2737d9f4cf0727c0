//! The server's Prometheus metrics. All metric names and help texts are defined here.

mod roles;
mod rows;

pub use roles::{standby_text, store_text};

use crate::maintenance::availability::Scan;
use dfs_proto::v1::{SessionInfo, StoresRep};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Verb {
    op: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Part {
    part: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Store {
    store: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Leader {
    leader: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct State {
    state: &'static str,
}

/// The last scan of the replicas. There are no counts without a successful scan.
#[derive(Default)]
struct Availability {
    objects: Family<State, Gauge>,
    files: Family<State, Gauge>,
    age: Gauge,
}

impl Availability {
    fn register(&self, registry: &mut Registry) {
        let text = "Objects that files refer to: intact, under_replicated, unavailable or lost";
        registry.register("objects", text, self.objects.clone());
        let text = "Files with an object that is under_replicated, unavailable or lost";
        registry.register("files_affected", text, self.files.clone());
        let text = "Age of the scan that counted them; -1: there is no successful scan";
        registry.register_with_unit("scan_age", text, Unit::Seconds, self.age.clone());
    }

    fn set(&self, scan: Option<&Scan>) {
        let Some(Scan { report: Ok(report), began, .. }) = scan else {
            self.objects.clear();
            self.files.clear();
            self.age.set(-1);
            return;
        };
        let mut intact = report.objects;
        for (state, affected) in [
            ("lost", &report.lost),
            ("unavailable", &report.unavailable),
            ("under_replicated", &report.under_replicated),
        ] {
            self.objects.get_or_create(&State { state }).set(affected.objects as i64);
            self.files.get_or_create(&State { state }).set(affected.files as i64);
            intact -= affected.objects;
        }
        self.objects.get_or_create(&State { state: "intact" }).set(intact as i64);
        self.age.set(began.elapsed().as_secs() as i64);
    }
}

/// The metrics of the file stores.
#[derive(Default)]
struct Stores {
    there: Gauge,
    planned: Gauge,
    missing: Gauge,
    stored: Family<Store, Gauge>,
    free: Family<Store, Gauge>,
    leader: Family<Leader, Gauge>,
}

impl Stores {
    fn register(&self, registry: &mut Registry) {
        let gauges = [
            ("stores", "Registered file stores; 0 on a single server", &self.there),
            ("stores_planned", "File stores in the complete cluster", &self.planned),
            ("copies_missing", "Replicas that are missing", &self.missing),
        ];
        for (name, text, gauge) in gauges {
            registry.register(name, text, gauge.clone());
        }
        let bytes = [
            ("store_stored", "Size of the replicas in a file store", &self.stored),
            ("store_free", "Free space of a file store", &self.free),
        ];
        for (name, text, family) in bytes {
            registry.register_with_unit(name, text, Unit::Bytes, family.clone());
        }
        registry.register("leads", "1 for the leading name server", self.leader.clone());
    }

    fn set(&self, seen: &StoresRep) {
        self.there.set(seen.stores.len() as i64);
        self.planned.set(seen.planned.into());
        self.missing.set(seen.missing as i64);
        self.stored.clear();
        self.free.clear();
        for info in &seen.stores {
            let store = Store { store: info.address.clone() };
            self.stored.get_or_create(&store).set(info.stored_bytes as i64);
            self.free.get_or_create(&store).set(info.free_bytes as i64);
        }
        if !seen.leader.is_empty() {
            self.leader.get_or_create(&Leader { leader: seen.leader.clone() }).set(1);
        }
    }
}

/// The state that is sampled for each scrape.
#[derive(Debug, Default)]
pub struct Seen {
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

/// All metrics of one server.
pub struct Metrics {
    registry: Registry,
    rpcs: Family<Verb, Counter>,
    refusals: Family<Verb, Counter>,
    sessions: Gauge,
    promises: Gauge,
    serial: Family<Part, Counter<f64, AtomicU64>>,
    object_bytes: Family<Verb, Counter>,
    stores: Stores,
    availability: Availability,
}

impl Metrics {
    /// Fresh counters.
    pub fn new() -> Metrics {
        let mut registry = Registry::with_prefix("dfs");
        let (rpcs, refusals) = (Family::default(), Family::default());
        let (sessions, promises) = (Gauge::default(), Gauge::default());
        registry.register("rpc", "Calls received, by operation", rpcs.clone());
        registry.register("rpc_refused", "Calls refused, by operation", refusals.clone());
        registry.register("sessions", "Live sessions", sessions.clone());
        registry.register("promises", "Callback promises of all sessions", promises.clone());
        let serial = Family::default();
        let text = "Time in serialized sections, by part; at a rate of 1, more threads do not help";
        registry.register_with_unit("serial", text, Unit::Seconds, serial.clone());
        let object_bytes = Family::default();
        let text = "File data that the name server itself read or wrote, excluding inline data";
        registry.register_with_unit("object_io", text, Unit::Bytes, object_bytes.clone());
        let stores = Stores::default();
        stores.register(&mut registry);
        let availability = Availability::default();
        availability.register(&mut registry);
        Metrics {
            availability,
            registry,
            rpcs,
            refusals,
            sessions,
            promises,
            serial,
            object_bytes,
            stores,
        }
    }

    /// Counts a call.
    pub fn rpc(&self, op: &'static str) {
        self.rpcs.get_or_create(&Verb { op }).inc();
    }

    /// Counts a failed call.
    pub fn refused(&self, op: &'static str) {
        self.refusals.get_or_create(&Verb { op }).inc();
    }

    /// All metrics in the Prometheus text format.
    pub fn text(&self, seen: &Seen) -> String {
        self.sessions.set(seen.sessions.len() as i64);
        self.promises.set(seen.sessions.iter().map(|s| s.promises as i64).sum());
        for (part, time) in &seen.serial {
            let total = self.serial.get_or_create(&Part { part });
            total.inner().store(time.as_secs_f64().to_bits(), Ordering::Relaxed);
        }
        for (op, bytes) in [("read", seen.object_bytes.0), ("write", seen.object_bytes.1)] {
            self.object_bytes.get_or_create(&Verb { op }).inner().store(bytes, Ordering::Relaxed);
        }
        self.stores.set(&seen.stores);
        self.availability.set(seen.scan.as_deref());
        let mut text = String::new();
        // Writing into a String cannot fail.
        let _ = encode_registry(&mut text, &self.registry);
        let _ = encode(&mut text, &rows::of_name_server());
        text
    }
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new()
    }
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
        let seen = Seen { serial, object_bytes: (3, 4), ..Seen::default() };
        let text = metrics.text(&seen);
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
            metrics.text(&Seen { stores, ..Seen::default() })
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
