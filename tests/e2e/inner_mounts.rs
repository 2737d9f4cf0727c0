//! File systems that are mounted inside a mount (`docs/internals/design/kernel.md`).

use dfs_tests::mount::Mount;
use dfs_tests::shell::{self, Running};
use dfs_tests::{wait, world};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);
const MOUNT: &str = "mount -t tmpfs none vault/private && touch vault/private/inner";

/// Mounts a file system in a namespace of its own, as a sandbox does. Returns the process that
/// keeps it, and the path of a file in it.
fn mount_in_a_sandbox(outer: &Mount) -> (Running, PathBuf) {
    let mut command = Command::new("unshare");
    let script = format!("cd \"$0\" && {MOUNT} && cd / && exec sleep infinity");
    command.args(["--mount", "sh", "-c", &script]).arg(outer.path());
    let sandbox = Running::start(command);
    let file = outer.at("vault/private/inner");
    let file = PathBuf::from(format!("/proc/{}/root{}", sandbox.pid(), file.display()));
    wait::until_true(LIMIT, "the sandbox's mount", || file.exists());
    (sandbox, file)
}

#[test]
fn regression_inner_mounts_outlast_a_blocked_invalidation_and_a_server_restart() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        shell::script(LIMIT, a.path(), &format!("mkdir -p shell vault/private && {MOUNT}"));
        let (_sandbox, in_sandbox) = mount_in_a_sandbox(&b);
        let are_mounted = || [a.at("vault/private/inner").exists(), in_sandbox.exists()];

        // Each call holds the lock that the invalidation for the other one needs.
        let take_lock = |mount: &Mount| {
            let lock = mount.at("shell/lock");
            assert!(!lock.exists());
            move || fs::create_dir(lock).is_ok()
        };
        let calls = [take_lock(&a), take_lock(&b)];
        server.process().stop();
        let calls = calls.map(|call| wait::start("mkdir", call));
        calls[0].run_for(Duration::from_millis(500));
        server.process().resume();
        let [first, second] = calls.map(|call| call.within(LIMIT));
        assert_ne!(first, second);
        assert_eq!(are_mounted(), [true; 2], "after a blocked invalidation");

        assert!(!b.at("new").exists());
        server.kill_and_restart();
        fs::create_dir(a.at("new")).unwrap();
        wait::until_true(LIMIT, "the new name", || b.at("new").exists());
        assert_eq!(are_mounted(), [true; 2], "after a restart");
        shell::script(LIMIT, a.path(), "umount vault/private");
    });
}
