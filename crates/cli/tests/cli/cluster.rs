//! Backups, checks and health of a cluster with separate file stores.

use crate::backup_safety::flip_bit;
use crate::login::administer;
use crate::world::{ServerDir, World, run, serve_at, until};
use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

/// A name server, which the command reaches through its socket, and its file stores.
struct Cluster {
    names: World,
    stores: Vec<World>,
    address: String,
    metrics: String,
}

fn free_address() -> String {
    dfs_fixtures::free_address().to_string()
}

impl Cluster {
    /// Starts a cluster of three stores; with the role `all`, the name server has one of them.
    fn start(ServerDir { base_dir }: ServerDir, role: &str, secured: bool) -> Cluster {
        let (address, metrics) = (free_address(), free_address());
        if secured {
            administer(&base_dir, "secure");
        }
        let options = format!(
            "--listen {address} --metrics-listen {metrics} --role {role} --num-file-servers 3"
        );
        let server = serve_at(&base_dir, &format!("unix:{}/s", base_dir.display()), &options);
        let names = World { base_dir, server };
        let store = |number| {
            let base_dir = World::without_server().base_dir;
            if secured {
                let line = administer(&names.base_dir, &format!("invite store{number} --store"));
                administer(&base_dir, &format!("join {line}"));
            }
            let options = format!("--role store --name-server {address}");
            World { server: serve_at(&base_dir, &free_address(), &options), base_dir }
        };
        let stores = (usize::from(role == "all")..3).map(store).collect();
        until("the cluster is healthy", || run(&mut names.dfs("health")).code == 0);
        Cluster { names, stores, address, metrics }
    }

    /// Runs a command that must find a problem, and returns its output.
    fn run_with_findings(&self, line: &str) -> String {
        let output = run(&mut self.names.dfs(line));
        assert_eq!((output.code, output.stderr.as_str()), (1, ""), "dfs {line}: {output:?}");
        output.stdout
    }

    fn kill_store(&mut self, number: usize) {
        self.stores[number].server.kill().unwrap();
        self.stores[number].server.wait().unwrap();
    }

    fn metrics(&self) -> String {
        let (mut stream, mut text) = (TcpStream::connect(&self.metrics).unwrap(), String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut text).unwrap();
        text
    }
}

#[test]
fn backup_of_a_secured_cluster_restores_into_a_new_cluster() {
    let mut cluster = Cluster::start(World::without_server(), "name", true);
    cluster.names.put_large("/file", b'a');
    cluster.names.ok("fsck");
    cluster.names.ok("scrub");
    // One intact replica is enough.
    cluster.kill_store(0);
    flip_bit(&cluster.stores[1].object("data", b'a'));
    cluster.names.ok("backup bk");
    assert!(cluster.names.transferred("bk") < 32 << 10);
    let base_dir = World::without_server();
    cluster.names.ok(&format!("restore bk {}/data", base_dir.base_dir.display()));
    drop(cluster);
    let restored = Cluster::start(base_dir, "all", true);
    assert!(restored.names.has_large("/file", b'a'));
    for store in &restored.stores {
        store.object("data", b'a');
    }
    restored.names.ok("scrub");
}

#[test]
fn scrub_checks_every_replica_and_repairs_from_an_intact_one() {
    let cluster = Cluster::start(World::without_server(), "name", false);
    cluster.names.put_large("/file", b'a');
    let replicas = Vec::from_iter(cluster.stores.iter().map(|store| store.object("data", b'a')));
    let intact = fs::read(&replicas[0]).unwrap();
    flip_bit(&replicas[0]);
    fs::remove_file(&replicas[1]).unwrap();
    assert!(
        cluster.run_with_findings("health").contains("1 missing, 1 object of 1 file is under-rep")
    );
    assert!(cluster.run_with_findings("fsck").contains("is missing\n") && !replicas[1].exists());
    let output = cluster.run_with_findings("scrub");
    assert_eq!(output.matches("(rewritten from ").count(), 2, "{output}");
    assert!(replicas.iter().all(|replica| fs::read(replica).unwrap() == intact));
    cluster.names.ok("scrub");
    replicas.iter().for_each(|replica| flip_bit(replica));
    assert!(cluster.run_with_findings("scrub").contains("/file: bytes 65536 to 131072 are lost"));
    let output = cluster.run_with_findings("health");
    assert!(
        output.contains("1 object of 1 file is lost") && !output.contains("0 objects"),
        "{output}"
    );
    assert!(cluster.names.fails("backup bk").contains("the backup has no intact copy"));
}

