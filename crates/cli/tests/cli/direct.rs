//! Transfers between the command and the file stores that bypass the name server.

use crate::firewall::{Firewall, Rule};
use crate::login::administer;
use crate::world::{World, end_of, run, serve_at, until};
use rustix::fs::{XattrFlags, setxattr};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::{Command, Stdio};

const MIB: u64 = 1 << 20;
/// The name server reads one byte of an object that its store has not reported yet.
const NEAR_ZERO: u64 = 16;

/// A name server and three stores, which keep one replica of each object.
struct Cluster {
    names: World,
    stores: Vec<World>,
    address: String,
    metrics: String,
    firewall: Firewall,
}

fn free_address() -> String {
    dfs_fixtures::free_address().to_string()
}

/// Bytes that differ from stripe to stripe.
fn pattern(len: u64, seed: u8) -> Vec<u8> {
    let mut bytes = Vec::from_iter((0..251).map(|byte| byte ^ seed)).repeat(len as usize / 251 + 1);
    bytes.truncate(len as usize);
    bytes
}

/// The number of objects below a directory that are a whole stripe.
fn stripes_in(path: &Path) -> usize {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| stripes_in(&entry.path())).sum(),
        Err(_) => usize::from(path.metadata().is_ok_and(|file| file.len() >= 4 * MIB)),
    }
}

impl Cluster {
    /// With `secured`, the command acts as an unprivileged user, who owns the root directory.
    fn start(width: u32, secured: bool) -> Cluster {
        let (base_dir, firewall) = (World::without_server().base_dir, Firewall::default());
        let (address, metrics) = (free_address(), free_address());
        let mut options = format!(
            "--listen {address} --metrics-listen {metrics} --role name --num-file-servers 3 \
             --replicas 1 --stripe-width {width}"
        );
        if secured {
            administer(&base_dir, "secure");
            // The group is for the user of the Unix socket, who need not be root.
            options += &format!(" --root-owner daemon:{} --root-mode 775", nix::unistd::getegid());
        }
        let server = serve_at(&base_dir, &format!("unix:{}/s", base_dir.display()), &options);
        let names = World { base_dir, server };
        let store = |number| {
            let (base_dir, listen) = (World::without_server().base_dir, free_address());
            if secured {
                let line = administer(&names.base_dir, &format!("invite store{number} --store"));
                administer(&base_dir, &format!("join {line}"));
            }
            let proxy = firewall.protect(listen.clone());
            let options = format!("--role store --name-server {address} --advertise {proxy}");
            World { server: serve_at(&base_dir, &listen, &options), base_dir }
        };
        let stores = (0..3).map(store).collect();
        until("the cluster is healthy", || run(&mut names.dfs("health")).code == 0);
        let cluster = Cluster { names, stores, address, metrics, firewall };
        if secured {
            let line = administer(&cluster.names.base_dir, "invite user --as daemon");
            cluster.ok(&format!("login {line}"));
        }
        cluster
    }

    fn dfs(&self, line: &str) -> Command {
        let (mut command, base_dir) = (self.names.dfs(line), &self.names.base_dir);
        command.env("DFS_SERVER", &self.address).env("DFS_IDENTITIES", base_dir.join("identities"));
        command.env("XDG_STATE_HOME", base_dir.join("state"));
        command
    }

    fn ok(&self, line: &str) {
        let output = run(&mut self.dfs(line));
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "dfs {line}");
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.names.base_dir.join(name), bytes).unwrap();
    }

    fn has(&self, name: &str, bytes: &[u8]) -> bool {
        fs::read(self.names.base_dir.join(name)).unwrap() == bytes
    }

    /// The bytes that the name server has read and written.
    fn relayed(&self) -> [u64; 2] {
        let (mut stream, mut text) = (TcpStream::connect(&self.metrics).unwrap(), String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut text).unwrap();
        ["read", "write"].map(|op| {
            let name = format!("dfs_object_io_bytes_total{{op=\"{op}\"}} ");
            text.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
        })
    }

    fn assert_nothing_relayed(&self) {
        let [read, written] = self.relayed();
        assert!(read <= NEAR_ZERO && written == 0, "read {read}, wrote {written}");
    }

    fn stripes(&self) -> Vec<usize> {
        self.stores.iter().map(|store| stripes_in(&store.base_dir.join("data/objects"))).collect()
    }

    fn filter_clients(&self, rule: Rule) {
        let servers = self.stores.iter().chain([&self.names]).map(|world| world.server.id());
        self.firewall.set(rule, servers.collect());
    }
}

fn put_get_and_sync_bypass_the_name_server(secured: bool) -> Cluster {
    let cluster = Cluster::start(3, secured);
    let (first, second) = (pattern(12 * MIB, 1), pattern(12 * MIB, 2));
    cluster.write("first", &first);
    cluster.ok("put first /");
    assert_eq!(cluster.stripes(), [1, 1, 1]);
    cluster.ok("get /first copy");
    assert!(cluster.has("copy", &first));
    // The objects of a copy are named after another file.
    cluster.ok("cp /first /shared");
    cluster.ok("rm /first");
    fs::create_dir(cluster.names.base_dir.join("synced")).unwrap();
    cluster.write("synced/second", &second);
    cluster.ok("sync synced --once");
    assert!(cluster.has("synced/shared", &first));
    assert_eq!(cluster.stripes(), [2, 2, 2]);
    cluster.ok("get /second copy");
    assert!(cluster.has("copy", &second));
    cluster.assert_nothing_relayed();
    cluster
}

