//! The counters that belong to the process, whatever its role.

use crate::storage::row_counts::{REPLICAS_READ, REPLICAS_WRITTEN};
use dfs_core::Code;
use dfs_metrics::{Counters, Page};
use std::sync::LazyLock;

/// The error codes that indicate a fault of the server, with their labels. The others are regular
/// replies, such as a missing file.
const FAULTS: [(Code, &str); 4] = [
    (Code::Io, "io"),
    (Code::BadChecksum, "bad_checksum"),
    (Code::NoSpace, "no_space"),
    (Code::StaleLeader, "stale_leader"),
];

static FAULT_COUNTS: LazyLock<Counters> =
    LazyLock::new(|| Counters::new("code", &FAULTS.map(|(_, label)| label)));

/// Counts a failed request if its code indicates a fault.
pub(crate) fn count_fault(code: Code) {
    if let Some((_, label)) = FAULTS.iter().find(|(fault, _)| *fault == code) {
        FAULT_COUNTS.inc(label);
    }
}

pub(super) fn add_faults(page: &mut Page) {
    page.counters("errors", "Requests that failed because of a fault, by code", &FAULT_COUNTS);
}

pub(super) fn add_replica_rows(page: &mut Page) {
    for (name, help, rows) in [
        ("replica_rows_read", "Rows read from the replica table or index", &REPLICAS_READ),
        ("replica_rows_written", "Rows changed in the replica table or index", &REPLICAS_WRITTEN),
    ] {
        page.total(name, help, rows.get());
    }
}
