//! Name servers and file stores as long-running services: start order, signals, metrics, outages
//! and a full disk.

use super::{Engines, LIMIT, objects, store};
use dfs_tests::server::Server;
use dfs_tests::shell::{self, Running};
use dfs_tests::world::{self, World};
use dfs_tests::{programs, wait};
use nix::sys::signal::Signal;
use std::fs;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

/// The deadline for one step.
pub const STEP: Duration = Duration::from_secs(60);
/// A file store counts as absent after 6 s, and records are written every second.
pub const TIMERS: (&str, &str) = ("DFS_TEST_TIMERS", "repair=1s");

pub fn content(seed: u8) -> Vec<u8> {
    dfs_tests::tree::repeated(&Vec::from_iter((0..251).map(|byte| byte ^ seed)), 1_500_000)
}

pub fn write_synced(path: &Path, seed: u8) -> io::Result<()> {
    let mut file = fs::File::create(path)?;
    file.write_all(&content(seed))?;
    file.sync_all()
}

pub fn until_metric(server: &Server, line: &str) {
    let has_line = |text: String| text.lines().any(|found| found == line);
    wait::until_true(STEP, line, || server.try_metrics().is_ok_and(has_line));
}

fn until_logged(w: &World, name: &str, text: &str) {
    let log = w.dir().join(name).with_extension("log");
    wait::until_true(STEP, text, || fs::read_to_string(&log).is_ok_and(|log| log.contains(text)));
}

fn until_leading(server: &Server) {
    wait::until_true(STEP, "a leader", || TcpStream::connect(server.address()).is_ok());
}

#[test]
fn regression_cluster_starts_before_zookeeper_and_outlives_the_loss_of_its_data() {
    world::run(LIMIT, |w| {
        let mut engines = Engines::start();
        engines.zookeeper.kill();
        let store = engines.store(w, "store");
        let names = engines.name_server(w, "names").arg("--num-file-servers=1").spawn();
        until_logged(w, "names", "waiting for ZooKeeper");
        engines.zookeeper.restart();
        until_metric(&store, "dfs_filestore_registered 1");
        let source = format!("{}:/", engines.zookeeper.address);
        let mount = |name| {
            let builder = w.mount_builder(&names, name).source(&source);
            builder.option("oracle=zookeeper/dfs").start()
        };
        let a = mount("a");
        write_synced(&a.at("before"), 1).unwrap();

        engines.zookeeper.kill();
        until_logged(w, "names", "restarts as a standby");
        until_metric(&store, "dfs_filestore_registered 0");
        fs::remove_dir_all(engines.zookeeper.directory().join("data")).unwrap();
        engines.zookeeper.restart();
        until_metric(&store, "dfs_filestore_registered 1");
        write_synced(&a.at("after"), 2).unwrap();
        let b = mount("b");
        assert!(fs::read(b.at("before")).unwrap() == content(1));
        assert!(fs::read(b.at("after")).unwrap() == content(2));
    });
}

#[test]
fn regression_standby_and_store_handle_signals_and_serve_metrics() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let log = |name: &str| w.dir().join(format!("{name}.rotated"));
        let logging = |name: &str| format!("--log-file={}", log(name).display());
        let leader = engines.name_server(w, "leader").start();
        let standby = engines.name_server(w, "standby").arg(logging("standby")).start_standby();
        let store = w.server_builder().data(&w.dir().join("store")).arg("--role=store");
        let store = store.arg(engines.oracle()).arg(logging("store"));
        let store = store.arg("--advertise=localhost").start();
        until_metric(&standby, &format!("dfs_standby_leader{{leader=\"{}\"}} 1", leader.source()));
        until_metric(&store, "dfs_filestore_registered 1");
        let announced = format!("store=\"localhost:{}\"", store.address().port());
        assert!(leader.metrics().contains(&announced), "{}", leader.metrics());
        for (name, server) in [("standby", &standby), ("store", &store)] {
            fs::remove_file(log(name)).unwrap();
            server.process().signal(Signal::SIGHUP);
            wait::until_true(STEP, "a reopened log", || log(name).exists());
            assert!(server.stop().success(), "{name}");
            server.start();
        }
        leader.kill();
        until_leading(&standby);
        until_metric(&standby, "dfs_stores 1");
        assert!(!standby.metrics().contains("dfs_standby 1"));
    });
}

