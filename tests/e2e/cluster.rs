//! Mounts of a cluster in which file stores and name servers fail.

mod backup;
mod database;
mod delegations;
mod faults;
mod growing;
mod history;
mod keyless;
mod members;
mod partial;
mod rebuild;
mod secured;
pub mod services;
mod standby;
mod store_access;
mod upgrade;
mod upgrade_history;
mod upgrade_release;

use dfs_tests::mount::Mount;
use dfs_tests::network::Network;
use dfs_tests::secured::administer;
use dfs_tests::server::{Server, ServerBuilder};
use dfs_tests::world::{self, World};
use dfs_tests::{postgresql, programs, sys, tree, wait, zookeeper};
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(240);
/// Sizes below and above the inline data limit and the stripe size.
const SIZES: [usize; 4] = [10, 70_000, 5 << 20, 13 << 20];

/// Starts a file store for a name server and waits until it has registered. Enrolls it first if
/// authentication is enabled.
pub fn store(w: &World, names: &Server, name: &str) -> Server {
    let data = w.dir().join(name);
    if names.data().join("security").exists() {
        let line = administer(names.data(), &format!("invite {name} --store"));
        administer(&data, &format!("join {line}"));
    }
    let builder = w.server_builder().data(&data);
    let leader = format!("--name-server={}", names.source());
    let store = builder.arg("--role=store").arg(leader).start();
    // A store reports that it is ready before it registers.
    services::until_metric(&store, "dfs_filestore_registered 1");
    store
}

/// The coordination service and the metadata database of a cluster.
pub struct Engines {
    zookeeper: zookeeper::Server,
    _postgresql: postgresql::Server,
    /// The database that all name servers share.
    database: String,
}

impl Engines {
    /// Starts both, or skips the test if one is not installed.
    pub fn start() -> Engines {
        let (zookeeper, postgresql) = (zookeeper::Server::start(), postgresql::Server::start());
        let database = postgresql.database();
        Engines { zookeeper, _postgresql: postgresql, database }
    }

    fn oracle(&self) -> String {
        format!("--oracle=zookeeper://{}/dfs", self.zookeeper.address)
    }

    /// Returns a builder for a name server of the cluster.
    pub fn name_server<'w>(&self, w: &'w World, name: &str) -> ServerBuilder<'w> {
        let builder = w.server_builder().data(&w.dir().join(name)).arg("--role=name");
        let metadata = format!("--metadata={}", self.database);
        builder.arg(self.oracle()).arg(metadata).arg("--num-file-servers=3")
    }

    /// Starts a file store of the cluster.
    pub fn store(&self, w: &World, name: &str) -> Server {
        let builder = w.server_builder().data(&w.dir().join(name)).arg("--role=store");
        builder.arg(self.oracle()).start()
    }
}

/// How many objects with file data a store has on its disk.
pub fn objects(store: &Server) -> usize {
    fn count(path: &Path) -> usize {
        if path.is_dir() {
            return fs::read_dir(path).unwrap().map(|entry| count(&entry.unwrap().path())).sum();
        }
        // The copies of the metadata arrive at any time, under the inode numbers from 2^61.
        let ino = path.file_name().unwrap().to_str().unwrap().split_once('.');
        usize::from(ino.is_some_and(|(ino, _)| ino.parse().is_ok_and(|ino: u64| ino < 1 << 61)))
    }
    count(&store.data().join("objects"))
}

fn content(seed: u8, size: usize) -> Vec<u8> {
    tree::repeated(&Vec::from_iter((0..249).map(|byte| byte ^ seed)), size)
}

fn write(mount: &Mount, directory: &str, seed: u8) {
    fs::create_dir(mount.at(directory)).unwrap();
    for size in SIZES {
        fs::write(mount.at(format!("{directory}/{size}")), content(seed, size)).unwrap();
    }
}

fn check(mount: &Mount, directory: &str, seed: u8) {
    for size in SIZES {
        let bytes = fs::read(mount.at(format!("{directory}/{size}"))).unwrap();
        let good = bytes == content(seed, size);
        assert!(good, "{directory}/{size}: {} bytes", bytes.len());
    }
}

