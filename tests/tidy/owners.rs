//! Confines each large dependency, and the choice of errno values and transport statuses, to a
//! listed set of files.

use crate::assert_none;
use crate::source::{self, code, files, line_of, words};

/// Each crate, and the path prefixes of the files that may use it. Tests may use any crate.
const OWNERS: &[(&str, &[&str])] = &[
    ("anyhow", &["dfs-server/src/app/server.rs", "dfs-server/src/app/server/"]),
    (
        "axum",
        &[
            "dfs-server/src/api/http/",
            "dfs-server/src/api/grpc/bounded.rs",
            "dfs-server/src/api/grpc/gate.rs",
        ],
    ),
    ("fuser", &["crates/cli/src/txn/overlay/fuse.rs", "dfs-fuse/src/"]),
    (
        "http_body",
        &[
            "crates/bucket/src/metered.rs",
            "crates/bucket/src/s3/service.rs",
            "proto/src/bulk/reader.rs",
            "proto/src/bulk/body.rs",
            "proto/src/codec.rs",
        ],
    ),
    (
        "hyper_util",
        &[
            "crates/client/src/compat.rs",
            "crates/client/src/transport/channel.rs",
            "crates/client/src/transport/connector.rs",
            "crates/client/src/transport/waiting.rs",
            "dfs-fuse/src/metrics/endpoint.rs",
            "dfs-server/src/api/http/serving.rs",
            "dfs-server/src/auth/channel.rs",
            "tests/sim/src/network.rs",
        ],
    ),
    ("lexopt", &["dfs-fuse/src/command/cli.rs", "tests/sim/src/cli.rs"]),
    // Constants of system calls that `nix` and `fuser` have no name for.
    (
        "libc",
        &[
            "crates/client/src/cache/exclusive.rs",
            "dfs-fuse/src/driver/",
            "dfs-fuse/src/notifier/sink.rs",
            "proto/src/link/socket.rs",
            "tests/sim/src/disk.rs",
            "tests/sim/src/machine.rs",
            "tests/sim/src/sync/inodes.rs",
        ],
    ),
    (
        "lru",
        &[
            "crates/nameserver/src/nameserver/committer/link_renames.rs",
            "crates/nameserver/src/nameserver/state/writers.rs",
            "crates/client/src/content/tokens/mapped.rs",
            "crates/client/src/cache/mod.rs",
            "crates/client/src/cache/read_ahead.rs",
            "crates/client/src/metadata/cache.rs",
            "crates/client/src/metadata/demand.rs",
            "crates/client/src/metadata/locations.rs",
            "crates/client/src/metadata/table.rs",
            "crates/nameserver/src/nameserver/committer/accounts.rs",
            "crates/nameserver/src/nameserver/committer/homes.rs",
            "crates/nameserver/src/paths/accounts.rs",
            "crates/nameserver/src/nameserver/state/authors.rs",
            "crates/nameserver/src/nameserver/views.rs",
            "crates/storage/src/metadata/cached/cache.rs",
            "crates/core/src/prefetch/mod.rs",
            "crates/client/src/content/file/pages.rs",
            "crates/library/src/memory.rs",
            "crates/storage/src/objects/recent_reads.rs",
            "crates/storage/src/objects/bucket/cache.rs",
            "dfs-server/src/api/http/sessions.rs",
            "crates/storage/src/metadata/cached/mod.rs",
            "crates/nameserver/src/nameserver/namespace/lookups.rs",
            "crates/nameserver/src/paths/digests.rs",
            "crates/nameserver/src/paths/callbacks.rs",
        ],
    ),
    ("mimalloc", &["dfs-server/src/main.rs", "dfs-fuse/src/main.rs"]),
    (
        "nix",
        &[
            "dfs-server/src/app/cli/values.rs",
            "crates/nameserver/src/clock.rs",
            "crates/storage/src/datadir.rs",
            "crates/storage/src/disk/mod.rs",
            "dfs-server/src/main.rs",
            "crates/storage/src/metadata/postgres/password.rs",
            "dfs-server/src/auth/machine.rs",
            "dfs-server/src/auth/member_watch.rs",
            "crates/client/src/account.rs",
            "crates/client/src/cache/",
            "crates/client/src/clock.rs",
            "crates/client/src/handover/log.rs",
            "dfs-fuse/src/",
            "crates/paths/src/local.rs",
            "crates/cli/src/txn/overlay/",
            "crates/cli/src/txn/private.rs",
            "crates/sync/src/local/watcher.rs",
            "crates/sync/src/host.rs",
            "crates/sync/src/local/fs.rs",
            "crates/sync/src/local/submounts.rs",
            "crates/krb5/src/main.rs",
            "crates/library/src/client.rs",
            "dfs-pfs/src/lib.rs",
            "dfs-python/src/exit.rs",
            "tests/sim/src/disk.rs",
            "tests/sim/src/machine.rs",
            "tests/sim/src/sync/",
        ],
    ),
    ("object_store", &["crates/bucket/src/s3", "crates/bucket/src/metered.rs"]),
    ("pin_project_lite", &["crates/client/src/interrupt.rs"]),
    ("prometheus_client", &["crates/metrics/"]),
    // Besides the wire protocol, the metadata store and the client's deferred creates are stored as
    // protocol buffer messages.
    (
        "prost",
        &[
            "crates/client/src/locks/record.rs",
            "crates/bucket/src/catalog.rs",
            "crates/bucket/src/descriptor.rs",
            "crates/bucket/src/generation.rs",
            "crates/bucket/src/marker.rs",
            "proto/src/bulk/mod.rs",
            "proto/src/bulk/reader.rs",
            "proto/src/bulk/body.rs",
            "proto/src/codec.rs",
            "proto/src/mount.rs",
            "crates/client/src/handover/",
            "crates/client/src/session/resume.rs",
            "dfs-fuse/src/events/known.rs",
            "dfs-fuse/src/restart/",
            "crates/client/src/metrics.rs",
            "crates/client/src/pending/compat.rs",
            "crates/client/src/pending/journal.rs",
            "crates/client/src/rpc/transaction.rs",
            "crates/client/src/session/reclaim.rs",
            "crates/client/src/transport/verbs.rs",
            "crates/nameserver/src/nameserver/replies.rs",
            "crates/nameserver/src/nameserver/state/outbox.rs",
            "dfs-server/src/api/grpc/paths.rs",
            "crates/storage/src/metadata/codec/",
            "crates/storage/src/metadata/postgres/",
            "crates/nameserver/src/nameserver/op/outcome.rs",
            "dfs-server/src/storeserver/gossip.rs",
        ],
    ),
    ("protox", &["proto/build.rs"]),
    (
        "rand",
        &[
            "crates/bucket/src/keys.rs",
            "crates/storage/src/metadata/postgres/session.rs",
            "crates/storage/src/metadata/postgres/write.rs",
            "crates/storage/src/metadata/sqlite/open.rs",
            "crates/nameserver/src/nameserver/committer/starts.rs",
            "crates/nameserver/src/paths/timed_locks.rs",
            "dfs-server/src/api/http/archive/selections.rs",
            "dfs-server/src/auth/mod.rs",
            "dfs-server/src/app/server/connections.rs",
            "dfs-server/src/storeserver/reporter.rs",
            "dfs-server/src/storeserver/gossip.rs",
            "crates/client/src/cache/directory.rs",
            "crates/client/src/transport/mod.rs",
            "tests/sim/src/",
        ],
    ),
    ("rcgen", &["crates/tls/src/key.rs", "dfs-server/src/auth/authority.rs"]),
    (
        "rusqlite",
        &[
            "dfs-server/src/cluster/table.rs",
            "crates/storage/src/metadata/sqlite/",
            "crates/storage/src/objects/bucket/inventory.rs",
            "crates/storage/src/row_counts.rs",
            "crates/storage/src/tally.rs",
            "dfs-server/src/storeserver/replica_index",
            "dfs-server/src/storeserver/deletions.rs",
            "crates/client/src/cache/index.rs",
            "crates/cli/src/backup/history.rs",
            "proto/src/backup/delta.rs",
            "crates/sync/src/state/journal.rs",
            "crates/sync/src/state/journal/",
        ],
    ),
    (
        "rustls",
        &[
            "crates/bucket/src/s3/",
            "crates/tls/",
            "crates/storage/src/metadata/postgres/tls/",
            "dfs-server/src/auth/",
        ],
    ),
    ("sd_notify", &["dfs-server/src/app/server.rs", "dfs-fuse/src/lifecycle/daemon.rs"]),
    (
        "siphasher",
        &[
            "crates/client/src/content/tokens/mapped.rs",
            "crates/storage/src/metadata/logged/recovery.rs",
            "crates/storage/src/metadata/rows.rs",
            "dfs-server/src/maintenance/staging.rs",
            "crates/core/src/identity.rs",
            "dfs-server/src/storeserver/names.rs",
            "dfs-fuse/src/cache/location.rs",
            "crates/sync/src/sides/content.rs",
            "crates/sync/src/state/dir.rs",
            "crates/paths/src/xattrs.rs",
        ],
    ),
    ("strsim", &["dfs-fuse/src/options/"]),
    (
        "tonic",
        &[
            "proto/",
            "dfs-server/src/api/grpc/",
            "dfs-server/src/auth/draining.rs",
            "dfs-server/src/auth/channel.rs",
            "dfs-server/src/auth/acceptor.rs",
            "dfs-server/src/auth/peer.rs",
            "dfs-server/src/auth/owner.rs",
            "dfs-server/src/auth/standby.rs",
            "dfs-server/src/cluster/replica_map.rs",
            "dfs-server/src/app/server/connections.rs",
            "dfs-server/src/storeserver/peers.rs",
            "dfs-server/src/storeserver/reporter.rs",
            "crates/client/src/compat.rs",
            "crates/client/src/rpc/",
            "crates/client/src/session/",
            "crates/client/src/transport/",
            "crates/paths/src/client/",
            "tests/sim/src/network.rs",
        ],
    ),
    ("tokio_postgres", &["crates/storage/src/metadata/postgres/"]),
    ("turmoil", &["tests/sim/src/"]),
    ("zstd", &["crates/bucket/src/s3.rs"]),
    ("zookeeper_client", &["crates/oracle/"]),
    (
        "x509_parser",
        &[
            "crates/storage/src/metadata/postgres/tls/",
            "dfs-server/src/auth/authority.rs",
            "crates/tls/src/identity.rs",
            "crates/tls/src/verifier.rs",
        ],
    ),
];

