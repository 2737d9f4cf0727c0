//! Every large dependency has one owner, and so has each choice of an errno and of a
//! transport status.

use crate::assert_none;
use crate::source::{self, code, files, line_of, words};

/// A crate and the files that may name it, as beginnings of paths. Tests may name any.
const OWNERS: &[(&str, &[&str])] = &[
    ("anyhow", &["dfs-server/src/server.rs", "dfs-server/src/server/"]),
    (
        "axum",
        &["dfs-server/src/http/", "dfs-server/src/rpc/bounded.rs", "dfs-server/src/rpc/gate.rs"],
    ),
    ("fuser", &["dfs-fuse/src/"]),
    ("globset", &["dfs-server/src/paths/list.rs"]),
    ("http_body", &["proto/src/bulk/receiving.rs", "proto/src/bulk/sending.rs"]),
    (
        "hyper_util",
        &[
            "crates/client/src/transport/channel.rs",
            "crates/client/src/transport/connector.rs",
            "dfs-server/src/http/serving.rs",
            "dfs-server/src/security/channel.rs",
            "tests/sim/src/network.rs",
        ],
    ),
    (
        "lexopt",
        &[
            "dfs-server/src/cli.rs",
            "dfs-server/src/security/command.rs",
            "dfs-fuse/src/cli.rs",
            "tests/sim/src/cli.rs",
        ],
    ),
    // Constants of system calls that `nix` and `fuser` have no name for.
    (
        "libc",
        &[
            "crates/client/src/cache/alone.rs",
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
            "crates/client/src/cache/mod.rs",
            "crates/client/src/metadata/cache.rs",
            "crates/client/src/metadata/places.rs",
            "crates/client/src/metadata/prefetch.rs",
            "crates/client/src/content/read/prefetch.rs",
            "crates/client/src/content/file/pages.rs",
            "crates/library/src/memory.rs",
            "dfs-server/src/filestore/once.rs",
            "dfs-server/src/http/sessions.rs",
            "dfs-server/src/metastore/recent.rs",
            "dfs-server/src/nameserver/lookups.rs",
            "dfs-server/src/paths/fetched.rs",
        ],
    ),
    ("mimalloc", &["dfs-server/src/main.rs", "dfs-fuse/src/main.rs"]),
    (
        "nix",
        &[
            "dfs-server/src/cli.rs",
            "dfs-server/src/clock.rs",
            "dfs-server/src/datadir.rs",
            "dfs-server/src/disk/mod.rs",
            "dfs-server/src/main.rs",
            "dfs-server/src/metastore/postgres/password.rs",
            "dfs-server/src/security/machine.rs",
            "dfs-server/src/security/news.rs",
            "crates/client/src/cache/",
            "crates/client/src/clock.rs",
            "dfs-fuse/src/",
            "crates/cli/src/local.rs",
            "crates/cli/src/txn/private.rs",
            "crates/cli/src/sync/eyes.rs",
            "crates/cli/src/sync/host.rs",
            "crates/cli/src/sync/place.rs",
            "crates/cli/src/sync/submounts.rs",
            "crates/krb5/src/main.rs",
            "crates/library/src/client.rs",
            "dfs-pfs/src/lib.rs",
            "dfs-python/src/exit.rs",
            "tests/sim/src/disk.rs",
            "tests/sim/src/machine.rs",
            "tests/sim/src/sync/",
        ],
    ),
    ("pin_project_lite", &["crates/client/src/interrupt.rs"]),
    ("prometheus_client", &["dfs-server/src/metrics"]),
    // Beside the wire: what the metadata store and a client's list of new files keep are
    // protocol-buffer messages.
    (
        "prost",
        &[
            "proto/src/bulk/mod.rs",
            "proto/src/bulk/receiving.rs",
            "proto/src/bulk/sending.rs",
            "proto/src/mount.rs",
            "crates/client/src/pending/creates/journal.rs",
            "crates/client/src/rpc/transaction.rs",
            "crates/client/src/session/reclaim.rs",
            "crates/client/src/transport/verbs.rs",
            "dfs-server/src/nameserver/listings.rs",
            "dfs-server/src/nameserver/outbox.rs",
            "dfs-server/src/rpc/paths.rs",
            "dfs-server/src/metastore/codec/",
            "dfs-server/src/metastore/postgres/",
            "dfs-server/src/nameserver/op/outcome.rs",
            "dfs-server/src/stores/gossip.rs",
        ],
    ),
    ("protox", &["proto/build.rs"]),
    (
        "rand",
        &[
            "dfs-server/src/metastore/postgres/write.rs",
            "dfs-server/src/metastore/sqlite/open.rs",
            "dfs-server/src/paths/locks.rs",
            "dfs-server/src/security/mod.rs",
            "dfs-server/src/server/connections.rs",
            "dfs-server/src/stores/reporter.rs",
            "dfs-server/src/stores/gossip.rs",
            "crates/client/src/cache/folder.rs",
            "crates/client/src/transport/mod.rs",
            "tests/sim/src/",
        ],
    ),
    ("rcgen", &["crates/tls/src/key.rs", "dfs-server/src/security/authority.rs"]),
    (
        "rusqlite",
        &[
            "dfs-server/src/cluster/table.rs",
            "dfs-server/src/metastore/sqlite/",
            "dfs-server/src/stores/copies.rs",
            "dfs-server/src/stores/deletions.rs",
            "crates/client/src/cache/index.rs",
            "crates/cli/src/backup/history.rs",
            "crates/cli/src/sync/journal.rs",
        ],
    ),
    (
        "rustls",
        &["crates/tls/", "dfs-server/src/metastore/postgres/tls/", "dfs-server/src/security/"],
    ),
    ("sd_notify", &["dfs-server/src/server.rs", "dfs-fuse/src/daemon.rs"]),
    (
        "siphasher",
        &[
            "dfs-server/src/metastore/logged/recovery.rs",
            "dfs-server/src/metastore/rows.rs",
            "crates/core/src/identity.rs",
            "dfs-server/src/stores/names.rs",
            "dfs-fuse/src/place.rs",
            "crates/cli/src/sync/content.rs",
            "crates/cli/src/sync/home.rs",
            "crates/cli/src/xattrs.rs",
        ],
    ),
    ("strsim", &["dfs-fuse/src/options/"]),
    (
        "tonic",
        &[
            "proto/",
            "dfs-server/src/rpc/",
            "dfs-server/src/lasting.rs",
            "dfs-server/src/security/channel.rs",
            "dfs-server/src/security/door.rs",
            "dfs-server/src/security/peer.rs",
            "dfs-server/src/server/connections.rs",
            "dfs-server/src/stores/peers.rs",
            "dfs-server/src/stores/reporter.rs",
            "crates/client/src/rpc/",
            "crates/client/src/session/",
            "crates/client/src/transport/",
            "crates/cli/src/client/",
            "tests/sim/src/network.rs",
        ],
    ),
    ("tokio_postgres", &["dfs-server/src/metastore/postgres/"]),
    ("turmoil", &["tests/sim/src/"]),
    ("zookeeper_client", &["crates/oracle/"]),
    (
        "x509_parser",
        &[
            "dfs-server/src/metastore/postgres/tls/",
            "dfs-server/src/security/authority.rs",
            "crates/tls/src/identity.rs",
        ],
    ),
];

/// Where errno constants may stand outside `crates/core/src/errno.rs`: what the program's own system
/// calls gave, and answers that the kernel's FUSE protocol itself fixes.
const ERRNO_READERS: &[&str] = &[
    "dfs-server/src/datadir.rs",
    "crates/client/src/cache/disk.rs",
    "dfs-fuse/src/attr.rs",
    "dfs-fuse/src/driver/",
    "dfs-fuse/src/mounting.rs",
    "dfs-fuse/src/notifier/sink.rs",
    "dfs-fuse/src/remount.rs",
    "dfs-fuse/src/unmount.rs",
];

/// Program code, tests taken out: path and code.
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
    assert_none("a dependency is named by its owners only", findings);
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
            // A signature of a generated service names the type; making and reading one is the home's.
            if word == "Status" && !target.is_empty() && path != "proto/src/status.rs" {
                findings.push(format!("{path}:{}: Status::{target}", line_of(&code, at)));
            }
        }
    }
    assert_none("errno is chosen in errno.rs, a status made in status.rs", findings);
}