#[test]
fn cluster_survives_killed_stores_and_name_server() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().arg("--role=name").arg("--num-file-servers=3").start();
        let stores: Vec<_> = (0..4).map(|i| store(w, &names, &format!("store{i}"))).collect();
        let a = w.mount(&names, "a");
        write(&a, "first", 1);
        assert_eq!(
            stores.iter().map(objects).sum::<usize>(),
            3 * 7,
            "three replicas of each object"
        );
        check(&w.mount(&names, "b"), "first", 1);
        stores[0].kill();
        write(&a, "second", 2);
        let c = w.mount(&names, "c");
        check(&c, "first", 1);
        check(&c, "second", 2);
        names.kill_and_restart();
        write(&a, "third", 3);
        stores[1].kill();
        let d = w.mount(&names, "d");
        for (directory, seed) in [("first", 1), ("second", 2), ("third", 3)] {
            check(&d, directory, seed);
        }
        w.say("two of four stores and the name server were killed");
    });
}

#[test]
fn cluster_stripes_a_file_at_the_configured_width() {
    world::run(LIMIT, |w| {
        let names =
            w.server_builder().args(["--role=name", "--num-file-servers=3", "--replicas=1"]);
        let names = names.args(["--stripe-width=3", "--stripe-unit=8M"]).start();
        let stores = [0, 1, 2].map(|i| store(w, &names, &format!("store{i}")));
        let (a, bytes) = (w.mount(&names, "a"), vec![7; 16 << 20]);
        let mut before = [0; 3];
        // Returns how many objects each store gained since the last call, in descending order.
        let mut more = || {
            let now = stores.each_ref().map(objects);
            let mut more = [0, 1, 2].map(|i| now[i] - before[i]);
            before = now;
            more.sort_unstable_by(|a, b| b.cmp(a));
            more
        };
        fs::write(a.at("wide"), &bytes).unwrap();
        assert_eq!(more(), [2, 2, 0], "two 4 MiB objects per replica set");
        fs::write(a.at("narrow"), "").unwrap();
        sys::set_xattr(&a.at("narrow"), "user.dfs.stripe-width", b"1").unwrap();
        fs::write(a.at("narrow"), &bytes).unwrap();
        assert_eq!(more(), [4, 0, 0], "the file's attribute overrides the width");
        names.kill_and_restart();
        let b = w.mount(&names, "b");
        for name in ["wide", "narrow"] {
            assert!(fs::read(b.at(name)).unwrap() == bytes, "{name}");
        }
        let message = ["dfs_stores 3", "dfs_stores_planned 3", "dfs_copies_missing 0"];
        wait::until_true(LIMIT / 4, "the metrics show the stores", || {
            let metrics = names.metrics();
            message.iter().all(|message| metrics.lines().any(|line| line == *message))
        });
        assert!(names.metrics().contains(&format!("dfs_leads{{leader=\"{}\"}} 1", names.source())));
    });
}

#[test]
fn cluster_grows_from_a_single_server() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let alone = w.server_builder().data(&w.dir().join("first")).arg("--no-history").start();
        write(&w.mount(&alone, "before"), "old", 1);
        alone.stop();
        let data = w.dir().join("first");
        let names = w.server_builder().data(&data).arg("--num-file-servers=3").start();
        let stores = ["second", "third"].map(|name| store(w, &names, name));
        for store in &stores {
            wait::until_true(LIMIT / 4, "a replica of every object on the store", || {
                objects(store) == 7
            });
        }
        let a = w.mount(&names, "a");
        write(&a, "new", 2);
        check(&a, "old", 1);
        check(&w.mount(&names, "b"), "new", 2);
        fs::remove_dir_all(a.at("old")).unwrap();
        for store in &stores {
            wait::until_true(LIMIT / 4, "the space of removed files to be freed", || {
                objects(store) <= 7
            });
        }
        w.say("an existing data directory became the first of three stores");
    });
}

#[test]
fn cluster_fails_over_to_the_standby_name_server() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let first = engines.name_server(w, "first").start();
        let second = engines.name_server(w, "second").start_standby();
        let stores = ["store0", "store1", "store2"].map(|name| engines.store(w, name));
        let listed = format!("{},{}", first.source(), second.source());
        let a = w.mount_builder(&first, "a").source(listed).start();
        let asked = format!("{}:/", engines.zookeeper.address);
        let b = w.mount_builder(&first, "b").source(asked).option("oracle=zookeeper/dfs").start();
        write(&a, "first", 1);
        check(&b, "first", 1);
        let mut held = fs::File::create(a.at("held")).unwrap();
        held.write_all(b"before").unwrap();
        first.kill();
        let begun = Instant::now();
        held.write_all(b" and after").unwrap();
        held.sync_all().unwrap();
        drop(held);
        let away = begun.elapsed();
        write(&a, "second", 2);
        assert_eq!(fs::read(b.at("held")).unwrap(), b"before and after");
        check(&b, "second", 2);
        assert!(away < Duration::from_secs(30), "{away:?}");
        drop(stores);
        w.say(format_args!("the second name server took over {away:.1?} after the kill"));
    });
}

