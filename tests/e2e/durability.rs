//! What `fsync` has acknowledged survives the loss of one disk: each deployment of the manual, with
//! default settings, times each of its disks, under load.
//!
//! The writer's mount ends together with the metadata, so its cache cannot repair anything.

use crate::bucket::site::{Site, URL};
use crate::budgets::draw_numbers;
use crate::cluster::services::until_metric;
use crate::cluster::{objects, store};
use dfs_tests::mount::{Mount, MountBuilder};
use dfs_tests::secured::administer;
use dfs_tests::server::{Server, ServerBuilder};
use dfs_tests::shell::{self, Running};
use dfs_tests::world::{self, World};
use dfs_tests::{postgresql, programs, tree, wait, zookeeper};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

const LIMIT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_secs(90);
const DEFAULT_TIMERS: (&str, &str) = ("DFS_TEST_TIMERS", "collection=120s");
/// Writes beginnings of the file `$1` into the directory `$2`, and appends the name and the length
/// of each to `$3` once it is durable. Every other file gets its name by a rename.
const WRITER: &str = r#"mkdir "$2"; cd "$2"; n=0
    while n=$((n + 1)); do
        length=$((n % 3 == 0 ? 100000 + n : n))
        dd if="$1" of=$n bs=$length count=1 conv=fsync status=none
        if [ $((n % 2)) = 0 ]; then mv $n renamed-$n; sync .; name=renamed-$n; else name=$n; fi
        echo "${2##*/}/$name $length" >>"$3"
    done"#;

/// Three programs that write to one mount.
struct Load {
    mount: Mount,
    writers: [Running; 3],
    source: Vec<u8>,
    acknowledged: PathBuf,
}

impl Load {
    /// Returns when some files have been acknowledged.
    fn start(w: &World, mount: Mount) -> Load {
        let (source, file) =
            (tree::random_bytes(&mut w.random(1), 200_000), w.dir().join("source"));
        let acknowledged = w.dir().join("acknowledged");
        fs::write(&file, &source).unwrap();
        fs::write(&acknowledged, "").unwrap();
        let writers = ["x", "y", "z"].map(|name| {
            let mut sh = Command::new("sh");
            sh.args(["-ec", WRITER, "sh"]).args([&file, &mount.at(name), &acknowledged]);
            sh.stderr(Stdio::null());
            Running::start(sh)
        });
        let mut load = Load { mount, writers, source, acknowledged };
        load.progress();
        load
    }

    /// The path and the length of each durable file.
    fn files(&self) -> Vec<(String, usize)> {
        let text = fs::read_to_string(&self.acknowledged).unwrap();
        let file = |line: &str| {
            let (path, length) = line.strip_suffix('\n')?.split_once(' ')?;
            Some((path.into(), length.parse().unwrap()))
        };
        text.split_inclusive('\n').filter_map(file).collect()
    }

    fn progress(&mut self) {
        let before = self.files().len();
        wait::until_true(STEP, "further durable files", || {
            assert!(self.writers.iter_mut().all(Running::is_running), "a write has failed");
            self.files().len() >= before + 24
        });
    }

    fn stop(&mut self) {
        self.mount.kill_and_detach();
        self.writers.iter_mut().for_each(|writer| _ = writer.end_within(STEP));
    }

    fn verify(&self, w: &World, server: &Server) {
        let (mount, files) = (mount(w, server, "reader"), self.files());
        let is_lost = |(path, length): &&(String, usize)| {
            !fs::read(mount.at(path)).is_ok_and(|bytes| bytes == self.source[..*length])
        };
        let lost = Vec::from_iter(files.iter().filter(is_lost));
        assert!(lost.is_empty(), "of {} durable files, these are lost: {lost:?}", files.len());
    }

    /// For a loss that needs no administrator.
    fn continue_and_verify(mut self, w: &World, server: &Server) {
        self.progress();
        self.stop();
        self.verify(w, server);
    }
}

fn lose_disk(server: &Server) {
    server.kill();
    fs::remove_dir_all(server.data()).unwrap();
}

fn dfs(w: &World, server: &Server, command: &str) -> String {
    let (dfs, address) = (programs::ours("dfs"), server.source());
    shell::script(STEP, w.dir(), &format!("{dfs:?} --server {address} {command} 2>&1 || true"))
}

