//! `scripts/test` reports what the tests did. Shell scripts replace cargo and the test binary.

use dfs_tests::{programs, shell};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);

/// Lists the tests in `TESTS`, which behave as their names say. One that passes leaves a directory
/// that its owner cannot read, which must not fail the run.
const TEST_BINARY: &str = r#"case "$*" in
    *--ignored) echo 'ignored: test' ;;
    --exact*) echo 'test ignored ... ignored, slow'; echo "test $MARKED ... ignored, requires root" ;;
    --list*) for name in $TESTS ignored; do echo "$name: test"; done ;;
    pass*) mkdir -p "$TMPDIR/$1/sealed/child" && chmod 0 "$TMPDIR/$1/sealed" ;;
    crash*) kill -ABRT $$ ;;
    skip*) echo "$1: requires vim (apt install vim)" >>"$DFS_SKIP_LOG"; echo panicked; exit 101 ;;
    service*) [ -z "$DFS_WITHOUT_SERVICES" ] ||
        { echo "$1: requires scripts/test --all" >>"$DFS_SKIP_LOG"; exit 101; } ;;
    *) echo "the reason of $1"; exit 101 ;;
esac"#;

/// Reports the test binary, or runs `STEPS` as the `cargo test` of a suite in scripts/suite.
const CARGO: &str = r#"status=0
case "$*" in
    build*) ;;
    *--no-run*) [ -n "$TESTS" ] || { echo 'does not compile' >&2; exit 101; }
        printf '{"executable":"%s/tests","profile":{"test":true},"target":{"kind":["lib"]},' "${0%/*}"
        echo '"package_id":"path+file:///stub#stub@0.1.0","manifest_path":"/Cargo.toml"}' ;;
    *) eval "$STEPS" ;;
esac
exit $status"#;

const PASS: &str = "echo 'test result: ok. 3 passed; 0 failed; 1 ignored'";
const FAIL: &str = "echo 'test result: FAILED. 2 passed; 1 failed; 0 ignored'
    echo 'error: test failed, to rerun pass `--lib`'; status=101";
const CRASH: &str = "echo 'error: test failed, to rerun pass `--lib`'; status=101";
const SKIP: &str = "echo 'some_test: requires ZooKeeper' >>\"$DFS_SKIP_LOG\"";

/// Another process writes the file: a script cannot run while a child of this one has it open.
fn write_script(path: &Path, text: &str) {
    let mut command = Command::new("sh");
    command.args(["-c", r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod 755 "$0""#]);
    assert!(command.arg(path).arg(text).status().unwrap().success());
}

/// The exit code and the output of `scripts/test`.
fn run(arguments: &[&str], variables: &[(&str, &str)], ci: bool) -> (i32, String) {
    dfs_fixtures::require_program("python3");
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("debug")).unwrap();
    for (name, text) in [
        ("cargo", CARGO),
        ("rustc", "echo rustc 1.999.0"),
        ("tests", TEST_BINARY),
        ("apt-get", "exit 1"),
        ("debug/dfs-sim", "exit 0"),
    ] {
        write_script(&dir.path().join(name), text);
    }
    let mut command = Command::new(programs::workspace().join("scripts/test"));
    command.args(arguments).envs(variables.iter().copied()).env("CI", ci.to_string());
    command.env("DFS_TEST_DIR", dir.path()).env("CARGO_TARGET_DIR", dir.path());
    command.env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap()));
    command.env_remove("DFS_WITHOUT_SERVICES");
    let output = shell::output_within(LIMIT, command);
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn assert_outcome((status, output): &(i32, String), code: i32, line: &str) {
    assert_eq!((*status, output.lines().last()), (code, Some(line)), "{output}");
}

