//! Kills, pauses and partitions random servers under load. Acknowledged writes must survive.

use dfs_tests::mount::Mount;
use dfs_tests::network::{Host, Network};
use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use dfs_tests::{sizes, wait};
use nix::sys::signal::Signal;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(300);
const STORES: usize = 4;
const MOUNTS: [&str; 3] = ["a", "b", "c"];
/// Number of files that each mount rewrites repeatedly.
const FILES: u32 = 12;

/// The minimum version that each file must have.
type Acknowledged = Mutex<BTreeMap<String, u64>>;

fn content(name: &str, version: u64) -> Vec<u8> {
    // Covers inline data, single objects and multiple objects.
    let size = [300, 90_000, 1_000_000, 5_000_000][(version % 4) as usize];
    dfs_tests::tree::repeated(format!("{name} {version}\n").as_bytes(), size)
}

fn version_of(name: &str, bytes: &[u8]) -> u64 {
    let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let text = String::from_utf8_lossy(line).into_owned();
    let version = text.strip_prefix(name).and_then(|rest| rest.trim().parse().ok());
    let version = version.unwrap_or_else(|| panic!("{name} begins with {text:?}"));
    assert!(bytes == content(name, version), "{name}: version {version} is corrupt");
    version
}

/// Replaces files atomically and records each acknowledged version.
fn write(
    directory: &Path,
    prefix: &str,
    mut random: StdRng,
    stop: &AtomicBool,
    done: &Acknowledged,
) {
    let mut version = 0;
    while !stop.load(Ordering::Relaxed) {
        version += 1;
        let name = format!("{prefix}{}", random.random_range(0..FILES));
        let (new, path) = (directory.join(format!("{name}.new")), directory.join(&name));
        let mut file = fs::File::create(&new).unwrap();
        file.write_all(&content(&name, version)).unwrap();
        file.sync_all().unwrap();
        drop(file);
        fs::rename(&new, &path).unwrap();
        done.lock().unwrap().insert(name, version);
    }
}

/// Reads the writers' files and asserts that none is older than its acknowledged version.
fn read(directory: &Path, mut random: StdRng, stop: &AtomicBool, done: &Acknowledged) {
    while !stop.load(Ordering::Relaxed) {
        let known = done.lock().unwrap().clone();
        if known.is_empty() {
            thread::yield_now();
            continue;
        }
        let (name, least) = known.iter().nth(random.random_range(0..known.len())).unwrap();
        let found = version_of(name, &fs::read(directory.join(name)).unwrap());
        assert!(found >= *least, "{name}: version {found}, {least} was acknowledged");
    }
}

/// The name server, the stores and the mounts, each on its own host where possible.
struct Cluster {
    names: Server,
    stores: Vec<Server>,
    mounts: Vec<Mount>,
    network: (Network, Vec<Host>),
}

impl Cluster {
    fn start(w: &World) -> Cluster {
        let network = Network::new(w, 1 + STORES + MOUNTS.len());
        let host = |i: usize| &network.1[i];
        let server = |i, name: &str| w.server_builder().data(&w.dir().join(name)).on(host(i));
        let names = server(0, "data").arg("--role=name").arg("--num-file-servers=4");
        // Acknowledged writes then survive the loss of any two stores.
        let names = names.arg("--min-write-replicas=3").start();
        let leader = format!("--name-server={}", names.source());
        let store = |i| server(i, &format!("store{i}")).arg("--role=store").arg(&leader).start();
        let stores = (1..=STORES).map(store).collect();
        let mounts = MOUNTS.iter().enumerate();
        let mounts = mounts
            .map(|(i, name)| w.mount_builder(&names, name).on(host(1 + STORES + i)).start())
            .collect();
        Cluster { names, stores, mounts, network }
    }

    /// Injects one temporary fault: a partition, a kill or a pause.
    fn inject_fault(&self, w: &World, random: &mut StdRng) {
        let pause = Duration::from_millis(random.random_range(50..2500));
        if random.random_bool(0.4) {
            let (network, hosts) = &self.network;
            let from = random.random_range(0..hosts.len());
            let to = (from + random.random_range(1..hosts.len())) % hosts.len();
            let both = random.random_bool(0.5);
            let way = if both { "and" } else { "to" };
            w.say(format_args!("partition: host {from} {way} {to} for {pause:?}"));
            let ways = [(from, to), (to, from)];
            let ways = &ways[..if both { 2 } else { 1 }];
            ways.iter().for_each(|(from, to)| network.cut(&hosts[*from], &hosts[*to]));
            thread::park_timeout(pause);
            ways.iter().for_each(|(from, to)| network.heal(&hosts[*from], &hosts[*to]));
            return;
        }
        let victim = match random.random_range(0..=self.stores.len()) {
            0 => &self.names,
            i => &self.stores[i - 1],
        };
        let is_killed = random.random_bool(0.6);
        let done = if is_killed { "killed" } else { "stopped" };
        w.say(format_args!("{done} {} for {pause:?}", victim.source()));
        if is_killed {
            victim.kill();
            thread::park_timeout(pause);
            victim.start();
        } else {
            victim.process().signal(Signal::SIGSTOP);
            thread::park_timeout(pause);
            victim.process().signal(Signal::SIGCONT);
        }
    }
}

#[test]
fn cluster_loses_nothing_under_random_faults() {
    world::run(LIMIT, |w| {
        let cluster = Cluster::start(w);
        let mounts = &cluster.mounts;
        let (stop, done) = (AtomicBool::new(false), Acknowledged::default());
        let faults = sizes::server_kills().min(FAULTS);
        thread::scope(|scope| {
            for (mount, (stream, prefix)) in mounts.iter().zip([(1, "x"), (2, "y")]) {
                let (random, stop, done) = (w.random(stream), &stop, &done);
                scope.spawn(move || write(mount.path(), prefix, random, stop, done));
            }
            let (random, stop, done, reader) = (w.random(3), &stop, &done, mounts[2].path());
            scope.spawn(move || read(reader, random, stop, done));
            let mut random = w.random(4);
            for _ in 0..faults {
                let before = done.lock().unwrap().values().sum::<u64>();
                cluster.inject_fault(w, &mut random);
                wait::until_true(LIMIT / 4, "the writers to make progress", || {
                    done.lock().unwrap().values().sum::<u64>() > before + 2
                });
            }
            stop.store(true, Ordering::Relaxed);
        });
        let lost = w.random(5).random_range(0..STORES);
        [lost, (lost + 1) % STORES].iter().for_each(|i| cluster.stores[*i].kill());
        let host = cluster.network.1.last().expect("there are hosts");
        let cold = w.mount_builder(&cluster.names, "cold").on(host).start();
        let done = done.into_inner().unwrap();
        for (name, version) in &done {
            let found = version_of(name, &fs::read(cold.at(name)).unwrap());
            assert!(found >= *version, "{name}: version {found}, {version} was acknowledged");
        }
        w.say(format_args!("{faults} faults, {} files are intact", done.len()));
    });
}

/// Maximum faults per run, because the number of restarts per server is limited.
const FAULTS: usize = 20;
