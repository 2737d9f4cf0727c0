//! A laptop sleeps or is cut off with a database open, and another machine uses the database.

use super::LIMIT;
use super::holders::Program;
use dfs_tests::mount::Mount;
use dfs_tests::relay::Relay;
use dfs_tests::world::World;
use dfs_tests::{programs, world};
use std::fs;
use std::process::Command;

/// Opens the database, as soon as its lock is free.
fn open(w: &World, kind: &str, mount: &Mount) -> Program {
    let script = programs::workspace().join("tests/e2e/lost_locks/database.py");
    let mut program =
        Program::start(w, Command::new("python3").arg(script).arg(kind).arg(mount.at("db")));
    assert_eq!(program.answer(), "open");
    program
}

/// During a partition, the former holder is in the middle of a commit.
fn survives_outages(kind: &'static str) {
    dfs_fixtures::require_program("python3");
    for sleeps in [true, false] {
        world::run(LIMIT, move |w| {
            let server = w.server_builder().short_session().start();
            let relay = Relay::to(server.address());
            let builder = w.mount_builder(&server, "a").source(relay.address().to_string());
            let (a, b) = (builder.start(), w.mount(&server, "b"));
            fs::create_dir(a.at("db")).unwrap();
            let mut former = open(w, kind, &a);
            assert_eq!(former.ask("before"), "saved");
            let mut editor = Program::editor(w, &a.at("db/notes"));
            if sleeps {
                // DuckDB then has no log open, and creates one at its next commit.
                assert_eq!(former.ask("compact"), "saved");
                a.daemon().stop();
            } else {
                relay.cut();
                former.send("during");
            }
            let mut next = open(w, kind, &b);
            for change in ["elsewhere-1", "compact", "elsewhere-2"] {
                assert_eq!(next.ask(change), "saved");
            }
            next.end();
            if sleeps {
                a.daemon().resume();
            } else {
                relay.silence();
                assert_ne!(former.answer(), "saved");
            }
            // SQLite can get `SIGBUS` in WAL mode, and Debian's RocksDB asserts that its log works.
            assert_ne!(former.ask("after"), "saved");
            former.ask("compact");
            assert_eq!(editor.ask("save"), "saved");
            editor.end();
            assert_eq!(fs::read(b.at("db/notes")).unwrap(), b"new");
            fs::write(a.at("db/notes.new"), "final").unwrap();
            fs::rename(a.at("db/notes.new"), a.at("db/notes")).unwrap();
            former.end();
            let mut again = open(w, kind, &a);
            assert_eq!(again.ask("reopened"), "saved");
            again.end();
            let mut reader = open(w, kind, &b);
            assert_eq!(reader.ask("list"), "before elsewhere-1 elsewhere-2 reopened");
            reader.end();
            assert_eq!(fs::read(b.at("db/notes")).unwrap(), b"final");
        });
    }
}

#[test]
fn sqlite_survives_an_outage_of_its_holder() {
    survives_outages("sqlite");
}

#[test]
fn sqlite_in_wal_mode_survives_an_outage_of_its_holder() {
    survives_outages("sqlite-wal");
}

#[test]
fn regression_rocksdb_survives_an_outage_of_its_holder() {
    dfs_fixtures::require_program("ldb");
    survives_outages("rocksdb");
}

#[test]
fn regression_leveldb_survives_an_outage_of_its_holder() {
    let is_installed = std::path::Path::new("/usr/share/doc/libleveldb1d").exists();
    dfs_fixtures::require(is_installed, "LevelDB (apt install libleveldb1d)");
    survives_outages("leveldb");
}

#[test]
fn regression_duckdb_survives_an_outage_of_its_holder() {
    let is_installed = Command::new("duckdb").arg("-version").output().is_ok();
    dfs_fixtures::require(is_installed, "DuckDB (scripts/test --long installs it with micromamba)");
    survives_outages("duckdb");
}