#[test]
fn dead_stores_fail_health_and_cost_neither_files_nor_the_backup() {
    let mut cluster = Cluster::start(World::without_server(), "name", false);
    cluster.names.put_large("/file", b'a');
    cluster.names.ok("backup bk");
    let before = cluster.names.ok("stat --json /file");
    cluster.kill_store(0);
    cluster.kill_store(1);
    let output = cluster.run_with_findings("health");
    assert!(output.contains("1 of 3 up") && output.contains("2 missing"), "{output}");
    assert!(output.contains("/file"), "{output}");
    cluster.kill_store(2);
    assert!(cluster.run_with_findings("health").contains("1 object of 1 file is unavailable"));
    until("the metrics count it", || {
        cluster.metrics().contains("\ndfs_objects{state=\"unavailable\"} 1\n")
    });
    let output = cluster.run_with_findings("fsck --repair");
    assert!(output.contains("are unavailable") && !output.contains("lost"), "{output}");
    assert_eq!(cluster.names.ok("stat --json /file"), before);
    assert!(cluster.names.fails("backup bk").contains("the backup keeps its intact copy"));
    assert!(cluster.names.restored("bk").has_large("/file", b'a'));
}

#[test]
fn revoked_store_is_given_up_with_a_warning_and_joins_again_as_its_log_says() {
    let mut cluster = Cluster::start(World::without_server(), "name", true);
    administer(&cluster.names.base_dir, "revoke store0");
    let log = cluster.stores[0].base_dir.join("log");
    let refusals = || {
        let log = fs::read_to_string(&log).unwrap();
        Vec::from_iter(log.lines().filter(|line| line.contains("refused this")).map(str::to_owned))
    };
    until("the store logs the refusal", || !refusals().is_empty());
    let listed = |names: &World| {
        let table = names.ok("stores");
        let addresses = table.split_whitespace().filter(|word| word.parse::<SocketAddr>().is_ok());
        BTreeSet::from_iter(addresses.map(str::to_owned))
    };
    let all = listed(&cluster.names);
    // The store keeps trying to register until it times out at the name server.
    until("the store is no longer listed", || listed(&cluster.names).len() == 2);
    let address = (&all - &listed(&cluster.names)).pop_first().unwrap();
    cluster.kill_store(0);
    let [line] = &refusals()[..] else { panic!("not logged once: {:?}", refusals()) };
    assert!(line.contains("`dfs-server join") && !line.contains("dfs login"), "{line}");

    let output = run(&mut cluster.names.dfs(&format!("stores drain {address}")));
    assert!(
        output.code == 0 && output.stderr.contains(&format!("{address} is down")),
        "{output:?}"
    );
    cluster.names.ok(&format!("stores drain --undo {address}"));

    let invitation = administer(&cluster.names.base_dir, "invite store0 --store");
    let store = &mut cluster.stores[0];
    administer(&store.base_dir, &format!("join {invitation}"));
    let options = format!("--role store --name-server {}", cluster.address);
    store.server = serve_at(&store.base_dir, &address, &options);
    until("the cluster is healthy", || run(&mut cluster.names.dfs("health")).code == 0);
}

#[test]
fn regression_store_is_recognized_by_its_address_in_any_spelling() {
    for secured in [false, true] {
        let cluster = Cluster::start(World::without_server(), "all", secured);
        let stores = cluster.names.ok("stores");
        let mut addresses = stores.split_whitespace().filter(|it| it.starts_with("127.0.0.1:"));
        let store = addresses.find(|it| *it != cluster.address).unwrap();
        for command in ["ls", "status", "stores"] {
            let output = cluster.names.fails(&format!("{command} --server {store}"));
            assert!(output.contains("this address is a file store"), "{command}: {output}");
        }
        let by_name = store.replace("127.0.0.1", "localhost");
        let output = run(&mut cluster.names.dfs(&format!("stores drain {by_name}")));
        assert!(output.code == 0 && !output.stderr.contains("is down"), "{output:?}");
        let stores = cluster.names.ok("stores");
        assert!(
            stores.lines().any(|it| it.starts_with("drain") && it.ends_with(store)),
            "{stores}"
        );
        let output = cluster.names.fails("stores drain localhost:1");
        assert!(output.contains("the stores are ") && output.contains(store), "{output}");
    }
}
