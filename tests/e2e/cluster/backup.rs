//! Backups of a cluster whose metadata is in PostgreSQL.

use super::{LIMIT, check, store, write};
use dfs_tests::server::Server;
use dfs_tests::{postgresql, programs, shell, wait, world};
use std::path::Path;
use std::process::{Command, Output};

fn dfs(dir: &Path, server: &Server, line: &str) -> Output {
    let mut command = Command::new(programs::ours("dfs"));
    command.args(line.split_whitespace()).current_dir(dir);
    command.env("DFS_SERVER", server.address().to_string());
    shell::output_within(LIMIT, command)
}

#[test]
fn backup_with_postgresql_restores_into_a_new_database_and_continues() {
    world::run(LIMIT, |w| {
        let postgresql = postgresql::Server::start();
        let name_server = |name: &str, database: &str| {
            let builder = w.server_builder().data(&w.dir().join(name)).arg("--role=name");
            builder.arg(format!("--metadata={database}")).start()
        };
        let succeeds = |server: &Server, line: &str| {
            let output = dfs(w.dir(), server, line);
            assert!(output.status.success(), "{line}: {}", shell::describe(&output));
        };
        let await_health = |server: &Server| {
            let is_healthy = || dfs(w.dir(), server, "health --json").status.success();
            wait::until_true(LIMIT / 4, "a healthy cluster", is_healthy);
        };
        let old = name_server("old", &postgresql.database());
        let _old_store = store(w, &old, "store");
        await_health(&old);
        write(&w.mount(&old, "a"), "files", 1);
        succeeds(&old, "backup bk");
        let update = String::from_utf8(dfs(w.dir(), &old, "backup bk").stdout).unwrap();
        let (new, unit) = update.split_once(", ").unwrap().1.split_once(' ').unwrap();
        let is_small = unit.starts_with("KiB") && new.parse::<f64>().unwrap() < 8.0;
        assert!(unit.starts_with("B ") || is_small, "{update}");
        for line in ["scrub", "backup bk", "backup --verify bk", "restore bk restored"] {
            succeeds(&old, line);
        }
        let database = postgresql.database();
        let mut transfer = Command::new(programs::ours("dfs-server"));
        transfer.args(["metadata", "--data", "restored", "--to", &database]).current_dir(w.dir());
        let output = shell::output_within(LIMIT, transfer);
        assert!(output.status.success(), "{}", shell::describe(&output));
        let new = name_server("new", &database);
        let _new_store = store(w, &new, "restored");
        await_health(&new);
        check(&w.mount(&new, "b"), "files", 1);
        succeeds(&new, "scrub");
        succeeds(&new, "backup bk");
        // The two clusters are now on different branches of one history.
        assert_eq!(dfs(w.dir(), &old, "backup bk").status.code(), Some(1));
    });
}
