//! A mount's path to the file stores, and what `dfs why`, `health` and `status` say about it.

use super::services::{STEP, until_metric};
use super::{Engines, LIMIT, content, store};
use dfs_tests::mount::Mount;
use dfs_tests::network::Network;
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use dfs_tests::{postgresql, programs, shell, wait};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

const SIZE: usize = 300_000;

/// Runs `dfs ARGS --json` with the login of the mount `a`, and ignores its exit code.
fn json(w: &World, mut dfs: Command, args: &[&str]) -> Value {
    dfs.args(args).arg("--json").env("DFS_IDENTITIES", w.dir().join("identities-a"));
    let output = shell::output_within(STEP, dfs);
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", shell::describe(&output)))
}

fn about(w: &World, command: &str, mount: &Mount) -> Value {
    json(w, Command::new(programs::ours("dfs")), &[command, mount.path().to_str().unwrap()])
}

fn df(w: &World, names: &Server) -> Value {
    json(w, Command::new(programs::ours("dfs")), &["df", "--server", &names.source()])[0].clone()
}

/// The check of this name in the output of `dfs health`; null if there is none.
fn check(checks: &Value, name: &str) -> Value {
    let mut checks = checks.as_array().unwrap().iter();
    checks.find(|check| check["check"] == name).cloned().unwrap_or_default()
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    wait::until_true(STEP, what, || {
        wait::pause(Duration::from_millis(100));
        holds()
    });
}

#[test]
fn regression_mount_behind_a_firewall_uses_the_relay_and_names_the_store() {
    world::run(LIMIT, |w| {
        let (network, hosts) = Network::new(w, 3);
        let names = w.server_builder().on(&hosts[0]).args(["--secure", "--role=name"]).start();
        let invite = |who: &str| administer(names.data(), &format!("invite {who}"));
        let data = w.dir().join("store");
        let builder = w.server_builder().data(&data).on(&hosts[1]).arg("--role=store");
        let builder = builder.arg(format!("--name-server={}", names.source()));
        let store = builder.arg(format!("--join={}", invite("store --store"))).start();
        let mount = |name: &str, host: usize| {
            let invitation = format!("invite={}", invite(&format!("{name} --root")));
            w.mount_builder(&names, name).on(&hosts[host]).option(invitation).start()
        };
        let (a, b) = (mount("a", 2), mount("b", 0));
        let write = |mount: &Mount, name: &str, seed| {
            let mut file = fs::File::create(mount.at(name)).unwrap();
            file.write_all(&content(seed, SIZE)).and_then(|()| file.sync_all()).unwrap();
        };
        write(&b, "old", 1);
        let access = || {
            let dfs = hosts[2].command(&programs::ours("dfs"), &[]);
            let checks = json(w, dfs, &["health", a.path().to_str().unwrap()]);
            let mut checks = checks.as_array().unwrap().iter();
            checks.find(|check| check["check"] == "store-access").expect("no such check").clone()
        };
        network.cut(&hosts[2], &hosts[1]);
        let check = std::thread::scope(|scope| {
            let check = scope.spawn(access);
            assert!(fs::read(a.at("old")).unwrap() == content(1, SIZE));
            check.join().unwrap()
        });
        let names_store = check["found"].as_str().unwrap().contains(&store.source());
        assert!(check["warning"] == true && names_store, "{check}");
        write(&a, "new", 2);
        assert!(fs::read(b.at("new")).unwrap() == content(2, SIZE));
        assert!(a.log().contains(&store.source()), "{}", a.log());
        network.heal(&hosts[2], &hosts[1]);
        until("the store is reached", || access()["warning"] != true);
        until("the relay ends", || {
            write(&a, "new", 3);
            a.log().contains("directly to the file stores again")
        });
    });
}

