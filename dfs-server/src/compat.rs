//! Deprecated module paths of earlier releases, for programs and for log filters.

pub use crate::api::{grpc as rpc, http};
pub use crate::app::{cli, server};
pub use crate::auth::lasting;
pub use crate::maintenance::import;
pub use crate::storage::{datadir, disk, metadata as metastore, objects as filestore};
pub use crate::{
    auth as security, coordination as oracle, gc as collect, maintenance as care,
    storeserver as stores,
};

/// Old module paths and their current ones.
const MOVED: &[(&str, &str)] = &[
    ("care", "maintenance"),
    ("cli", "app::cli"),
    ("collect", "gc"),
    ("datadir", "storage::datadir"),
    ("disk", "storage::disk"),
    ("filestore", "storage::objects"),
    ("http", "api::http"),
    ("import", "maintenance::import"),
    ("lasting", "auth::lasting"),
    ("metastore", "storage::metadata"),
    ("oracle", "coordination"),
    ("rpc", "api::grpc"),
    ("security", "auth"),
    ("server", "app::server"),
    ("stores", "storeserver"),
];

/// A `--log` filter with current module paths in place of old ones.
pub fn current_log_filter(filter: &str) -> String {
    const CRATE: &str = "dfs_server::";
    let mut parts = filter.split(CRATE);
    let mut current = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(part.len());
        let (module, rest) = part.split_at(end);
        let moved = MOVED.iter().find(|(old, _)| *old == module);
        current.extend([CRATE, moved.map_or(module, |(_, new)| new), rest]);
    }
    current
}

#[test]
fn log_filters_of_earlier_releases_select_the_same_code() {
    let old = "warn,dfs_server::stores=debug,dfs_server::rpc::meta,dfs_server::storeserver=off";
    let new = "warn,dfs_server::storeserver=debug,dfs_server::api::grpc::meta,dfs_server::storeserver=off";
    assert_eq!(current_log_filter(old), new);
    assert_eq!(current_log_filter("info"), "info");
}
