//! An authenticated cluster of two name servers and four file stores, with a writer.

use crate::cluster::services::{STEP, until_metric};
use dfs_tests::disk::LoopDisk;
use dfs_tests::mount::Mount;
use dfs_tests::relay::Relay;
use dfs_tests::secured::administer;
use dfs_tests::server::{Server, free_address};
use dfs_tests::world::World;
use dfs_tests::{postgresql, programs, shell, tree, wait, zookeeper};
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// A store is given up after 7 s, and its disk is checked every second.
const TIMERS: (&str, &str) = ("DFS_TEST_TIMERS", "repair=4s");

/// The parts that a fault can hit are the name servers, of which the first leads, and the first store.
pub struct Site<'w> {
    pub w: &'w World,
    pub mount: Mount,
    pub names: [Server; 2],
    pub stores: Vec<Server>,
    /// The disks of the name servers.
    pub name_disks: [LoopDisk; 2],
    /// The disk of the first store.
    pub disk: LoopDisk,
    /// In front of the first store.
    pub to_store: Relay,
    /// Between the first name server and the database, and ZooKeeper.
    pub to_database: Relay,
    pub to_zookeeper: Relay,
    pub zookeeper: zookeeper::Server,
    pub postgresql: postgresql::Server,
    /// The number of files that were synced.
    written: usize,
}

fn content(number: usize) -> Vec<u8> {
    tree::repeated(format!("file {number}\n").as_bytes(), 200_000)
}

fn oracle(address: &str) -> String {
    format!("--oracle=zookeeper://{address}/dfs")
}

fn metadata(port: u16) -> String {
    format!("--metadata=postgresql://postgres@127.0.0.1:{port}/postgres")
}

/// Starts a server that joins the cluster of `leader` with one command.
pub fn joining<'w>(
    w: &'w World,
    leader: &Server,
    data: &Path,
    kind: &str,
) -> dfs_tests::server::ServerBuilder<'w> {
    let name = data.file_name().unwrap().display();
    let invitation = administer(leader.data(), &format!("invite {name} {kind}"));
    w.server_builder().data(data).env(TIMERS).arg(format!("--join={invitation}"))
}

impl<'w> Site<'w> {
    pub fn start(w: &'w World) -> Site<'w> {
        let (zookeeper, postgresql) =
            (zookeeper::Server::start(), postgresql::Server::start_on_loopback());
        let to_database = Relay::to(([127, 0, 0, 1], postgresql.port()).into());
        let to_zookeeper = Relay::to(zookeeper.address.parse().unwrap());
        let [disk, name_disks @ ..] = ["disk", "disk1", "disk2"]
            .map(|name| LoopDisk::new(w, &w.dir().join(name), "ext4", 256));
        let first = w.server_builder().data(&name_disks[0].path().join("first")).env(TIMERS);
        let first = first.args(["--secure", "--role=name", "--num-file-servers=4"]);
        let first = first.arg(oracle(&to_zookeeper.address().to_string()));
        let first = first.arg(metadata(to_database.address().port())).start();
        let second = joining(w, &first, &name_disks[1].path().join("second"), "--name-server");
        let second = second.arg(oracle(&zookeeper.address)).arg(metadata(postgresql.port()));
        let second = second.arg("--num-file-servers=4").start_standby();
        let address = free_address();
        let to_store = Relay::to(address);
        let store =
            |data: &Path| joining(w, &second, data, "--store").arg(oracle(&zookeeper.address));
        let faulty = store(&disk.path().join("store0")).at(address);
        let mut stores = vec![faulty.arg(format!("--advertise={}", to_store.address())).start()];
        stores.extend((1..4).map(|n| store(&w.dir().join(format!("store{n}"))).start()));
        stores.iter().for_each(|store| until_metric(store, "dfs_filestore_registered 1"));
        let invitation = administer(first.data(), "invite a --root --admin");
        let both = format!("{},{}", first.source(), second.source());
        let mount = w.mount_builder(&first, "a").source(both);
        let (mount, names) =
            (mount.option(format!("invite={invitation}")).start(), [first, second]);
        let written = 0;
        Site {
            w,
            mount,
            names,
            stores,
            name_disks,
            disk,
            to_store,
            to_database,
            to_zookeeper,
            zookeeper,
            postgresql,
            written,
        }
    }

    /// Replaces the standby by a new one at its address, with an empty data directory.
    pub fn reinstall_standby(&mut self) {
        let (old, port) = (&self.names[1], self.postgresql.port());
        old.kill();
        fs::remove_dir_all(old.data()).unwrap();
        let new =
            joining(self.w, &self.names[0], &old.data().with_file_name("third"), "--name-server");
        let new = new.at(old.address()).arg(oracle(&self.zookeeper.address)).arg(metadata(port));
        self.names[1] = new.arg("--num-file-servers=4").start_standby();
    }

    /// Runs `dfs` with the mount's login.
    pub fn dfs(&self, args: &[&str]) -> Output {
        let both = self.names.each_ref().map(Server::source).join(",");
        let mut command = Command::new(programs::ours("dfs"));
        command.args(args).args(["--server", &both]);
        command.env("DFS_IDENTITIES", self.w.dir().join("identities-a"));
        shell::output_within(2 * STEP, command)
    }

    /// Writes and syncs new files. Returns how long each took.
    pub fn write(&mut self, count: usize) -> Vec<Duration> {
        let numbers = self.written..self.written + count;
        self.written += count;
        let write = |number: usize| {
            let began = Instant::now();
            let mut file = File::create(self.mount.at(number.to_string())).unwrap();
            file.write_all(&content(number)).unwrap();
            file.sync_all().unwrap();
            began.elapsed()
        };
        numbers.map(write).collect()
    }

    /// Waits until a line of `dfs health` begins with `start` and contains `text`.
    pub fn until_health(&self, start: &str, text: &str) {
        wait::until_true(2 * STEP, &format!("health says {start} {text}"), || {
            wait::pause(Duration::from_millis(250));
            let health = String::from_utf8(self.dfs(&["health"]).stdout).unwrap();
            health.lines().any(|line| line.starts_with(start) && line.contains(text))
        });
    }

    /// Whether a store has the data of every synced file.
    pub fn has_everything(&self, store: &Server) -> bool {
        let script = "grep -rahx -m1 'file [0-9]*' objects | sort -u | wc -l";
        shell::script(STEP, store.data(), script).trim() == self.written.to_string()
    }

    /// Requires that a client without a cache reads every synced file.
    pub fn verify(&self) {
        let copy = self.w.dir().join("copy");
        let output = self.dfs(&["get", "/", copy.to_str().unwrap()]);
        assert!(output.status.success(), "{}", shell::describe(&output));
        for number in 0..self.written {
            assert!(
                fs::read(copy.join(number.to_string())).unwrap() == content(number),
                "{number}"
            );
        }
    }
}
