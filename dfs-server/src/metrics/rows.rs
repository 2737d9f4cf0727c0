//! The counters of database rows.

use crate::storage::row_counts::{METADATA_READ, REPLICAS_READ, REPLICAS_WRITTEN};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

/// A registry with the current counts.
pub(super) fn registry(prefix: &str) -> Registry {
    let mut registry = Registry::with_prefix(prefix);
    for (name, help, rows) in [
        ("metadata_rows_read", "Rows read from the metadata database", &METADATA_READ),
        ("replica_rows_read", "Rows read from the replica table or index", &REPLICAS_READ),
        ("replica_rows_written", "Rows changed in the replica table or index", &REPLICAS_WRITTEN),
    ] {
        registry.register(name, help, ConstCounter::new(rows.get()));
    }
    registry
}