/// Creates a CA, a ZooKeeper key store, and the settings directories `client` and `server`.
const CERTIFICATES: &str = "
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
    $new -subj /CN=ca -keyout ca.key -out ca.pem
    for name in zookeeper dfs; do
        $new -subj /CN=$name -keyout $name.key -out $name.pem -CA ca.pem -CAkey ca.key \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
    done
    cat zookeeper.key zookeeper.pem >keystore.pem
    mkdir client
    cp ca.pem client; cp dfs.pem client/cert.pem; cp dfs.key client/key.pem
    cp -r client server && echo dfs:hunter2 >server/auth";

/// Replaces ZooKeeper by one that also has a TLS port, and returns that address.
fn restart_with_tls(w: &World, engines: &mut Engines) -> (Running, SocketAddr) {
    dfs_fixtures::require_program("openssl");
    shell::script(STEP, w.dir(), CERTIFICATES);
    engines.zookeeper.kill();
    let (dir, secure) = (w.dir().display(), dfs_tests::server::free_address());
    let config = engines.zookeeper.directory().join("zoo.cfg");
    let tls = format!(
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         secureClientPortAddress=127.0.0.1\nsecureClientPort={}\n\
         ssl.keyStore.location={dir}/keystore.pem\nssl.trustStore.location={dir}/ca.pem\n",
        secure.port()
    );
    fs::write(&config, fs::read_to_string(&config).unwrap() + &tls).unwrap();
    let mut java = Command::new("java");
    // The manifest of Debian's zookeeper.jar lacks a library that TLS needs.
    let jars = "/usr/share/java/zookeeper.jar:/usr/share/java/netty-codec.jar";
    java.args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", jars]);
    java.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(config);
    (Running::start(java), secure)
}

#[test]
fn zookeeper_with_tls_and_a_password_admits_only_name_servers_that_know_it() {
    world::run(LIMIT, |w| {
        let mut engines = Engines::start();
        let (_zookeeper, secure) = restart_with_tls(w, &mut engines);
        let dir = w.dir().display();
        let url = format!("zookeeper://{secure}/dfs");
        let (oracle, client) = (format!("--oracle={url}"), format!("{dir}/client"));
        let name_server = |name: &str| {
            let builder = engines.name_server(w, name).arg(&oracle).arg("--log=trace");
            builder.env(("DFS_ZOOKEEPER_DIR", &format!("{dir}/server")))
        };
        let leader = name_server("leader").start();
        let _wrong = name_server("wrong").env(("DFS_ZOOKEEPER_AUTH", "dfs:hunter3")).spawn();
        until_logged(w, "wrong", "not authorized");
        let standby = name_server("standby").start_standby();
        let store = w.server_builder().data(&w.dir().join("store")).arg("--role=store");
        let store = store.arg(&oracle).env(("DFS_ZOOKEEPER_DIR", &client)).start();
        until_metric(&store, "dfs_filestore_registered 1");
        leader.kill();
        until_leading(&standby);
        until_metric(&standby, "dfs_stores 1");
        let mut list = Command::new(programs::ours("dfs"));
        list.args(["--server", &url, "ls", "/"]).env("DFS_ZOOKEEPER_DIR", &client);
        let listed = shell::output_within(STEP, list);
        assert!(listed.status.success(), "{}", shell::describe(&listed));
        for name in ["leader", "wrong", "standby"] {
            let log = fs::read_to_string(w.dir().join(name).with_extension("log")).unwrap();
            assert!(!log.contains("hunter"), "{name} logged a password");
        }
    });
}

/// A command that copies a file and syncs the copy.
fn dd(from: &Path, to: &Path) -> Command {
    let mut command = Command::new("dd");
    command.args([format!("if={}", from.display()), format!("of={}", to.display())]);
    command.args(["bs=2M", "conv=fsync", "status=none"]);
    command
}