#[test]
fn large_files_bypass_the_name_server() {
    put_get_and_sync_bypass_the_name_server(false);
}

#[test]
fn large_files_bypass_the_name_server_with_authentication() {
    let cluster = put_get_and_sync_bypass_the_name_server(true);
    // A client on the Unix socket has no certificate for the stores.
    cluster.names.ok("get /second relayed");
    cluster.names.ok("put relayed /");
    assert!(cluster.has("relayed", &pattern(12 * MIB, 2)));
    assert_eq!(cluster.relayed().map(|bytes| bytes / MIB), [12, 12]);
}

#[test]
fn direct_transfer_keeps_holes_and_follows_the_width_of_the_file() {
    let cluster = Cluster::start(1, false);
    let path = cluster.names.base_dir.join("sparse");
    let file = File::create(&path).unwrap();
    setxattr(&path, "user.dfs.stripe-width", b"3", XattrFlags::empty()).unwrap();
    cluster.ok("put sparse /");
    // Three whole stripes, and short runs around a short and a long hole.
    for (off, len) in [(0, 12 * MIB + 5), (12 * MIB + 20_000, 70_000), (23 * MIB, MIB + 9)] {
        file.write_all_at(&pattern(len, 3), off).unwrap();
    }
    for size in [24 * MIB + 9, 30 * MIB] {
        file.set_len(size).unwrap();
        cluster.ok("put sparse /");
        assert!(!cluster.stripes().contains(&0), "{:?}", cluster.stripes());
        cluster.ok("get /sparse copy");
        assert!(cluster.has("copy", &fs::read(&path).unwrap()));
        let blocks = cluster.names.base_dir.join("copy").metadata().unwrap().blocks();
        assert!(blocks * 512 < 14 * MIB, "{blocks} blocks");
    }
    cluster.assert_nothing_relayed();
}

#[test]
fn download_outlasts_the_removal_of_its_file_and_the_route_to_the_stores() {
    // Longer than what is read before the cut, together with the largest window.
    let len = 56 * MIB + dfs_core::window::WINDOW_MAX;
    let (cluster, bytes) = (Cluster::start(3, true), pattern(len, 4));
    cluster.write("file", &bytes);
    cluster.ok("put file /");
    let mut command = cluster.dfs("cat /file");
    let mut cat = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let (mut output, mut read) = (cat.stdout.take().unwrap(), vec![0]);
    output.read_exact(&mut read).unwrap();
    cluster.ok("rm /file");
    cluster.ok("trash purge /file");
    cluster.names.ok("gc");
    assert_eq!(cluster.stripes().iter().sum::<usize>(), 46);
    // Past the objects that were in flight.
    output.by_ref().take(33 * MIB).read_to_end(&mut read).unwrap();
    cluster.assert_nothing_relayed();
    cluster.filter_clients(Rule::CutAfter(0));
    output.read_to_end(&mut read).unwrap();
    assert_eq!(end_of(cat).code, 0);
    assert!(read == bytes);
    assert!((4 * MIB..len - 32 * MIB).contains(&cluster.relayed()[0]), "{:?}", cluster.relayed());
    until("the objects are collected", || {
        cluster.names.ok("gc");
        cluster.stripes() == [0, 0, 0]
    });
}

#[test]
fn name_server_relays_what_the_client_cannot_transfer_directly() {
    let (cluster, other) = (Cluster::start(3, false), World::without_server().base_dir);
    let address = free_address();
    let _other =
        World { server: serve_at(&other, &address, "--no-authentication"), base_dir: other };
    // More stripes than are in flight, so that a transfer has objects in every state.
    for (seed, rule, len) in [
        (5, Rule::Drop, 5 * MIB),
        (6, Rule::CutAfter(MIB), 40 * MIB + 7),
        (7, Rule::Redirect(address), 12 * MIB),
    ] {
        let (bytes, before) = (pattern(len, seed), cluster.relayed());
        cluster.filter_clients(rule.clone());
        cluster.write("file", &bytes);
        cluster.ok("put file /");
        assert_eq!((cluster.relayed()[1] - before[1]) / MIB, len / MIB, "{rule:?}");
        cluster.ok("get /file copy");
        assert!(cluster.has("copy", &bytes), "{rule:?}");
    }
}

#[test]
fn changed_blocks_go_to_the_stores_of_a_secured_cluster() {
    let (cluster, mut data) = (Cluster::start(3, true), crate::link::random(12 * MIB, 1));
    for changed in [0, 5 * MIB, 12 * MIB - 1] {
        data[changed as usize] ^= 1;
        cluster.write("a", &data);
        cluster.ok("put a /f");
        cluster.ok("get /f b");
        assert!(cluster.has("b", &data));
    }
    assert_eq!(cluster.stripes(), [1, 1, 1], "the unchanged data was stored once");
    cluster.assert_nothing_relayed();
}
