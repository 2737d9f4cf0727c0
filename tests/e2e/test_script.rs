//! `scripts/test` reports what cargo reported. Cargo is replaced by a shell script here.

use dfs_tests::{programs, shell};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

const PASS: &str = "echo 'test result: ok. 3 passed; 0 failed; 1 ignored'";
const FAIL: &str = "echo 'test result: FAILED. 2 passed; 1 failed; 0 ignored'
    echo 'error: test failed, to rerun pass `--lib`'; status=101";
const CRASH: &str = "echo 'error: test failed, to rerun pass `--lib`'; status=101";
const SKIP: &str = "echo 'some_test: requires ZooKeeper' >>\"$DFS_SKIP_LOG\"";

/// The exit code and last line of `scripts/test unit`, if `cargo test` runs `steps`.
fn outcome(steps: &[&str], ci: bool) -> (i32, String) {
    let dir = tempfile::tempdir().unwrap();
    let cargo =
        format!("status=0\n[ \"$1\" = test ] || exit 0\n{}\nexit $status", steps.join("\n"));
    for (name, text) in [("cargo", cargo.as_str()), ("apt-get", "exit 1")] {
        fs::write(dir.path().join(name), format!("#!/bin/sh\n{text}\n")).unwrap();
        fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut command = Command::new(programs::workspace().join("scripts/test"));
    command.arg("unit").env("CI", ci.to_string()).env("DFS_TEST_DIR", dir.path());
    command.env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap()));
    let output = shell::output_within(Duration::from_secs(60), command);
    let last = String::from_utf8_lossy(&output.stdout).lines().last().map(str::to_owned);
    (output.status.code().unwrap(), last.unwrap_or_else(|| shell::describe(&output)))
}

#[test]
fn failures_crashes_and_skips_are_counted() {
    // In a process of its own: a script cannot run while another test's child has it open.
    dfs_tests::world::run(Duration::from_secs(300), |_| {
        for (steps, ci, code, line) in [
            (&[PASS][..], true, 0, "3 passed, 0 failed, 0 skipped"),
            (&[PASS, FAIL], false, 1, "5 passed, 1 failed, 0 skipped"),
            (&[CRASH, PASS], false, 1, "3 passed, 1 failed, 0 skipped"),
            (&["status=101"], false, 1, "0 passed, 1 failed, 0 skipped"),
            (&[SKIP, FAIL], false, 0, "2 passed, 0 failed, 1 skipped"),
            (&[SKIP, FAIL], true, 1, "2 passed, 0 failed, 1 skipped"),
            (&[SKIP, FAIL, CRASH], false, 1, "2 passed, 1 failed, 1 skipped"),
            (&[SKIP, FAIL, FAIL], false, 1, "4 passed, 1 failed, 1 skipped"),
        ] {
            assert_eq!(outcome(steps, ci), (code, line.to_owned()), "{steps:?}, CI={ci}");
        }
    });
}