fn until_health(w: &World, server: &Server, status: &str, text: &str) {
    wait::until_true(STEP, text, || {
        let health = dfs(w, server, "health");
        health.lines().any(|line| line.contains(status) && line.contains(text))
    });
}

/// A server with authentication in the role `role`, and further file stores.
fn with_stores(w: &World, role: &str, stores: usize) -> (Server, Vec<Server>) {
    let data = w.dir().join("first");
    administer(&data, "secure");
    let server = w.server_builder().data(&data).arg(format!("--role={role}")).start();
    shell::script(STEP, w.dir(), "cp -a first/security security");
    let add = |number: usize| {
        let store = store(w, &server, &format!("store{number}"));
        // A single server restarts when it gets its first store.
        until_metric(&server, &format!("dfs_stores {}", number + usize::from(role == "all")));
        store
    };
    let stores = (1..=stores).map(add).collect();
    (server, stores)
}

fn mount(w: &World, server: &Server, name: &str) -> Mount {
    let has_members = server.data().join("security").exists();
    let invitation =
        has_members.then(|| administer(server.data(), &format!("invite {name} --root")));
    let options = invitation.map(|invitation| format!("invite={invitation}")).into_iter();
    options.fold(w.mount_builder(server, name), MountBuilder::option).start()
}

/// Rebuilds the metadata from a store, and serves it at the address of the lost server.
fn rebuilt(w: &World, lost: &Server, store: &Server, flags: &str) -> Server {
    let (program, store) = (programs::ours("dfs-server"), store.source());
    shell::script(
        STEP,
        w.dir(),
        &format!("{program:?} rebuild --from-stores {store} {flags} --data new"),
    );
    w.server_builder().data(&w.dir().join("new")).arg("--role=name").at(lost.address()).start()
}

fn loses_the_first_disk(role: &'static str, stores: usize) {
    world::run(LIMIT, move |w| {
        let (server, stores) = with_stores(w, role, stores);
        let mut load = Load::start(w, mount(w, &server, "writer"));
        lose_disk(&server);
        load.stop();
        let partial = if role == "all" { "--allow-partial" } else { "" };
        load.verify(w, &rebuilt(w, &server, &stores[0], &format!("--security security {partial}")));
    });
}

fn loses_a_store(role: &'static str, stores: usize) {
    world::run(LIMIT, move |w| {
        let (server, stores) = with_stores(w, role, stores);
        let load = Load::start(w, mount(w, &server, "writer"));
        lose_disk(&stores[0]);
        load.continue_and_verify(w, &server);
    });
}

#[test]
fn server_with_one_store_loses_its_disk() {
    loses_the_first_disk("all", 1);
}

#[test]
fn server_with_one_store_loses_the_store() {
    loses_a_store("all", 1);
}

#[test]
fn server_with_two_stores_loses_its_disk() {
    loses_the_first_disk("all", 2);
}

#[test]
fn server_with_two_stores_loses_a_store() {
    loses_a_store("all", 2);
}

#[test]
fn name_server_with_three_stores_loses_its_disk() {
    loses_the_first_disk("name", 3);
}

#[test]
fn name_server_with_three_stores_loses_a_store() {
    loses_a_store("name", 3);
}

#[test]
fn server_with_a_bucket_loses_its_disk() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").env(DEFAULT_TIMERS).start();
        let mut load = Load::start(w, mount(w, &server, "writer"));
        lose_disk(&server);
        load.stop();
        site.sh(&server, &format!("dfs restore {URL} new --key-file key"));
        load.verify(w, &site.server("new").arg("--adopt=1").start());
    });
}

#[test]
fn fsync_uploads_one_segment() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").env(DEFAULT_TIMERS).start();
        let mount = w.mount(&server, "a");
        let segments_after = |names: std::ops::Range<u32>| {
            for name in names {
                assert!(
                    shell::output_within(STEP, sync(&mount, &name.to_string(), 1)).status.success()
                );
            }
            site.s3.keys("/metadata/log/")
        };
        let before = segments_after(0..1);
        let added = segments_after(1..21).iter().filter(|key| !before.contains(key)).count();
        // The periodic update, every 20 s, may add a few.
        assert!((20..=24).contains(&added), "{added} segments for 20 calls");
    });
}

