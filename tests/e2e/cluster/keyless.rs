//! Name servers without the `security` directory, in a cluster that requires authentication.

use super::Engines;
use dfs_tests::secured::administer;
use dfs_tests::server::free_address;
use dfs_tests::world::{self, World};
use dfs_tests::{postgresql, programs, shell};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);
const COMMAND_LIMIT: Duration = Duration::from_secs(30);

/// Starts a name server on a new data directory, and requires that it exits for lack of keys.
fn assert_refused(w: &World, engines: &Engines, subject: &str) {
    let mut command = Command::new(programs::ours("dfs-server"));
    command.args(["--role=name", &format!("--listen={}", free_address()), &engines.oracle()]);
    command.arg("--no-authentication");
    command.args(["--metadata", &engines.database, "--data"]).arg(w.dir().join("keyless"));
    let output = shell::output_within(COMMAND_LIMIT, command);
    let expected = format!("{subject} requires authentication, but");
    let is_explained = String::from_utf8_lossy(&output.stderr).contains(&expected);
    assert!(output.status.code() == Some(1) && is_explained, "{}", shell::describe(&output));
}

/// Like [`administer`], with the database as the last argument. Its name contains spaces.
fn administer_database(data: &Path, line: [&str; 2], engines: &Engines) {
    let mut command = Command::new(programs::ours("dfs-server"));
    command.args(line).arg(&engines.database).arg("--data").arg(data);
    let output = shell::output_within(COMMAND_LIMIT, command);
    assert!(output.status.success(), "{}", shell::describe(&output));
}

#[test]
fn regression_name_server_without_keys_neither_stands_by_nor_leads() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        administer(&w.dir().join("first"), "secure");
        let first = engines.name_server(w, "first").start();
        assert_refused(w, &engines, "the file system");
        first.stop();
        assert_refused(w, &engines, "the file system");
    });
}

#[test]
fn regression_name_server_without_keys_does_not_stand_by_for_an_earlier_release() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        administer(&w.dir().join("first"), "secure");
        let first = engines.name_server(w, "first").start();
        // A leader of an earlier release does not write this row.
        let delete = "DELETE FROM number WHERE name = 'authentication_required'";
        postgresql::sql(&engines.database, delete);
        assert_refused(w, &engines, &format!("the leader {}", first.source()));
    });
}

#[test]
fn regression_moved_metadata_still_requires_authentication() {
    world::run(LIMIT, |w| {
        let (engines, single) = (Engines::start(), w.dir().join("single"));
        w.server_builder().data(&single).start().stop();
        // No server has recorded the requirement, as in a restored backup of an earlier release.
        administer(&single, "secure");
        administer_database(&single, ["metadata", "--to"], &engines);
        assert_refused(w, &engines, "the file system");
    });
}
