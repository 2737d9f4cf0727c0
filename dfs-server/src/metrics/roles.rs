//! The metrics of a process that runs no name server: a file store, or a standby.

use super::{by_direction, process};
use dfs_metrics::{Counters, Latencies, Page};
use dfs_proto::v1::StoreInfo;
use std::sync::LazyLock;
use std::time::Instant;

static STORE_REQUESTS: LazyLock<Counters> = LazyLock::new(|| Counters::new("op", &[]));
static STORE_LATENCIES: LazyLock<Latencies> = LazyLock::new(Latencies::default);

/// Counts a request to the file store of this process, and returns its start time.
pub(crate) fn count_store_request(op: &'static str) -> Instant {
    STORE_REQUESTS.inc(op);
    Instant::now()
}

/// Records the duration of a request to the file store of this process.
pub(crate) fn store_request_done(op: &'static str, began: Instant) {
    STORE_LATENCIES.observe(op, began.elapsed());
}

/// The metrics of a file store in the Prometheus text format.
pub fn store_text(store: &StoreInfo, is_registered: bool) -> String {
    let mut page = Page::new("dfs_filestore");
    let capacity = store.stored_bytes.saturating_add(store.free_bytes);
    for (name, help, value) in [
        ("registered", "1 if this file store is registered with a leader", is_registered.into()),
        ("healthy", "1 if the disk of this file store works", store.fault.is_empty().into()),
        ("replicas", "Replicas in this file store", store.copies),
        ("stored_bytes", "Size of the replicas in this file store", store.stored_bytes),
        ("free_bytes", "Space for further replicas in this file store", store.free_bytes),
        ("capacity_bytes", "Stored and free bytes of this file store", capacity),
    ] {
        page.gauge(name, help, value);
    }
    page.counters("requests", "Requests received, by operation", &STORE_REQUESTS);
    page.latencies("request_duration_seconds", "Duration of a request", &STORE_LATENCIES);
    let bytes = by_direction((store.read_bytes, store.written_bytes));
    page.totals("io_bytes", "File data that this file store read or wrote", ["op"], bytes);
    process::add_replica_rows(&mut page);
    let mut shared = Page::new("dfs");
    process::add_faults(&mut shared);
    page.text() + &shared.text()
}

/// The result of a standby's checks, to be appended to [`standby_text`].
pub(crate) fn standby_ready_text(is_ready: bool) -> String {
    let mut page = Page::new("dfs");
    page.gauge("standby_ready", "1 if this standby is able to take over", u64::from(is_ready));
    page.text()
}

/// The metrics of a name server that does not serve yet. `leader` is the one that does.
pub fn standby_text(leader: Option<String>) -> String {
    let mut page = Page::new("dfs");
    page.gauge("standby", "1 if this name server is waiting to serve", 1);
    let leader = leader.as_deref().map(|leader| (leader, 1));
    page.gauges("standby_leader", "The leader that this standby follows", "leader", leader);
    page.text()
}