fn is_io_error(output: &Output) -> bool {
    String::from_utf8_lossy(&output.stderr).contains("Input/output error")
}

#[test]
fn regression_hard_mount_waits_for_an_absent_store_but_not_for_lost_data() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().arg("--role=name").env(TIMERS).start();
        let store = store(w, &names, "store");
        let writer = w.mount(&names, "writer");
        for name in ["kept", "lost"] {
            write_synced(&writer.at(name), 1).unwrap();
        }
        let hard = w.mount(&names, "hard");
        let soft = w.mount_builder(&names, "soft").option("soft=2s").start();
        store.kill();
        until_metric(&names, "dfs_stores 0");

        // Separate processes: while this one has a file open on a waiting mount, it can start none.
        let (source, copy) = (w.dir().join("source"), w.dir().join("copy"));
        fs::write(&source, content(2)).unwrap();
        let reading = |path: &Path| dd(path, &w.dir().join("discarded"));
        let mut waiting =
            [dd(&hard.at("kept"), &copy), dd(&source, &writer.at("new"))].map(Running::start);
        let mut interrupted =
            [reading(&hard.at("lost")), dd(&source, &writer.at("other"))].map(Running::start);
        let timed_out = shell::output_within(STEP, reading(&soft.at("kept")));
        assert!(is_io_error(&timed_out), "{}", shell::describe(&timed_out));
        for process in &mut interrupted {
            assert!(process.is_running());
            process.signal(Signal::SIGTERM);
            process.end_within(STEP);
        }
        assert!(waiting.iter_mut().all(Running::is_running));

        let lost = std::os::unix::fs::MetadataExt::ino(&fs::metadata(hard.at("lost")).unwrap());
        shell::script(STEP, store.data(), &format!("find objects -name '{lost}.*' -delete"));
        store.start();
        assert!(waiting.iter_mut().all(|process| process.end_within(STEP).success()));
        assert!(fs::read(copy).unwrap() == content(1));
        assert!(fs::read(hard.at("new")).unwrap() == content(2));
        let failed = shell::output_within(STEP, reading(&hard.at("lost")));
        assert!(is_io_error(&failed), "{}", shell::describe(&failed));
    });
}

/// Restarts `server` on a disk that another program has filled, then deletes through `names`.
fn deletes_on_a_full_disk(w: &World, disk: &Path, names: &Server, server: &Server) {
    let a = w.mount(names, "a");
    write_synced(&a.at("kept"), 1).unwrap();
    write_synced(&a.at("deleted"), 2).unwrap();
    server.kill();
    let mut filler = fs::File::create(disk.join("filler")).unwrap();
    let full = io::copy(&mut io::repeat(1), &mut filler).unwrap_err();
    assert_eq!(full.kind(), io::ErrorKind::StorageFull);
    server.start();
    server.kill_and_restart();
    let before = objects(server);
    // Within its budget, the trash gives way only to a write.
    let dfs = programs::ours("dfs");
    shell::script(STEP, a.path(), &format!("rm deleted; sync .; {dfs:?} trash purge /deleted"));
    wait::until_true(STEP, "the space of the deleted file", || objects(server) < before);
    assert!(fs::read(w.mount(names, "b").at("kept")).unwrap() == content(1));
}

#[test]
fn regression_store_starts_and_deletes_on_a_full_disk() {
    world::run(LIMIT, |w| {
        let (names, disk) = (w.server_builder().arg("--role=name").start(), w.small_disk("d", 64));
        let builder = w.server_builder().data(&disk.join("store")).arg("--role=store");
        let store = builder.arg(format!("--name-server={}", names.source())).start();
        deletes_on_a_full_disk(w, &disk, &names, &store);
    });
}

#[test]
fn regression_single_server_starts_and_deletes_on_a_full_disk() {
    world::run(LIMIT, |w| {
        let disk = w.small_disk("d", 64);
        let server = w.server_builder().data(&disk.join("data")).start();
        deletes_on_a_full_disk(w, &disk, &server, &server);
    });
}
