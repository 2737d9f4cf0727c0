//! The counters of database rows.

use crate::storage::row_counts::{METADATA_READ, REPLICAS_READ, REPLICAS_WRITTEN};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

/// A registry with the current counts of a name server.
pub(super) fn of_name_server() -> Registry {
    let (mut registry, rows) = (of_replicas("dfs"), ConstCounter::new(METADATA_READ.get()));
    registry.register("metadata_rows_read", "Rows read from the metadata database", rows);
    registry
}

/// A registry with the current counts of the replica table or index.
pub(super) fn of_replicas(prefix: &str) -> Registry {
    let mut registry = Registry::with_prefix(prefix);
    for (name, help, rows) in [
        ("replica_rows_read", "Rows read from the replica table or index", &REPLICAS_READ),
        ("replica_rows_written", "Rows changed in the replica table or index", &REPLICAS_WRITTEN),
    ] {
        registry.register(name, help, ConstCounter::new(rows.get()));
    }
    registry
}