#[test]
fn server_with_a_bucket_loses_its_database() {
    world::run(LIMIT, |w| {
        let (mut database, site) = (postgresql::Server::start(), Site::start(w));
        let server = site.server("data").env(DEFAULT_TIMERS).arg("--role=name");
        let server = server.arg(format!("--metadata={}", database.database())).start();
        let mut load = Load::start(w, mount(w, &server, "writer"));
        database.kill();
        lose_disk(&server);
        load.stop();
        site.sh(&server, &format!("dfs restore {URL} new --key-file key"));
        load.verify(w, &site.server("new").arg("--adopt=1").start());
    });
}

fn name_server<'w>(w: &'w World, name: &str, database: &str) -> ServerBuilder<'w> {
    let builder = w.server_builder().data(&w.dir().join(name)).arg("--role=name");
    builder.arg(format!("--metadata={database}"))
}

/// The address of the database `postgres` on these servers.
fn address_of(servers: &[&postgresql::Server]) -> String {
    let hosts = servers.iter().map(|it| it.directory()).map(Path::to_string_lossy);
    format!("host={} user=postgres dbname=postgres", Vec::from_iter(hosts).join(","))
}

#[test]
fn cluster_loses_its_leader_and_then_its_only_database() {
    world::run(LIMIT, |w| {
        let (zookeeper, mut database) = (zookeeper::Server::start(), postgresql::Server::start());
        let (url, oracle) =
            (database.database(), format!("--oracle=zookeeper://{}/dfs", zookeeper.address));
        let leader = name_server(w, "leader", &url).arg(&oracle).start();
        let standby = name_server(w, "standby", &url).arg(&oracle).start_standby();
        let source = format!("{},{}", leader.source(), standby.source());
        let stores = ["store0", "store1", "store2"].map(|name| {
            let builder = w.server_builder().data(&w.dir().join(name)).arg("--role=store");
            builder.arg(format!("--name-server={source}")).start()
        });
        let mut load = Load::start(w, w.mount_builder(&leader, "writer").source(source).start());
        lose_disk(&leader);
        load.progress();
        database.kill();
        lose_disk(&standby);
        load.stop();
        load.verify(w, &rebuilt(w, &standby, &stores[0], ""));
    });
}

#[test]
fn cluster_loses_the_primary_of_a_synchronous_standby() {
    world::run(LIMIT, |w| {
        let mut primary = postgresql::Server::start();
        let standby = primary.standby(None);
        let names = name_server(w, "names", &address_of(&[&primary, &standby])).start();
        let _stores = ["store0", "store1"].map(|name| store(w, &names, name));
        let load = Load::start(w, w.mount(&names, "writer"));
        assert!(!dfs(w, &names, "health").contains("durability"));
        primary.kill();
        standby.promote();
        load.continue_and_verify(w, &names);
    });
}

#[test]
fn regression_asynchronous_standby_needs_an_option_and_health_names_the_risk() {
    world::run(LIMIT, |w| {
        let primary = postgresql::Server::start();
        let url = primary.database();
        let names = name_server(w, "names", &url).start();
        let _standby = primary.asynchronous_standby(None);
        until_health(w, &names, "FAILED", "promotion of a PostgreSQL standby would lose");
        names.stop();
        let mut again = Command::new(programs::ours("dfs-server"));
        again.args(["--role=name", "--no-authentication", "--metadata", &url, "--data"]);
        again.arg(names.data()).arg(format!("--listen={}", names.source()));
        let refused = shell::describe(&shell::output_within(STEP, again));
        for name in ["synchronous_standby_names", "--allow-asynchronous-standby"] {
            assert!(refused.contains(name), "{refused}");
        }
        let allowed = name_server(w, "names", &url).arg("--allow-asynchronous-standby").start();
        until_health(w, &allowed, "warning", "promotion of a PostgreSQL standby would lose");
    });
}

/// A program that writes and syncs a file.
fn sync(mount: &Mount, name: &str, bytes: usize) -> Command {
    let mut dd = Command::new("dd");
    dd.args(["if=/dev/urandom", "count=1", "conv=fsync", "status=none"]);
    dd.args([format!("bs={bytes}"), format!("of={}", mount.at(name).display())]);
    dd
}