#[test]
fn cluster_fails_over_to_the_standby_of_an_unreachable_database() {
    world::run(LIMIT, |w| {
        let (network, hosts) = Network::new(w, 4);
        let host = |i: usize| postgresql::Host { net: hosts[i].net(), ip: hosts[i].ip() };
        let database = postgresql::Server::start_on(Some(host(0)));
        let standby = database.standby(host(1));
        let metadata = format!(
            "--metadata=postgresql://postgres@{},{}/postgres",
            hosts[0].ip(),
            hosts[1].ip()
        );
        let names = w.server_builder().on(&hosts[2]).arg("--role=name").arg(metadata).start();
        let builder = w.server_builder().data(&w.dir().join("store")).on(&hosts[3]);
        let leader = format!("--name-server={}", names.source());
        let _store = builder.arg("--role=store").arg(leader).start();
        let a = w.mount_builder(&names, "a").on(&hosts[2]).start();
        write(&a, "first", 1);
        // The primary's connections stay open but carry no traffic.
        for other in &hosts[1..] {
            network.cut(&hosts[0], other);
            network.cut(other, &hosts[0]);
        }
        standby.promote();
        let begun = Instant::now();
        fs::File::create(a.at("probe")).unwrap().sync_all().unwrap();
        let away = begun.elapsed();
        write(&a, "second", 2);
        let b = w.mount_builder(&names, "b").on(&hosts[2]).start();
        check(&b, "first", 1);
        check(&b, "second", 2);
        assert!(away < Duration::from_secs(30), "{away:?}");
        w.say(format_args!("the standby has all data, and writes resumed after {away:.1?}"));
    });
}

#[test]
fn cluster_keeps_writing_when_one_store_is_full() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().arg("--role=name").start();
        let small = w.small_disk("small", 32);
        let store = |data: &Path| {
            let builder = w.server_builder().data(data).arg("--role=store");
            builder.arg(format!("--name-server={}", names.source())).start()
        };
        let _stores = ["one", "two"].map(|name| store(&w.dir().join(name)));
        let full = store(&small.join("three"));
        let a = w.mount(&names, "a");
        for seed in 0..8 {
            write(&a, &format!("{seed}"), seed);
        }
        let b = w.mount(&names, "b");
        for seed in 0..8 {
            check(&b, &format!("{seed}"), seed);
        }
        w.say(format_args!("{} of {} objects fit into one of three stores", objects(&full), 8 * 7));
    });
}

#[test]
fn cluster_rebuilds_lost_metadata() {
    world::run(LIMIT, |w| {
        let name_server = || w.server_builder().arg("--role=name").arg("--num-file-servers=3");
        // This server is killed long before it would write its records to the stores.
        let names = name_server().env(("DFS_TEST_TIMERS", "repair=3600s")).start();
        let stores = ["store0", "store1", "store2"].map(|name| store(w, &names, name));
        let mut a = w.mount(&names, "a");
        write(&a, "kept", 1);
        fs::write(a.at("gone"), "x").unwrap();
        let before = tree::describe(a.path());
        a.unmount();
        names.kill();
        let names = name_server().at(names.address()).env(services::TIMERS).start();
        let all = stores.iter().map(Server::source).collect::<Vec<_>>().join(",");
        let (mut tried, rebuild) = (0, ["rebuild", "--from-stores", &all, "--data"]);
        // The restarted server writes the records that were pending when it was killed.
        let new = wait::until(LIMIT / 3, "all metadata to reach the stores", || {
            tried += 1;
            let new = w.dir().join(format!("new{tried}"));
            let mut command = Command::new(programs::ours("dfs-server"));
            let output = command.args(rebuild).arg(&new).output().unwrap();
            let message = String::from_utf8_lossy(&output.stdout);
            // The root, a directory, and five files.
            message.starts_with("7 files").then_some(new)
        });
        names.kill();
        let again = name_server().data(&new).at(names.address()).start();
        let b = w.mount(&again, "b");
        check(&b, "kept", 1);
        assert_eq!(tree::describe(b.path()), before);
        w.say("all metadata was rebuilt from the file stores");
    });
}