#[test]
fn regression_why_names_the_store_that_is_down() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().arg("--role=name").start();
        let store = store(w, &names, "store");
        let mut writer = w.mount(&names, "writer");
        fs::write(writer.at("f"), content(1, SIZE)).unwrap();
        writer.unmount();
        store.kill();
        let a = w.mount(&names, "a");
        let mut reader = Command::new("cat").arg(a.at("f")).stdout(Stdio::null()).spawn().unwrap();
        until("the log names the store", || a.log().contains("cannot transfer file data"));
        assert!(a.log().contains(&store.source()), "{}", a.log());
        until("the reader waits for the store", || {
            let why = &about(w, "why", &a)[0];
            why["waits_for"] == "store" && why["whom"][0] == store.source()
        });
        assert_eq!(about(w, "status", &a)["mounts"][0]["server_silent_ms"], Value::Null);
        store.start();
        let status = wait::until(STEP, "the reader ends", || reader.try_wait().unwrap());
        assert!(status.success());
    });
}

#[test]
fn regression_status_follows_the_leader_of_a_zookeeper_mount() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        // The lease outlasts the test, so only the lost connection can show that the server is gone.
        let names = engines.name_server(w, "names").long_session().start();
        let builder =
            w.mount_builder(&names, "a").source(format!("{}:/", engines.zookeeper.address));
        let mut a = builder.option("oracle=zookeeper/dfs").start();
        let status = about(w, "status", &a);
        assert!(status["version"].is_string(), "{status}");
        assert_eq!(status["mounts"][0]["server_silent_ms"], Value::Null);
        assert!(a.run_command().status.success(), "`mount -a` must pass");
        names.kill();
        until("the mount reports the outage", || {
            about(w, "status", &a)["mounts"][0]["server_silent_ms"].is_number()
        });
        assert!(!a.log().contains("lease ran out"), "{}", a.log());
    });
}

#[test]
fn regression_stopped_standby_no_longer_counts_as_ready() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let names = engines.name_server(w, "names").start();
        let standby = engines.name_server(w, "standby").start_standby();
        let failover = || {
            let dfs = Command::new(programs::ours("dfs"));
            check(&json(w, dfs, &["health", "--server", &names.source()]), "failover")
        };
        until("the standby is ready", || failover()["found"] == "a standby is ready");
        assert!(standby.stop().success());
        assert_eq!(failover()["warning"], true);
    });
}

#[test]
fn regression_free_space_is_what_fits_with_all_replicas() {
    world::run(LIMIT, |w| {
        let names =
            w.server_builder().args(["--role=name", "--num-file-servers=2", "--replicas=2"]);
        let names = names.start();
        let stores = [("small", 64), ("large", 1000)].map(|(name, mib)| {
            let builder = w.server_builder().data(&w.small_disk(name, mib).join("data"));
            builder.arg("--role=store").arg(format!("--name-server={}", names.source())).start()
        });
        stores.iter().for_each(|store| until_metric(store, "dfs_filestore_registered 1"));
        let a = w.mount(&names, "a");
        let free_mib = || {
            let space = nix::sys::statvfs::statvfs(a.path()).unwrap();
            (space.blocks_available() * space.fragment_size()) >> 20
        };
        assert!((16..=64).contains(&free_mib()), "{} MiB", free_mib());
        let status = about(w, "status", &a);
        assert!(status["total_bytes"].as_u64().unwrap() <= 64 << 20, "{status}");
        let mut drain = Command::new(programs::ours("dfs"));
        drain.args(["--server", &names.source(), "stores", "drain", &stores[0].source()]);
        assert!(shell::output_within(STEP, drain).status.success());
        until("the small store does not count", || free_mib() > 800);
    });
}