/// Files that may use errno constants besides `crates/core/src/errno.rs`: they inspect the results
/// of local system calls, or send replies that the FUSE protocol prescribes.
const ERRNO_READERS: &[&str] = &[
    "crates/storage/src/datadir.rs",
    "crates/cli/src/txn/overlay/",
    "crates/client/src/cache/disk.rs",
    "dfs-fuse/src/attr/mod.rs",
    "dfs-fuse/src/driver/",
    "dfs-fuse/src/mount/mounting.rs",
    "dfs-fuse/src/notifier/sink.rs",
    "dfs-fuse/src/mount/remount.rs",
    "dfs-fuse/src/mount/unmount.rs",
];

/// Returns the path and code of each source file, without tests.
fn program() -> Vec<(String, String)> {
    let all = files(".rs");
    let tests: Vec<String> = source::test_files(&all).into_iter().map(str::to_owned).collect();
    all.into_iter()
        .filter(|file| !tests.contains(&file.path))
        .map(|file| (code(&source::without_tests(&file.text)), file.path))
        .map(|(code, path)| (path, code))
        .collect()
}

fn is_below(path: &str, owners: &[&str]) -> bool {
    owners.iter().any(|owner| path.starts_with(owner))
}

#[test]
fn owners_of_dependencies_are_kept() {
    let mut findings = Vec::new();
    for (path, code) in program() {
        for (at, word) in words(&code) {
            let Some((_, owners)) = OWNERS.iter().find(|o| o.0 == word) else { continue };
            let is_path = code[at + word.len()..].starts_with("::");
            if is_path && !is_below(&path, owners) {
                findings.push(format!("{path}:{}: {word}", line_of(&code, at)));
            }
        }
    }
    assert_none("a dependency may be used only by the files listed in OWNERS", findings);
}

