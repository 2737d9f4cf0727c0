//! The Prometheus metrics of a mount. All metric names and help texts are defined here. A process
//! serves one mount, so the driver's counters are static.

mod endpoint;

pub(crate) use endpoint::Endpoint;

use dfs_client::metrics::Metrics;
use dfs_client::vfs::Vfs;
use dfs_metrics::{Counters, Page};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

static REQUESTS: LazyLock<Counters> = LazyLock::new(|| Counters::new("op", &[]));
static IO_ERRORS: AtomicU64 = AtomicU64::new(0);
static EVENTS: AtomicU64 = AtomicU64::new(0);
static LOST_EVENTS: AtomicU64 = AtomicU64::new(0);

/// Counts a request from the kernel.
pub(crate) fn count_request(op: &'static str) {
    REQUESTS.inc(op);
}

/// Counts a request that fails with EIO.
pub(crate) fn count_io_error() {
    IO_ERRORS.fetch_add(1, Ordering::Relaxed);
}

/// Counts changes of other clients that have raised their events, and those that have not.
pub(crate) fn count_events(raised: u64, lost: u64) {
    EVENTS.fetch_add(raised, Ordering::Relaxed);
    LOST_EVENTS.fetch_add(lost, Ordering::Relaxed);
}

/// All metrics in the Prometheus text format. Does not contact the server.
fn text(vfs: &Vfs) -> String {
    let mut page = Page::new("dfs_mount");
    page.counters("requests", "Requests from the kernel, by operation", &REQUESTS);
    page.total("errors", "Requests that failed with EIO", IO_ERRORS.load(Ordering::Relaxed));
    let [raised, lost] = [&EVENTS, &LOST_EVENTS].map(|count| count.load(Ordering::Relaxed));
    page.total("events", "Changes of other clients that were raised as events", raised);
    page.total("events_lost", "Changes whose events were dropped or replaced", lost);
    add_client(&mut page, &vfs.client().metrics);
    let state = vfs.usage();
    let unsaved_bytes = state.unsaved.iter().map(|file| file.bytes).sum();
    let oldest_ms = state.unsaved.iter().map(|file| file.since_ms).max().unwrap_or(0);
    let unreachable = state.unreachable_stores.len() as u64;
    for (name, help, value) in [
        ("connected", "1 if the server is reachable", state.silent_ms.is_none().into()),
        ("stores_unreachable", "Working file stores that do not answer this mount", unreachable),
        ("cache_failed", "1 if the cache cannot be used", (!state.cache_failure.is_empty()).into()),
        ("cache_used_bytes", "Size of the data cache", state.used_bytes),
        ("cache_limit_bytes", "Size limit of the data cache", state.limit_bytes),
        ("metadata_cache_used_bytes", "Size of the metadata cache", state.metadata_used_bytes),
        ("metadata_cache_limit_bytes", "Limit of the metadata cache", state.metadata_limit_bytes),
        ("unsaved_bytes", "Written data that the server does not have", unsaved_bytes),
        ("unsaved_files", "Files with unsaved changes", state.unsaved.len() as u64),
        ("unsaved_age_seconds", "Age of the oldest unsaved change; 0: none", oldest_ms / 1000),
        ("recovered_files", "Files whose changes could not be saved", state.recovered.into()),
    ] {
        page.gauge(name, help, value);
    }
    page.text()
}

fn add_client(page: &mut Page, client: &Metrics) {
    let calls = client.rpcs().into_iter().map(|(op, count)| ([op], count));
    page.totals("rpc", "Calls to the servers, including retries", ["op"], calls);
    page.latencies("rpc_duration_seconds", "Duration of a call to a server", &client.latencies);
    for (name, help, counter) in [
        ("retries", "Calls that were sent again", &client.repeats),
        ("sent_bytes", "Size of the requests to the servers", &client.sent_bytes),
        ("received_bytes", "Size of the replies from the servers", &client.received_bytes),
        ("metadata_cache_hits", "Metadata reads served from the cache", &client.hits),
        ("metadata_cache_misses", "Metadata reads that needed the server", &client.misses),
        ("data_cache_hits", "Opens for reading of a completely cached file", &client.data_hits),
        ("data_cache_misses", "Opens for reading of any other file", &client.data_misses),
    ] {
        page.total(name, help, counter.get());
    }
}