#[test]
fn regression_mount_that_misses_one_store_writes_all_replicas() {
    world::run(LIMIT, |w| {
        let (network, hosts) = Network::new(w, 4);
        // Repair never runs, so each replica is from the write itself.
        let names = w.server_builder().on(&hosts[0]).env(("DFS_TEST_TIMERS", "repair=600s"));
        let names = names.args(["--role=name", "--num-file-servers=2", "--replicas=2"]).start();
        let stores = [3, 1].map(|host| {
            let builder = w.server_builder().data(&w.dir().join(format!("store{host}")));
            let leader = format!("--name-server={}", names.source());
            builder.on(&hosts[host]).arg("--role=store").arg(leader).start()
        });
        let dfs = |args: &[&str]| json(w, hosts[2].command(&programs::ours("dfs"), &[]), args);
        let a = w.mount_builder(&names, "a").on(&hosts[2]).start();
        let health = |name: &str| check(&dfs(&["health", a.path().to_str().unwrap()]), name);
        until("the stores are up", || health("stores")["ok"] == true);
        network.cut(&hosts[2], &hosts[1]);
        assert!(health("store-access")["found"].as_str().unwrap().contains(&stores[1].source()));
        let mut file = fs::File::create(a.at("f")).unwrap();
        file.write_all(&content(1, SIZE)).and_then(|()| file.sync_all()).unwrap();
        let replicas = dfs(&["health", "--server", &names.source()]);
        assert_eq!(check(&replicas, "replicas")["ok"], true, "{replicas}");
    });
}

#[test]
fn regression_dead_store_is_not_blamed_on_the_network_and_df_names_it() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().arg("--role=name").start();
        let stores = ["one", "two"].map(|name| store(w, &names, name));
        let a = w.mount(&names, "a");
        stores[1].kill();
        let health = about(w, "health", &a);
        assert_eq!(check(&health, "stores")["ok"], false, "{health}");
        assert!(!health.to_string().contains("firewall"), "{health}");
        until("df names the store", || {
            df(w, &names)["impaired_stores"][stores[1].source()] == "unresponsive"
        });
    });
}

#[test]
fn regression_size_is_not_zero_while_a_new_leader_waits_for_its_stores() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().arg("--role=name").start();
        let store = store(w, &names, "store");
        let a = w.mount(&names, "a");
        let blocks = || nix::sys::statvfs::statvfs(a.path()).unwrap().blocks();
        assert!(blocks() > 0);
        store.kill();
        names.kill_and_restart();
        fs::create_dir(a.at("reconnected")).unwrap();
        std::thread::scope(|scope| {
            let df = scope.spawn(|| df(w, &names));
            // The mount caches the totals for a second.
            let began = std::time::Instant::now();
            until("the cached totals have expired", || {
                assert!(blocks() > 0);
                began.elapsed() > Duration::from_millis(1500)
            });
            store.start();
            assert!(df.join().unwrap()["total_bytes"].as_u64().unwrap() > 0);
        });
    });
}

#[test]
fn regression_read_only_database_is_named_and_does_not_delay_df() {
    postgresql::require();
    world::run(LIMIT, |w| {
        let database = postgresql::Server::start();
        let url = database.database();
        let names = w.server_builder().arg("--role=name").arg(format!("--metadata={url}")).start();
        let _store = store(w, &names, "store");
        let _mount = w.mount(&names, "a");
        postgresql::sql(&url, "ALTER SYSTEM SET default_transaction_read_only = on");
        postgresql::sql(&url, "SELECT pg_reload_conf()");
        until("health names the cause", || {
            let dfs = Command::new(programs::ours("dfs"));
            let health = json(w, dfs, &["health", "--server", &names.source()]).to_string();
            assert!(!health.contains("is unreachable"), "{health}");
            health.contains("accepts no writes")
        });
        let run = |args: &[&str]| json(w, Command::new(programs::ours("dfs")), args);
        let of_all_mounts = run(&["health"]);
        assert_eq!(check(&of_all_mounts, "metadata")["ok"], false, "{of_all_mounts}");
        let status = run(&["status", "--server", &names.source()]);
        assert!(status["blocked_by"].to_string().contains("accepts no writes"), "{status}");
        let began = std::time::Instant::now();
        assert!(df(w, &names)["total_bytes"].as_u64().unwrap() > 0);
        assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
    });
}
