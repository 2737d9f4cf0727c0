//! The `dfs` command as its users meet it.

mod attributes;
mod backup;
mod backup_safety;
mod certificates;
mod cluster;
mod coreutils;
mod files;
mod insight;
mod locks;
mod login;
mod manual;
mod mistakes;
mod recovered;
mod sync;
mod world;

use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};
use world::{Said, dfs, run};

/// All that the help lists.
fn commands() -> Vec<String> {
    let help = run(dfs().arg("--help")).stdout;
    let listed = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    listed.map_while(|line| Some(line.split_whitespace().next()?.to_owned())).collect()
}

/// What the program says of itself is read by people: a change of it is to be seen in a review.
/// `DFS_WRITE_HELP=1` writes the file anew.
#[test]
fn help_is_that_of_the_snapshot() {
    let mut help = run(dfs().arg("--help")).stdout;
    for command in commands() {
        help += &format!("\n$ dfs {command} --help\n");
        help += &run(dfs().args([&command, "--help"])).stdout;
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/help.txt");
    if std::env::var_os("DFS_WRITE_HELP").is_some() {
        std::fs::write(&path, &help).unwrap();
    }
    let known = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        help == known,
        "the help has changed: see it with DFS_WRITE_HELP=1 and git diff\n{help}"
    );
}

#[test]
fn wrong_use_is_one_line_and_ends_with_2() {
    for (line, start) in [
        ("lss", "dfs: unrecognized subcommand 'lss'\nhint: "),
        ("ls --wrong", "dfs: unexpected argument '--wrong' found\nhint: "),
        ("get a", "dfs: the following required arguments were not provided: <REMOTE>...\nhint: "),
        (
            "ls --server host:0",
            "dfs: --server 'host:0' has a wrong port '0': write a number from 1 to 65535\nhint: ",
        ),
    ] {
        let said = run(dfs().args(line.split(' ')));
        assert_eq!((said.code, said.stdout.as_str()), (2, ""), "{line}");
        assert!(said.stderr.starts_with(start), "{line}: {}", said.stderr);
        assert_eq!(said.stderr.lines().count(), 2, "{line}: {}", said.stderr);
    }
    let said = run(&mut dfs());
    assert!(said.code == 2 && said.stderr.contains("Usage: dfs"), "{said:?}");
}

#[test]
fn server_that_is_not_there_is_named_with_what_to_do() {
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let said = run(dfs().args(["ls", "--server", &free.to_string()]));
    assert_eq!(said.code, 1);
    assert!(
        said.stderr.starts_with(&format!("dfs: server {free}: connection refused")),
        "{said:?}"
    );
    assert!(said.stderr.lines().nth(1).unwrap().starts_with("hint: "), "{said:?}");
    let said = run(dfs().env("DFS_SERVER", free.to_string()).arg("health"));
    assert!(said.code == 1 && said.stdout.starts_with("FAILED  server  "), "{said:?}");
}

#[test]
fn server_that_is_silent_holds_nobody() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let started = Instant::now();
    let said = run(dfs().args(["df", "--server", &address]));
    assert_eq!(said.code, 1, "{said:?}");
    assert!(started.elapsed() < Duration::from_secs(20), "{:?}", started.elapsed());
}

/// mount.fuse(8) runs `dfs SOURCE DIR -o OPTIONS`.
#[test]
fn source_and_directory_with_options_go_to_the_program_that_mounts() {
    let said: Said = run(dfs().args([":0", "/nonexistent", "-o", "rw"]));
    assert!(said.stderr.starts_with("dfs-fuse: source ':0' lacks a host"), "{said:?}");
}
