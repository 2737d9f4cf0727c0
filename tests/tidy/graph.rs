//! Checks the dependencies between crates, and the purity of the core.

use crate::assert_none;
use crate::source::{code, files, line_of, read, words};

/// Each crate's directory, and the workspace crates that it may depend on.
const ALLOWED: &[(&str, &[&str])] = &[
    ("crates/core", &[]),
    ("proto", &["dfs-core"]),
    ("crates/threads", &[]),
    ("crates/private", &[]),
    ("crates/logs", &["dfs-core", "dfs-private"]),
    ("crates/metrics", &[]),
    ("crates/krb5", &["dfs-core"]),
    ("crates/oracle", &["dfs-core"]),
    ("crates/tls", &["dfs-core"]),
    ("crates/bucket", &["dfs-core", "dfs-proto", "dfs-threads", "dfs-tls"]),
    (
        "crates/storage",
        &["dfs-bucket", "dfs-core", "dfs-private", "dfs-proto", "dfs-threads", "dfs-tls"],
    ),
    ("crates/nameserver", &["dfs-core", "dfs-proto", "dfs-storage", "dfs-threads"]),
    (
        "dfs-server",
        &[
            "dfs-bucket",
            "dfs-core",
            "dfs-logs",
            "dfs-metrics",
            "dfs-nameserver",
            "dfs-oracle",
            "dfs-private",
            "dfs-proto",
            "dfs-storage",
            "dfs-threads",
            "dfs-tls",
        ],
    ),
    (
        "crates/client",
        &[
            "dfs-core",
            "dfs-metrics",
            "dfs-oracle",
            "dfs-private",
            "dfs-proto",
            "dfs-threads",
            "dfs-tls",
        ],
    ),
    (
        "dfs-fuse",
        &[
            "dfs-core",
            "dfs-client",
            "dfs-logs",
            "dfs-metrics",
            "dfs-private",
            "dfs-proto",
            "dfs-threads",
            "dfs-tls",
        ],
    ),
    ("crates/paths", &["dfs-client", "dfs-core", "dfs-proto", "dfs-threads"]),
    (
        "crates/sync",
        &["dfs-client", "dfs-core", "dfs-paths", "dfs-private", "dfs-proto", "dfs-threads"],
    ),
    (
        "crates/cli",
        &[
            "dfs-bucket",
            "dfs-client",
            "dfs-core",
            "dfs-paths",
            "dfs-private",
            "dfs-proto",
            "dfs-sync",
            "dfs-threads",
            "dfs-tls",
        ],
    ),
    ("crates/library", &["dfs-client", "dfs-core", "dfs-proto", "dfs-threads"]),
    ("dfs-pfs", &["dfs-library"]),
    ("dfs-python", &["dfs-library"]),
];

/// Crates that the core may use. Any other could introduce clocks, randomness or I/O.
const CORE_USES: &[&str] =
    &["bytes", "humantime", "jiff", "lru", "parse-size", "siphasher", "thiserror"];
const CORE_TESTS_USE: &[&str] = &["datadriven", "proptest"];

/// Modules of `std` that perform I/O. The core's clippy.toml also forbids individual functions.
const OUTSIDE: &[&str] = &["env", "fs", "io", "net", "process", "thread"];
/// Clocks, unspecified iteration order and blocking.
const FORBIDDEN: &[&str] = &[
    "Instant",
    "SystemTime",
    "HashMap",
    "HashSet",
    "RandomState",
    "Mutex",
    "RwLock",
    "Condvar",
    "mpsc",
    "async",
    "await",
];

#[test]
fn graph_of_crates_points_one_way() {
    let mut findings = Vec::new();
    for (directory, allowed) in ALLOWED {
        for name in dependencies(directory, "dependencies") {
            if name.starts_with("dfs-") && !allowed.contains(&name.as_str()) {
                findings.push(format!("{directory}/Cargo.toml: {name}"));
            }
        }
    }
    assert_none("core <- proto <- server, client; client <- fuse", findings);
}

#[test]
fn graph_core_is_pure() {
    assert_eq!(dependencies("crates/core", "dependencies"), CORE_USES);
    assert_eq!(dependencies("crates/core", "dev-dependencies"), CORE_TESTS_USE);
    let mut findings = Vec::new();
    for file in files(".rs").into_iter().filter(|f| f.path.starts_with("crates/core/src/")) {
        let code = code(&crate::source::without_tests(&file.text));
        if file.path.contains("/tests") {
            continue;
        }
        let leads_outside =
            |at: usize, word| code[..at].ends_with("std::") && OUTSIDE.contains(&word);
        for (at, word) in
            words(&code).filter(|(at, word)| FORBIDDEN.contains(word) || leads_outside(*at, word))
        {
            findings.push(format!("{}:{}: {word}", file.path, line_of(&code, at)));
        }
    }
    assert_none("the core must not use clocks, randomness, threads, files or sockets", findings);
}

/// The names in one table of a crate's manifest, in order.
fn dependencies(directory: &str, table: &str) -> Vec<String> {
    let text = read(&format!("{directory}/Cargo.toml"));
    let lines = text.lines().skip_while(|l| *l != format!("[{table}]")).skip(1);
    let entries = lines.take_while(|l| !l.starts_with('['));
    entries.filter_map(|l| l.split_once(['.', ' ', '='])).map(|(name, _)| name.to_owned()).collect()
}
