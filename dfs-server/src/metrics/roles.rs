//! The metrics of a process that runs no name server: a file store, or a standby.

use super::Leader;
use dfs_proto::v1::StoreInfo;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of a file store in the Prometheus text format.
pub fn store_text(store: &StoreInfo, is_registered: bool) -> String {
    let mut registry = super::rows::of_replicas("dfs_filestore");
    for (name, help, value) in [
        ("registered", "1 if this file store is registered with a leader", is_registered.into()),
        ("replicas", "Replicas in this file store", store.copies),
        ("stored_bytes", "Size of the replicas in this file store", store.stored_bytes),
        ("free_bytes", "Space for further replicas in this file store", store.free_bytes),
    ] {
        registry.register(name, help, gauge(value));
    }
    text(&registry)
}

/// The metrics of a name server that does not serve yet. `leader` is the one that does.
pub fn standby_text(leader: Option<String>) -> String {
    let mut registry = Registry::with_prefix("dfs");
    registry.register("standby", "1 if this name server is waiting to serve", gauge(1));
    let leaders = Family::<Leader, Gauge>::default();
    if let Some(leader) = leader {
        leaders.get_or_create(&Leader { leader }).set(1);
    }
    registry.register("standby_leader", "The leader that this standby follows", leaders);
    text(&registry)
}

fn gauge(value: u64) -> Gauge {
    let gauge = Gauge::default();
    gauge.set(value as i64);
    gauge
}

fn text(registry: &Registry) -> String {
    let mut text = String::new();
    // Writing into a String cannot fail.
    let _ = encode(&mut text, registry);
    text
}
