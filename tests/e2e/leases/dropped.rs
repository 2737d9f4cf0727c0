//! What an administrator sees of a client's unsaved data, and does about a dead client.

use dfs_tests::server::Server;
use dfs_tests::shell::Running;
use dfs_tests::{programs, shell, sys, wait, world};
use nix::libc;
use std::fs;
use std::os::unix::fs::FileExt;
use std::process::{Command, Output};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);

fn dfs(server: &Server, arguments: &str) -> Output {
    let mut command = Command::new(programs::ours("dfs"));
    let mut words = arguments.split(' ');
    command.args(words.next()).args(["--server", &server.source()]).args(words);
    shell::output_within(LIMIT, command)
}

fn printed(server: &Server, arguments: &str) -> String {
    let output = dfs(server, arguments);
    assert!(!output.stdout.is_empty(), "{}", shell::describe(&output));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn dropped_client_releases_its_locks_and_removed_files() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let a = w.mount(&server, "a");
        fs::write(a.at("f"), "data").unwrap();
        // A child of this process would wait for the stopped daemon to close its copy of the file.
        let mut program = Command::new("sh");
        program.args(["-c", "exec 3<>f; flock 3; read line; echo late >&3"]).current_dir(a.path());
        let mut program = Running::start_with_input(program);
        wait::until_true(LIMIT, "the lock", || printed(&server, "locks").contains("mnt-a"));
        assert!(dfs(&server, "rm /f").status.success());
        assert!(dfs(&server, "trash purge /").status.success());
        let inodes = || {
            printed(&server, "status").lines().find(|it| it.contains("inodes")).map(String::from)
        };
        let (held, list) = (inodes().unwrap(), printed(&server, "clients"));
        let line = list.lines().find(|line| line.contains("mnt-a")).unwrap();
        let command = format!("clients drop {}", line.split_whitespace().next().unwrap());
        assert_eq!(dfs(&server, &command).status.code(), Some(1), "it is connected");
        a.daemon().stop();
        wait::until_true(LIMIT, "a lapse", || printed(&server, "clients").contains("courtesy"));
        assert!(printed(&server, "locks").contains("mnt-a"));
        assert_eq!(inodes().unwrap(), held, "the lapse alone frees nothing");
        assert!(printed(&server, &command).contains("mnt-a"));
        assert!(!printed(&server, "locks").contains("mnt-a"));
        wait::until_true(LIMIT, "the file is freed", || inodes().unwrap() != held);
        assert_eq!(dfs(&server, &command).status.code(), Some(1), "it is gone");
        a.daemon().resume();
        fs::write(a.at("later"), "works").unwrap();
        program.input("\n");
        assert!(!program.end_within(LIMIT).success(), "it has lost its lock");
    });
}

#[test]
fn regression_server_reports_the_recovery_area_of_a_mount() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts_with_short_sessions();
        fs::write(a.at("f"), "base").unwrap();
        let file = sys::open(&a.at("f"), libc::O_WRONLY).unwrap();
        file.write_all_at(b"late", 0).unwrap();
        a.daemon().stop();
        fs::write(b.at("f"), "other").unwrap();
        a.daemon().resume();
        file.sync_all().unwrap_err();
        let warns = || printed(&server, "health").contains("1 file on 1 mount could not be saved");
        wait::until_true(LIMIT, "a warning", warns);
        assert!(printed(&server, "clients").contains("1 in its recovery area"));
        shell::script(LIMIT, a.cache(), "rm recovered/*");
        wait::until_true(LIMIT, "the end of the warning", || !warns());
    });
}
