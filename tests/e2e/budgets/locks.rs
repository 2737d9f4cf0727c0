//! The calls of repeated locks and of SQLite, while one mount uses the file.

use super::LIMIT;
use dfs_fixtures::require_program;
use dfs_tests::{budget, shell, world};
use std::time::Instant;

/// The calls that obtain and return a right: two locks, an unlock and the return.
const PER_RIGHT: u64 = 4;
/// The calls that open, create and remove files around a job.
const SETUP: u64 = 25;

fn inserts(mode: &str) -> String {
    let rows = "seq -f 'insert into t values(%g);' 50";
    format!(
        "(echo 'pragma journal_mode={mode}; create table t(x);'; {rows}) | sqlite3 -bail {mode}.db"
    )
}

#[test]
fn budget_locks_of_one_mount_cost_no_calls() {
    world::run(LIMIT, |w| {
        require_program("sqlite3");
        let server = w.server();
        let mount = w.mount(&server, "a");
        let flocks = "exec 9>state; for i in $(seq 50); do flock 9; flock -u 9; done";
        let selects = "seq -f 'select x from t where x=%g;' 50 | sqlite3 -bail delete.db";
        for (name, script, calls_each) in [
            ("flock", flocks.to_owned(), 0),
            ("sqlite-journal", inserts("delete"), 7),
            ("sqlite-wal", inserts("wal"), 3),
            ("sqlite-select", selects.to_owned(), 0),
        ] {
            let begun = Instant::now();
            let (_, calls) = budget::of(&server, || shell::script(LIMIT, mount.path(), &script));
            // Each of two files can lose its right once per second, if the machine stalls. The rights of
            // earlier jobs also end meanwhile.
            let lock_calls_max = 2 * PER_RIGHT * (begun.elapsed().as_secs() + 2);
            let lock_calls: u64 =
                ["lock", "unlock", "testlock"].iter().filter_map(|op| calls.get(*op)).sum();
            assert!(lock_calls <= lock_calls_max, "{name}: {calls:?}");
            let others = budget::total(&calls) - lock_calls;
            assert!(others <= 50 * calls_each + SETUP, "{name}: {calls:?}");
            w.say(format!("{name}, 50 times: {calls:?}"));
        }
    });
}
