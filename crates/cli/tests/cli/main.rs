//! Tests of the `dfs` command as a user runs it.

mod attributes;
mod backup;
mod backup_generations;
mod backup_paths;
mod backup_recovery;
mod backup_safety;
mod certificates;
mod cluster;
mod coreutils;
mod direct;
mod files;
mod firewall;
mod hints;
mod insight;
mod link;
mod locks;
mod login;
mod manual;
mod mistakes;
mod recovered;
mod reference;
mod sync;
mod transfers;
mod waiting;
mod world;

use std::net::TcpListener;
use world::{Outcome, dfs, run};

#[test]
fn usage_error_is_one_line_and_exits_with_2() {
    for (line, start) in [
        ("lss", "dfs: unrecognized subcommand 'lss'\nhint: "),
        ("ls --wrong", "dfs: unexpected argument '--wrong' found\nhint: "),
        ("get a", "dfs: the following required arguments were not provided: <REMOTE>...\nhint: "),
        (
            "ls --server host:0",
            "dfs: --server 'host:0' has a wrong port '0': write a number from 1 to 65535\nhint: ",
        ),
    ] {
        let output = run(dfs().args(line.split(' ')));
        assert_eq!((output.code, output.stdout.as_str()), (2, ""), "{line}");
        assert!(output.stderr.starts_with(start), "{line}: {}", output.stderr);
        assert_eq!(output.stderr.lines().count(), 2, "{line}: {}", output.stderr);
    }
    let output = run(&mut dfs());
    assert!(output.code == 2 && output.stderr.contains("Usage: dfs"), "{output:?}");
}

#[test]
fn unreachable_server_is_reported_with_a_hint() {
    let free = dfs_fixtures::free_address();
    let output = run(dfs().args(["ls", "--server", &free.to_string()]));
    assert_eq!(output.code, 1);
    assert!(
        output.stderr.starts_with(&format!("dfs: server {free}: connection refused")),
        "{output:?}"
    );
    assert!(output.stderr.lines().nth(1).unwrap().starts_with("hint: "), "{output:?}");
    let output = run(dfs().env("DFS_SERVER", free.to_string()).arg("health"));
    assert!(output.code == 1 && output.stdout.starts_with("FAILED  server  "), "{output:?}");
}

#[test]
fn silent_server_times_out() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let output = run(dfs().args(["df", "--server", &address]));
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stderr.contains("server does not answer"), "{output:?}");
    silent.set_nonblocking(true).unwrap();
    assert_eq!(silent.incoming().map_while(Result::ok).count(), 1, "it waits only once");
}

/// mount.fuse(8) runs `dfs SOURCE DIR -o OPTIONS`.
#[test]
fn mount_arguments_are_passed_to_dfs_fuse() {
    let output: Outcome = run(dfs().args([":0", "/nonexistent", "-o", "rw"]));
    assert!(output.stderr.starts_with("dfs-fuse: source ':0' lacks a host"), "{output:?}");
}
