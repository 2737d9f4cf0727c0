//! Tests of the `dfs` commands that query or control a mount daemon.

mod cache;
mod recovered;

use dfs_tests::mount::Mount;
use dfs_tests::{programs, shell, wait, world};
use serde_json::Value;
use std::ffi::OsStr;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
/// Upper bound for any query, even while the mount hangs.
const ANSWERED_WITHIN: Duration = Duration::from_secs(20);

/// Runs `dfs` outside of all mounts.
fn dfs(args: &[&dyn AsRef<OsStr>]) -> Output {
    let mut command = Command::new(programs::ours("dfs"));
    command.args(args).current_dir("/").env_remove("DFS_SERVER");
    shell::output_within(ANSWERED_WITHIN, command)
}

/// Runs `dfs`, asserts success and returns its standard output.
fn dfs_output(args: &[&dyn AsRef<OsStr>]) -> String {
    let output = dfs(args);
    assert!(output.status.success(), "{}", shell::describe(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs `dfs --json` and parses the output, regardless of the exit status.
fn json(args: &[&dyn AsRef<OsStr>]) -> Value {
    let mut args = args.to_vec();
    args.push(&"--json");
    let output = dfs(&args);
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", shell::describe(&output)))
}

/// Returns the mount's entry in `dfs status`.
fn status(mount: &Mount) -> Value {
    json(&[&"status", &mount.path()])["mounts"][0].clone()
}

/// Starts a shell that uses a file on a mount. The test process must not open such files itself:
/// every child it spawns would close them on exec and block on the hung mount.
fn shell_with(path: &Path, script: &str) -> Child {
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(path).stdin(Stdio::piped()).stderr(Stdio::null());
    command.spawn().expect("cannot start a shell")
}

/// Waits for a child process to exit.
fn ends(mut child: Child) {
    wait::until(LIMIT, "a child process to exit", || child.try_wait().unwrap());
}

#[test]
fn asked_mount_reports_unsaved_files_and_what_blocks_a_process() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), b"of both").unwrap();
        let mut holder = shell_with(&b.at("f"), "exec 3>\"$0\"; : >\"$0.held\"; read end");
        wait::until_true(LIMIT, "the file to be held", || b.at("f.held").exists());
        assert!(a.at("f.held").exists());
        // Otherwise it would release the lease when its guaranteed time expires.
        b.daemon().stop();
        let blocked = shell_with(&a.at("f"), "exec 3>>\"$0\"");
        let pid = blocked.id().to_string();
        let of_b = b.path().to_string_lossy().into_owned();
        wait::until_true(LIMIT, "the other mount to be reported", || {
            let why = json(&[&"why", &pid]);
            let message = &why[0];
            message["waits_for"] == "lease" && message["whom"][0].as_str().unwrap().contains(&of_b)
        });
        let text = dfs_output(&[&"why", &a.at("f")]);
        assert!(text.starts_with(&format!("pid {pid} (sh) opens ")), "{text}");
        assert!(dfs_output(&[&"why", &a.at("nothing")]).starts_with("nobody waits for "));
        // A stopped daemon does not block the caller.
        let stopped = status(&b);
        assert!(stopped["error"].as_str().unwrap().contains("does not answer"), "{stopped}");
        b.daemon().resume();
        drop(holder.stdin.take());
        ends(holder);
        ends(blocked);

        let opened = w.dir().join("opened");
        let open = format!("exec 3>\"$0\"; : >'{}'", opened.display());
        let mut writer =
            shell_with(&a.at("g"), &format!("{open}; read go; printf 'only here' >&3; read end"));
        wait::until_true(LIMIT, "the file to be open", || opened.exists() && b.at("g").exists());
        server.kill();
        writer.stdin.as_mut().unwrap().write_all(b"go\n").unwrap();
        wait::until_true(LIMIT, "the unsaved file to be reported", || {
            let unsaved = &status(&a)["unsaved"][0];
            unsaved["path"] == a.at("g").to_string_lossy().as_ref() && unsaved["bytes"] == 9
        });
        let asks = shell_with(&a.at("unknown"), "test -e \"$0\"");
        let pid = asks.id().to_string();
        wait::until_true(LIMIT, "the server to be reported", || {
            json(&[&"why", &pid])[0]["waits_for"] == "server"
        });
        assert!(!dfs(&[&"health", &a.path()]).status.success());
        server.start();
        drop(writer.stdin.take());
        ends(writer);
        ends(asks);
        wait::until_true(LIMIT, "all to be saved", || {
            status(&a)["unsaved"] == Value::Array(vec![])
        });
        w.say("leases, a lost server and a stopped daemon are reported");
    });
}

#[test]
fn regression_daemon_of_an_earlier_mount_with_the_same_device_is_not_asked() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixListener};
    world::run(LIMIT, |w| {
        let server = w.server();
        let mount = w.mount(&server, "a");
        let device = shell::script(LIMIT, w.dir(), "findmnt -rno MAJ:MIN mnt-a");
        let name = SocketAddr::from_abstract_name(format!("dfs-fuse/{}/1", device.trim())).unwrap();
        let _earlier = UnixListener::bind_addr(&name).unwrap();
        assert_eq!(status(&mount)["pid"], mount.daemon().pid());
    });
}

#[test]
fn asked_mount_replies_only_to_root_and_mount_owner() {
    world::run(LIMIT, |w| {
        // Another test's daemon can outlive its mount, and would answer for the same device number.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        shell::script(LIMIT, w.dir(), "ip link set lo up");
        let server = w.server();
        let mut mount = w.mount(&server, "a");
        // Other users may not have access to the build directory.
        let mut other = Command::new("setpriv");
        let program = programs::ours("dfs");
        let copy = w.dir().join("dfs");
        std::fs::copy(program, &copy).unwrap();
        shell::script(LIMIT, w.dir(), "chmod 755 . dfs");
        other.args(["--reuid=12345", "--regid=12345", "--clear-groups"]).arg(copy);
        other.arg("status").arg(mount.path()).current_dir("/");
        let output = shell::output_within(ANSWERED_WITHIN, other);
        let message = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            message.contains("only root and the user who mounted may query this mount"),
            "{message}"
        );

        // A dead daemon's socket refuses connections and does not obstruct the next daemon.
        mount.kill();
        let dead = status(&mount);
        assert!(dead["error"].is_string(), "{dead}");
        mount.again();
        assert!(status(&mount)["pid"].is_number());
        w.say("another user gets a clear error");
    });
}

#[test]
fn regression_named_server_selects_its_mounts_at_any_address() {
    world::run(LIMIT, |w| {
        let socket = format!("unix:{}/alias", w.dir().display());
        let server = w.server_builder().args(["--listen", &socket]).start();
        let other = w.server_builder().data(&w.dir().join("other")).start();
        let mut mount = w.mount(&server, "a");
        let _foreign = w.mount(&other, "b");
        let by_name = format!("localhost:{}", server.address().port());
        for address in [&by_name, &socket] {
            let status = json(&[&"status", &"--server", address]);
            assert_eq!(status["mounts"].as_array().unwrap().len(), 1, "{address}: {status}");
            assert!(status["mounts"].to_string().contains(mount.path().to_str().unwrap()));
        }
        mount.kill();
        for address in [&by_name, &socket] {
            let output = dfs(&[&"health", &"--server", address]);
            let is_reported = String::from_utf8_lossy(&output.stdout).contains("its daemon");
            assert!(!output.status.success() && is_reported, "{}", shell::describe(&output));
        }
    });
}
