//! A working directory follows a rename although its mount has lost the promises on its path.

use dfs_tests::shell::Running;
use dfs_tests::{wait, world};
use std::fs;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(30);

#[test]
fn regression_working_directory_follows_renames_after_a_server_restart() {
    world::run(6 * LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        // A mount that has created the directories would learn of the moves through its delegation.
        fs::create_dir_all(b.at("up/mid/in")).unwrap();
        fs::File::open(b.path()).unwrap().sync_all().unwrap();
        let mut command = Command::new("sleep");
        command.arg("1000").current_dir(a.at("up/mid/in"));
        let program = Running::start(command);
        server.stop();
        server.start();
        // The first rename usually precedes the new promises, and the others rely on them.
        for (from, to, now) in [
            ("up/mid", "up/new", "up/new/in"),
            ("up", "top", "top/new/in"),
            ("top/new/in", "out", "out"),
        ] {
            fs::rename(b.at(from), b.at(to)).unwrap();
            wait::until_true(LIMIT, now, || program.work_dir() == a.at(now));
        }
    });
}