#[test]
fn regression_last_of_three_stores_acknowledges_nothing_but_the_last_of_two_does() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().arg("--role=all").start();
        let second = store(w, &server, "second");
        until_metric(&server, "dfs_stores 2");
        let hard = w.mount(&server, "hard");
        let succeeds = |command| shell::output_within(STEP, command).status.success();
        second.kill();
        assert!(succeeds(sync(&hard, "a", 100_000)));
        until_health(w, &server, "FAILED", "stores");

        second.start();
        let third = store(w, &server, "third");
        let soft = w.mount_builder(&server, "soft").option("soft=2s").start();
        assert!(succeeds(sync(&soft, "b", 100_000)));
        [&second, &third].into_iter().for_each(Server::kill);
        let mut waiting =
            [("c", 1), ("d", 100_000)].map(|(name, n)| Running::start(sync(&hard, name, n)));
        assert!(!succeeds(sync(&soft, "e", 1)));
        // Only `fsync` waits.
        shell::script(STEP, hard.path(), "echo x >closed; cat c closed >/dev/null");
        assert!(waiting.iter_mut().all(Running::is_running));
        third.start();
        assert!(waiting.iter_mut().all(|process| process.end_within(STEP).success()));
    });
}

#[test]
fn regression_killed_writer_ends_while_its_relayed_data_waits_for_the_stores() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let stores = [2, 3].map(|count| {
            let store = store(w, &server, &format!("store{count}"));
            until_metric(&server, &format!("dfs_stores {count}"));
            store
        });
        let mount = w.mount(&server, "local");
        stores.iter().for_each(Server::kill);
        let mut writer = Running::start(sync(&mount, "file", 1 << 20));
        wait::until_true(STEP, "the data is written", || {
            fs::metadata(mount.at("file")).is_ok_and(|file| file.len() == 1 << 20)
        });
        writer.signal(nix::sys::signal::Signal::SIGKILL);
        writer.end_within(STEP / 3);
        stores[0].start();
    });
}

#[test]
fn regression_fsync_of_a_new_empty_file_with_a_time_reaches_the_store() {
    world::run(LIMIT, |w| {
        w.lengthen_deadlines();
        let names = w.server_builder().arg("--role=name").start();
        let (store, mut mount) = (store(w, &names, "store"), w.mount(&names, "writer"));
        draw_numbers(&names, &mount);
        let file = fs::File::create(mount.at("drawing/marker")).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).and_then(|()| file.sync_all()).unwrap();
        lose_disk(&names);
        mount.kill_and_detach();
        drop(file);
        let names = rebuilt(w, &names, &store, "");
        assert!(w.mount(&names, "reader").at("drawing/marker").exists());
    });
}

#[test]
fn regression_replica_of_a_dead_store_goes_to_its_failure_domain() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().args(["--role=name", "--replicas=2"]).start();
        let stores = ["a1", "a2", "a3", "b1", "b2"].map(|name| {
            let builder = w.server_builder().data(&w.dir().join(name)).arg("--role=store");
            let builder = builder.arg(format!("--host-group={}", &name[..1]));
            builder.arg(format!("--name-server={}", names.source())).start()
        });
        until_metric(&names, "dfs_stores 5");
        let mount = w.mount(&names, "a");
        stores[3].kill();
        (0..20).for_each(|n| fs::write(mount.at(n.to_string()), [n; 100_000]).unwrap());
        assert_eq!(objects(&stores[4]), 20);
    });
}

#[test]
fn asynchronous_copy_lets_fsync_pass_an_outage_and_health_names_the_risk() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().args(["--role=name", "--allow-asynchronous-copy"]).start();
        let stores = ["store0", "store1", "store2"].map(|name| store(w, &names, name));
        until_health(w, &names, "warning", "would lose about 20 s of fsynced changes");
        stores.iter().for_each(Server::kill);
        let mount = w.mount(&names, "a");
        assert!(shell::output_within(STEP, sync(&mount, "a", 1)).status.success());
    });
}

#[test]
fn store_on_the_machine_of_its_server_joins_without_an_invitation() {
    world::run(LIMIT, |w| {
        let (server, address) = (w.server(), dfs_tests::server::free_address());
        let start = |name: &str| {
            let mut store = Command::new(programs::ours("dfs-server"));
            store.args(["--role=store", "--name-server", &server.source(), "--data"]);
            store.arg(w.dir().join(name)).arg(format!("--listen={address}"));
            store.env_remove("DFS_NO_AUTHENTICATION").stdout(Stdio::null()).stderr(Stdio::null());
            Running::start(store)
        };
        let first = start("first");
        until_metric(&server, "dfs_stores 2");
        drop(first);
        let _replacement = start("replacement");
        let name = format!("store-127-0-0-1-{}.2", address.port());
        wait::until_true(STEP, &name, || administer(server.data(), "clients").contains(&name));
    });
}
