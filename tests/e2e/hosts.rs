//! Real networks and hosts: slow and silent links, cloned machines and mount namespaces.

use dfs_tests::mount::Mount;
use dfs_tests::network::{Host, Network};
use dfs_tests::realtime::keep_in_memory;
use dfs_tests::server::Server;
use dfs_tests::shell::{self, Running};
use dfs_tests::world::{self, World};
use dfs_tests::{programs, wait};
use nix::sys::signal::Signal;
use rand::Rng;
use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_secs(30);
/// 50 s at 128 kbit/s: longer than the timeouts of pings, calls and sessions on both sides.
const SLOW_BYTES: usize = 800 << 10;

/// A server on the first host, and a mount on the second.
fn two_hosts(w: &World) -> (Network, Vec<Host>, Server, Mount) {
    let (network, hosts) = Network::new(w, 2);
    let server = w.server_builder().on(&hosts[0]).start();
    let mount = w.mount_builder(&server, "far").on(&hosts[1]).start();
    (network, hosts, server, mount)
}

fn random_bytes(w: &World) -> Vec<u8> {
    let mut bytes = vec![0; SLOW_BYTES];
    w.random(0).fill_bytes(&mut bytes);
    bytes
}

fn dfs(host: &Host, server: &Server, args: &[&str]) -> Vec<u8> {
    let mut command = host.command(&programs::ours("dfs"), args);
    command.args(["--server", &server.source()]);
    let output = shell::output_within(LIMIT / 2, command);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn assert_undisturbed(mount: &Mount, network: &Network, to: &Host) {
    let log = mount.log();
    assert!(!log.contains("lease ran out") && !log.contains("does not answer"), "{log}");
    let sent = network.throttled_bytes(to);
    assert!(sent < SLOW_BYTES * 5 / 4, "the link carried {sent} bytes, so a transfer was repeated");
}

#[test]
fn mount_saves_over_a_slow_uplink_with_a_long_queue_and_keeps_its_session() {
    world::run(LIMIT, |w| {
        let (network, hosts, server, mount) = two_hosts(w);
        network.throttle(&hosts[0], "128kbit", "60s");
        let (bytes, mut file) = (random_bytes(w), File::create(mount.at("f")).unwrap());
        file.write_all(&bytes).unwrap();
        file.sync_all().unwrap();
        assert!(dfs(&hosts[0], &server, &["cat", "/f"]) == bytes, "the server has other content");
        assert_undisturbed(&mount, &network, &hosts[0]);
    });
}

#[test]
fn mount_reads_over_a_slow_downlink_with_a_long_queue_and_keeps_its_session() {
    world::run(LIMIT, |w| {
        let (network, hosts, server, mount) = two_hosts(w);
        let (bytes, source) = (random_bytes(w), w.dir().join("source"));
        fs::write(&source, &bytes).unwrap();
        dfs(&hosts[0], &server, &["put", source.to_str().unwrap(), "/f"]);
        network.throttle(&hosts[1], "128kbit", "60s");
        assert!(fs::read(mount.at("f")).unwrap() == bytes, "the mount has other content");
        assert_undisturbed(&mount, &network, &hosts[1]);
    });
}

#[test]
fn command_uploads_several_files_over_a_slow_uplink() {
    world::run(LIMIT, |w| {
        let (network, hosts) = Network::new(w, 2);
        let server = w.server_builder().on(&hosts[0]).start();
        network.throttle(&hosts[0], "128kbit", "1s");
        let (bytes, source) = (random_bytes(w), w.subdirectory("source"));
        let parts = || bytes.chunks(SLOW_BYTES / 3 + 1).enumerate();
        parts().for_each(|(n, part)| fs::write(source.join(n.to_string()), part).unwrap());
        dfs(&hosts[1], &server, &["put", source.to_str().unwrap(), "/copy"]);
        for (n, part) in parts() {
            assert!(dfs(&hosts[0], &server, &["cat", &format!("/copy/{n}")]) == part, "file {n}");
        }
    });
}

#[test]
fn killed_writer_exits_although_the_link_has_just_gone_silent() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("python3");
        keep_in_memory(w);
        let (network, hosts, server, mount) = two_hosts(w);
        let (written, mut writer) = (w.dir().join("written"), Command::new("python3"));
        let script = "import signal, sys\n\
                      file = open(sys.argv[1], 'wb', 0); file.write(b'x' * 3000000)\n\
                      open(sys.argv[2], 'w'); signal.pause()";
        writer.args(["-c", script]).arg(mount.at("f")).arg(&written);
        let mut writer = Running::start(writer);
        wait::until_true(STEP, "the write", || written.exists());
        network.cut(&hosts[1], &hosts[0]);
        writer.signal(Signal::SIGKILL);
        // The first ping would time out after 10 s.
        writer.end_within(Duration::from_secs(5));
        network.heal(&hosts[1], &hosts[0]);
        let is_saved = || {
            let mut cat = hosts[0].command(&programs::ours("dfs"), &["cat", "/f", "--server"]);
            cat.arg(server.source());
            shell::output_within(LIMIT / 4, cat).stdout.len() == 3_000_000
        };
        wait::until_true(LIMIT / 3, "the data of the killed writer", is_saved);
    });
}

#[test]
fn clone_of_a_running_mount_gets_its_own_session() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let first = w.mount(&server, "first");
        let mut held = File::create(first.at("lock")).unwrap();
        held.lock().unwrap();
        let cache = w.subdirectory("cloned");
        fs::copy(first.cache().join("uuid"), cache.join("uuid")).unwrap();
        let mut clone = w.mount_builder(&server, "clone").cache(&cache).start();
        let is_refused = File::open(clone.at("lock")).unwrap().try_lock().is_err();
        assert!(is_refused, "the clone got the lock of the first mount");
        held.write_all(b"still mine").unwrap();
        held.sync_all().unwrap();
        assert_eq!(fs::read(clone.at("lock")).unwrap(), b"still mine");
        assert!(!(first.log() + &clone.log()).contains("new session"));
        clone.unmount();
        assert!(!cache.join("uuid").exists(), "an image of this machine would have its client ID");
    });
}

#[test]
fn unmount_in_another_namespace_leaves_the_mount_of_the_caller() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mount = w.mount(&server, "m");
        let helper = w.dir().join("umount.fuse.dfs");
        std::os::unix::fs::symlink(programs::ours("dfs-fuse"), &helper).unwrap();
        let mut other = Command::new("unshare");
        other.args(["--mount", "--propagation=private", "cat"]);
        let other = Running::start_with_input(other);
        let namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/mnt")).unwrap();
        let pid = other.pid().to_string();
        let has_started = || fs::read(format!("/proc/{pid}/comm")).unwrap() == b"cat\n";
        wait::until_true(STEP, "the other namespace", has_started);
        assert_ne!(namespace(&pid), namespace("thread-self"));
        let mut unmount = Command::new(helper);
        unmount.arg(mount.path()).args(["-N", &pid]);
        let output = shell::output_within(STEP, unmount);
        assert!(output.status.success(), "{}", shell::describe(&output));
        let is_mounted = |pid: &str| {
            let table = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap();
            table.contains(&format!(" {} ", mount.path().display()))
        };
        assert_eq!((is_mounted("thread-self"), is_mounted(&pid)), (true, false));
    });
}
