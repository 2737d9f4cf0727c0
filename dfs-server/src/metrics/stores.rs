//! The leader's metrics of the file stores.

use crate::cluster::Membership;
use dfs_metrics::Page;
use dfs_proto::v1::StoresRep;

/// Adds the registered stores in `known`, and the absent ones in `membership`.
pub(super) fn add(page: &mut Page, known: &StoresRep, membership: &Membership) {
    page.gauge("stores", "Registered file stores; 0 on a single server", known.stores.len());
    page.gauge("stores_planned", "File stores in the complete cluster", known.planned);
    page.gauge("copies_missing", "Replicas that are missing", known.missing);
    let stores = || known.stores.iter().map(|info| (info.address.as_str(), info));
    let absent = membership.absent.iter().map(|store| (store.as_str(), 0));
    let up = absent.chain(stores().map(|(store, info)| (store, u64::from(info.fault.is_empty()))));
    page.gauges("store_up", "1 if a known file store is registered and works", "store", up);
    let stored = stores().map(|(store, info)| (store, info.stored_bytes));
    page.gauges("store_stored_bytes", "Size of the replicas in a file store", "store", stored);
    let free = stores().map(|(store, info)| (store, info.free_bytes));
    page.gauges("store_free_bytes", "Free space of a file store", "store", free);
    let bytes = stores().flat_map(|(store, info)| {
        [([store, "read"], info.read_bytes), ([store, "write"], info.written_bytes)]
    });
    let help = "File data that a file store read or wrote, as of its last heartbeat";
    page.totals("store_io_bytes", help, ["store", "op"], bytes);
    let leader = Some((known.leader.as_str(), 1)).filter(|(leader, _)| !leader.is_empty());
    page.gauges("leads", "1 for the leading name server", "leader", leader);
}