#[test]
fn owners_all_use_what_they_own() {
    let program = program();
    for (name, owners) in OWNERS {
        for owner in *owners {
            let mut code = program.iter().filter(|(path, _)| path.starts_with(owner)).map(|f| &f.1);
            let used = code.any(|code| words(code).any(|(_, word)| word == *name));
            assert!(used, "{owner} does not use {name} any more: take it off the list");
        }
    }
}

#[test]
fn owners_of_errno_and_status_are_kept() {
    let mut findings = Vec::new();
    for (path, code) in program() {
        for (at, word) in words(&code) {
            let next = code[at + word.len()..].strip_prefix("::").unwrap_or_default();
            let constant = |c: &str| {
                c.len() > 2
                    && c.starts_with('E')
                    && c.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit())
            };
            let target = words(next).next().filter(|w| w.0 == 0).map_or("", |w| w.1);
            let errno = matches!(word, "libc" | "Errno") && constant(target);
            if errno && path != "crates/core/src/errno.rs" && !is_below(&path, ERRNO_READERS) {
                findings.push(format!("{path}:{}: {word}::{target}", line_of(&code, at)));
            }
            // Generated service signatures name the type. Only status.rs may construct or inspect
            // one.
            if word == "Status" && !target.is_empty() && path != "proto/src/status.rs" {
                findings.push(format!("{path}:{}: Status::{target}", line_of(&code, at)));
            }
        }
    }
    assert_none("errno values belong in errno.rs, and statuses in status.rs", findings);
}
