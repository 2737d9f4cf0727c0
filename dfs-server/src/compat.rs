//! Deprecated names of earlier releases, for programs and for log filters.
//!
//! A module that has kept its path has the aliases for its own items.

mod methods;

pub use crate::api::http;
pub use crate::app::{cli, server};
pub use crate::maintenance::import;
pub use crate::storage::{datadir, disk, metadata as metastore, objects as filestore};
pub use crate::{gc as collect, maintenance as care};

old_modules! {
    mod lasting { pub use crate::auth::draining::DrainingStream as Lasting; }
    mod oracle { pub use crate::coordination::{LeaderLease as Lead, *}; }
    mod rpc { pub use crate::api::grpc::{ClusterState as Sharing, *}; }
    mod security {
        pub use crate::auth::{
            Acceptor as Door, AuthenticatedMember as Admitted, Authenticator as Porter,
            Connection as Guest, HttpUser as Asking, IssuedCertificate as Certified,
            StandbyMembers as Following, StoreIdentity as Joined, StoreRole as AtStore,
            TlsFiles as Given, UNAUTHENTICATED as STRANGER, check_directory as check_folder,
            timestamp as moment, *,
        };
    }
    mod stores {
        pub use crate::storeserver::{
            FileStore as Keeper, LeaderDiscovery as Leaders, ReplicaIndex as Copies,
            execute as carry_out, *,
        };
    }
}

/// Old module paths and their current ones. The longest match applies.
const MOVED: &[(&str, &str)] = &[
    ("care", "maintenance"),
    ("cli", "app::cli"),
    ("cluster::roster", "cluster::registry"),
    ("collect", "gc"),
    ("datadir", "storage::datadir"),
    ("disk", "storage::disk"),
    ("filestore", "storage::objects"),
    ("http", "api::http"),
    ("import", "maintenance::import"),
    ("lasting", "auth::draining"),
    ("metastore", "storage::metadata"),
    ("metastore::sqlite::moment", "storage::metadata::sqlite::snapshot"),
    ("nameserver::changes", "nameserver::coherence::changes"),
    ("nameserver::collect", "nameserver::data::references"),
    ("nameserver::compact", "nameserver::data::compact"),
    ("nameserver::content", "nameserver::data::content"),
    ("nameserver::delegations", "nameserver::coherence::delegations"),
    ("nameserver::guests", "nameserver::session::ephemeral"),
    ("nameserver::holders", "nameserver::coherence::holders"),
    ("nameserver::journal", "nameserver::state::journal"),
    ("nameserver::leases", "nameserver::locks::leases"),
    ("nameserver::line", "nameserver::state::queue"),
    ("nameserver::machines", "nameserver::state::machines"),
    ("nameserver::moment", "nameserver::data::snapshot"),
    ("nameserver::mutate", "nameserver::namespace::mutate"),
    ("nameserver::numbers", "nameserver::committer::numbers"),
    ("nameserver::op::standing", "nameserver::op::persistent_lock"),
    ("nameserver::outbox", "nameserver::state::outbox"),
    ("nameserver::reach", "nameserver::namespace::access"),
    ("nameserver::reads", "nameserver::namespace::reads"),
    ("nameserver::reclaim", "nameserver::session::reclaim"),
    ("nameserver::recovery", "nameserver::startup"),
    ("nameserver::reliance", "nameserver::coherence"),
    ("nameserver::replay", "nameserver::state::replay"),
    ("nameserver::reserved", "nameserver::state::preallocated"),
    ("nameserver::serial", "nameserver::committer::serial"),
    ("nameserver::sessions", "nameserver::session::control"),
    ("nameserver::standing", "nameserver::locks::persistent"),
    ("nameserver::time", "nameserver::state::timers"),
    ("nameserver::traffic", "nameserver::session::traffic"),
    ("nameserver::uploads", "nameserver::state::uploads"),
    ("oracle", "coordination"),
    ("oracle::lead", "coordination::leader_lease"),
    ("paths::locks", "paths::timed_locks"),
    ("paths::standing", "paths::persistent_locks"),
    ("rpc", "api::grpc"),
    ("security", "auth"),
    ("security::connected", "auth::connections"),
    ("security::door", "auth::acceptor"),
    ("security::following", "auth::standby"),
    ("security::given", "auth::tls_files"),
    ("security::introduced", "auth::host_users"),
    ("security::joined", "auth::store_identity"),
    ("security::news", "auth::member_watch"),
    ("server", "app::server"),
    ("storeserver::substitute", "storeserver::leaderless"),
    ("stores", "storeserver"),
    ("stores::copies", "storeserver::replica_index"),
];