#[test]
fn failures_crashes_and_skips_are_counted() {
    for (tests, ci, code, line) in [
        ("pass1 pass2", true, 0, "2 passed, 0 failed, 0 skipped"),
        ("pass fail", false, 1, "1 passed, 1 failed, 0 skipped"),
        ("crash pass", false, 1, "1 passed, 1 failed, 0 skipped"),
        ("", false, 1, "0 passed, 1 failed, 0 skipped"),
        ("skip pass", false, 0, "1 passed, 0 failed, 1 skipped"),
        ("skip pass", true, 1, "1 passed, 0 failed, 1 skipped"),
        ("skip crash fail", false, 1, "0 passed, 2 failed, 1 skipped"),
    ] {
        assert_outcome(&run(&["unit"], &[("TESTS", tests)], ci), code, line);
    }
}

#[test]
fn suites_that_run_as_one_job_are_counted_from_their_output() {
    for (steps, ci, code, line) in [
        (&[PASS][..], true, 0, "3 passed, 0 failed, 0 skipped"),
        (&[PASS, FAIL], false, 1, "5 passed, 1 failed, 0 skipped"),
        (&[CRASH, PASS], false, 1, "3 passed, 1 failed, 0 skipped"),
        (&["status=101"], false, 1, "0 passed, 1 failed, 0 skipped"),
        (&[SKIP, FAIL], false, 0, "2 passed, 0 failed, 1 skipped"),
        (&[SKIP, FAIL], true, 1, "2 passed, 0 failed, 1 skipped"),
        (&[SKIP, FAIL, CRASH], false, 1, "2 passed, 1 failed, 1 skipped"),
        (&[SKIP, FAIL, FAIL], false, 1, "4 passed, 1 failed, 1 skipped"),
        (
            &["echo '4 passed, 2 failed in 0.1s'; status=1"],
            false,
            1,
            "4 passed, 2 failed, 0 skipped",
        ),
        (
            &["echo 'SKIPPED [1] a.py:7: requires Java'; echo '4 passed, 1 skipped in 0.1s'"],
            true,
            1,
            "4 passed, 0 failed, 1 skipped",
        ),
    ] {
        assert_outcome(&run(&["fmt"], &[("STEPS", &steps.join("\n"))], ci), code, line);
    }
}

#[test]
fn output_explains_failures_and_names_skipped_tests() {
    let (_, output) = run(&["unit"], &[("TESTS", "fail skip")], false);
    assert!(output.contains("FAILED stub fail\n"), "{output}");
    assert!(output.contains("the reason of fail\n"), "{output}");
    assert!(output.contains("requires vim (apt install vim):\n  stub skip\n"), "{output}");
    assert!(!output.contains("FAILED stub skip") && !output.contains("panicked"), "{output}");
}

#[test]
fn only_the_default_run_leaves_out_tests_with_services() {
    let tests = &[("TESTS", "pass service")];
    let (status, output) = run(&[], tests, true);
    let unit = output.lines().find_map(|line| line.strip_prefix("unit ")).unwrap_or_default();
    assert_eq!((status, Vec::from_iter(unit.split_whitespace())), (0, vec!["1", "0", "0"]));
    assert!(output.contains("`scripts/test --all` also runs"), "{output}");
    for selection in [&["unit"][..], &["-k", "stub"]] {
        assert_outcome(&run(selection, tests, true), 0, "2 passed, 0 failed, 0 skipped");
    }
}

#[test]
fn ignored_test_runs_only_if_its_reason_is_a_prerequisite() {
    let (status, output) = run(&["unit"], &[("TESTS", "pass"), ("MARKED", "fail")], true);
    assert!(output.contains("FAILED stub fail\n"), "{output}");
    assert_outcome(&(status, output), 1, "1 passed, 1 failed, 0 skipped");
}

#[test]
fn selection_of_nothing_is_an_error() {
    assert_eq!(run(&["unit", "-k", "nothing"], &[("TESTS", "pass")], false).0, 1);
    assert_eq!(run(&["nothing"], &[("TESTS", "pass")], false).0, 2);
}