/// A `--log` filter with current module paths in place of old ones.
pub fn current_log_filter(filter: &str) -> String {
    const CRATE: &str = "dfs_server::";
    let mut parts = filter.split(CRATE);
    let mut current = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let continues_name =
            |rest: &str| rest.starts_with(|c: char| c.is_alphanumeric() || c == '_');
        let moved = MOVED.iter().filter_map(|(old, new)| Some((*new, part.strip_prefix(old)?)));
        let longest =
            moved.filter(|(_, rest)| !continues_name(rest)).min_by_key(|(_, rest)| rest.len());
        let (module, rest) = longest.unwrap_or(("", part));
        current.extend([CRATE, module, rest]);
    }
    with_other_crates(&current)
}

/// Layers in other crates log under those crates' names, but filters treat them as modules of
/// `dfs_server`.
fn with_other_crates(filter: &str) -> String {
    let mut filter = filter.replace("dfs_server::storage", "dfs_storage");
    for module in ["clock", "nameserver", "paths", "request_memory", "tasks", "timers"] {
        filter =
            filter.replace(&format!("dfs_server::{module}"), &format!("dfs_nameserver::{module}"));
    }
    let inherited = filter
        .split(',')
        .filter_map(|directive| directive.trim().strip_prefix("dfs_server"))
        .filter(|rest| rest.is_empty() || rest.starts_with(['=', '[']));
    // The last directive for a target applies, so an explicit one overrides an inherited one.
    let inherited = inherited.map(|rest| format!("dfs_nameserver{rest},dfs_storage{rest},"));
    inherited.collect::<String>() + &filter
}

#[test]
fn log_filters_of_earlier_releases_select_the_same_code() {
    let old = "warn,dfs_server::stores=debug,dfs_server::rpc::meta,dfs_server::storeserver=off";
    let new = "warn,dfs_server::storeserver=debug,dfs_server::api::grpc::meta,dfs_server::storeserver=off";
    assert_eq!(current_log_filter(old), new);
    let nested = current_log_filter("dfs_server::security::door=debug,dfs_server::security::peer");
    assert_eq!(nested, "dfs_server::auth::acceptor=debug,dfs_server::auth::peer");
    assert_eq!(current_log_filter("info"), "info");
}

#[test]
fn log_filters_for_the_server_select_its_other_crates() {
    for (given, current) in [
        ("dfs_server", "dfs_nameserver,dfs_storage,dfs_server"),
        ("warn, dfs_server=debug", "dfs_nameserver=debug,dfs_storage=debug,warn, dfs_server=debug"),
        (
            "dfs_server[op]=debug",
            "dfs_nameserver[op]=debug,dfs_storage[op]=debug,dfs_server[op]=debug",
        ),
        ("dfs_server::paths=debug", "dfs_nameserver::paths=debug"),
        ("dfs_server::nameserver::leases", "dfs_nameserver::nameserver::locks::leases"),
        ("dfs_server::storage::objects=debug", "dfs_storage::objects=debug"),
        ("dfs_server::filestore=debug", "dfs_storage::objects=debug"),
        ("dfs_server::metastore::sqlite::moment", "dfs_storage::metadata::sqlite::snapshot"),
        ("dfs_server::gc::storage=debug", "dfs_server::gc::storage=debug"),
    ] {
        assert_eq!(current_log_filter(given), current);
    }
    let except_storage = current_log_filter("dfs_server::storage=off,dfs_server=debug");
    let parsed = dfs_logs::filter(&except_storage, &[]).unwrap();
    assert_eq!(parsed.to_string(), "dfs_nameserver=debug,dfs_storage=off,dfs_server=debug");
}
