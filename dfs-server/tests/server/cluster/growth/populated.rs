//! A cluster with many objects, which are written directly into its data directories.

use crate::cluster::site::{Server, free_address, until};
use crate::harness::Running;
use crate::harness::process::until_it_listens;
use crate::harness::program::Program;
use dfs_core::attr::{Attr, Kind};
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::refcount::RefCount;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Seq};
use dfs_proto::object_file::{self, name};
use dfs_proto::v1::{self, StoresReq};
use dfs_server::storage::datadir::DataDir;
use dfs_server::storage::metadata::number_names::{COUNTED_EPOCH, INO_LIMIT};
use dfs_server::storage::metadata::{self, Batch, Dentry, Durability, Inode, MetaStore, Read};
use dfs_server::storeserver::ReplicaIndex;
use std::fs;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Objects per file. Each holds the first byte of a stripe.
const FILE_OBJECTS: u64 = 100;
const FIRST_INO: u64 = 1 << 20;
/// Files per commit.
const BATCH_FILES: usize = 500;

/// A name server and two file stores that each hold every object.
pub struct Populated {
    pub names: Server,
    pub stores: [Server; 2],
}

/// The row counters of one process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rows {
    pub read: u64,
    pub written: u64,
}

impl Rows {
    pub fn since(self, earlier: Rows) -> Rows {
        Rows { read: self.read - earlier.read, written: self.written - earlier.written }
    }
}

/// Object `n` of file `file`.
pub fn object(file: u64, n: u64) -> ObjectName {
    ObjectName { ino: Ino(FIRST_INO + file), born: 1, n: n as u32 }
}

/// The file of an object in the data directory of a store.
pub fn object_path(store: &Path, object: ObjectName) -> PathBuf {
    store.join("objects").join(name::leaf_dir(name::leaf(object.ino))).join(name::text(object))
}

/// Adds these files to the metadata of a name server that is not running.
pub fn fill_metadata(dir: &Path, files: &[u64]) {
    let data = DataDir::open(dir).unwrap();
    let store = metadata::open(&data.meta_db()).unwrap();
    let (epoch, key) = (store.raise_epoch().unwrap(), store.recover().unwrap().cookie_key);
    let root = store.inode(Ino::ROOT).unwrap().unwrap().attr;
    for (files, seq) in files.chunks(BATCH_FILES).zip(1..) {
        let mut batch = Batch::default();
        for &file in files {
            let (ino, kind, size) = (object(file, 0).ino, Kind::File, FILE_OBJECTS * STRIPE_UNIT);
            let ctime = Timestamp::default();
            let attr = Attr { ino, kind, size, ctime, nlink: 1, content_ver: 1, ..root.clone() };
            batch.inodes.insert(ino, Some(Inode { attr, unit: STRIPE_UNIT }));
            let name = Name::new(format!("file{file}").as_bytes()).unwrap();
            let (dir, cookie) = (Ino::ROOT, metadata::cookie_base(&key, &name));
            batch.dentries.insert((dir, cookie), Some(Dentry { dir, cookie, name, ino, kind }));
            for n in 0..FILE_OBJECTS {
                let (range, name) = (Range::of_len(n * STRIPE_UNIT, 1), object(file, n));
                let extent = Extent { range, source: Source::Object(name, 0) };
                batch.stripes.insert((ino, n), Some(vec![extent]));
                batch.counts.insert(name, Some(RefCount { refs: 1, released_s: 0 }));
            }
        }
        batch.numbers.insert(INO_LIMIT.into(), 2 * FIRST_INO);
        batch.numbers.insert(COUNTED_EPOCH.into(), epoch.into());
        store.commit(epoch, Seq(seq), &batch, Durability::Relaxed).unwrap();
    }
    store.finish().unwrap();
}

/// With `like`, the objects are hard links to those of that store. Those of the files before
/// `first_stored` are only in the index.
fn fill_store(dir: &Path, files: &[u64], first_stored: u64, like: Option<&Path>) {
    let data = DataDir::open(dir).unwrap();
    let index = ReplicaIndex::open(&data.copies()).unwrap();
    for files in files.chunks(BATCH_FILES) {
        let mut copies = Vec::new();
        for &file in files {
            fs::create_dir_all(object_path(dir, object(file, 0)).parent().unwrap()).unwrap();
            for object in (0..FILE_OBJECTS).map(|n| object(file, n)) {
                let path = object_path(dir, object);
                match like {
                    _ if file < first_stored => {}
                    Some(like) => fs::hard_link(object_path(like, object), path).unwrap(),
                    None => fs::write(path, object_file::seal(object, vec![7])).unwrap(),
                }
                let name = name::text(object);
                copies.push(v1::Copy { name, version: 1, len: 1, ..v1::Copy::default() });
            }
        }
        index.add(&copies).unwrap();
    }
    // The scrub is at the end of its round, so it rests until the store restarts.
    index.note("scrubbed", b"~").unwrap();
}

async fn client_of(server: &Server) -> Program {
    let running = Running::at(format!("http://{}", server.address));
    until_it_listens(&running).await;
    Program::new(&running).await
}

/// The value of a metric whose name ends with `suffix`, summed over all such metrics.
pub fn metric(text: &str, suffix: &str) -> i64 {
    let values = text.lines().filter_map(|line| line.split_once(' '));
    let values: Vec<_> = values.filter(|(name, _)| name.ends_with(suffix)).collect();
    assert!(!values.is_empty(), "no metric {suffix} in {text}");
    values.iter().map(|(_, value)| value.parse::<i64>().unwrap()).sum()
}

/// Scrapes the metrics of a server.
pub async fn scrape(server: &Server) -> String {
    let address = server.args.last().expect("the address of the metrics");
    let connect = async || tokio::net::TcpStream::connect(address).await.ok();
    let (mut stream, mut text) = (until("the metrics are served", connect).await, String::new());
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await.unwrap();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

impl Populated {
    /// Writes the data directories. The stores run afterwards, but not the name server.
    pub async fn new(dir: &Path, objects: u64, timers: &'static str) -> Populated {
        Populated::create(dir, objects, 0, timers).await
    }

    /// Like [`Populated::new`], but only the objects of the last file are on the disks. A listing
    /// reads only the index.
    pub async fn sparse(dir: &Path, objects: u64, timers: &'static str) -> Populated {
        Populated::create(dir, objects, objects / FILE_OBJECTS - 1, timers).await
    }

    async fn create(
        dir: &Path,
        objects: u64,
        first_stored: u64,
        timers: &'static str,
    ) -> Populated {
        let start = |name: &str, args: &[&str]| {
            let metrics = free_address();
            let args = [args, &["--metrics-listen", &metrics]].concat();
            Server::with_timers(dir.join(name), &args, Some(timers))
        };
        // The files that are written below would be missing from the counts of usage.
        let args = ["--role=name", "--num-file-servers=2", "--replicas=2", "--no-history"];
        let mut names = start("names", &args);
        client_of(&names).await.admin.status(v1::StatusReq {}).await.unwrap();
        names.kill();
        let files = Vec::from_iter(0..objects / FILE_OBJECTS);
        fill_metadata(&names.data_dir, &files);
        fill_store(&dir.join("one"), &files, first_stored, None);
        fill_store(&dir.join("two"), &files, first_stored, Some(&dir.join("one")));
        let stores = ["one", "two"]
            .map(|name| start(name, &["--role", "store", "--name-server", &names.address]));
        Populated { names, stores }
    }

    /// The name server, then the stores.
    pub fn servers(&self) -> [&Server; 3] {
        [&self.names, &self.stores[0], &self.stores[1]]
    }

    pub async fn client(&self) -> Program {
        client_of(&self.names).await
    }

    /// The row counters of [`servers`](Populated::servers).
    pub async fn rows(&self) -> [Rows; 3] {
        let mut rows = [Rows::default(); 3];
        for (rows, server) in rows.iter_mut().zip(self.servers()) {
            let text = scrape(server).await;
            rows.read = metric(&text, "_rows_read_total") as u64;
            rows.written = metric(&text, "_rows_written_total") as u64;
        }
        rows
    }

    /// The number of registered stores. The request uses a version, so renewals become due.
    pub async fn registered(&self) -> usize {
        let reply = self.names.names().stores(StoresReq {}).await;
        reply.map_or(0, |reply| reply.into_inner().stores.len())
    }

    pub fn minver(&self) -> u64 {
        let text = fs::read_to_string(self.names.data_dir.join("minver"));
        text.map_or(0, |text| text.trim().parse().unwrap())
    }

    /// Writes `count` files of one object each, and deletes them.
    pub async fn write_and_delete(&self, count: usize) {
        let mut client = self.client().await;
        for n in 0..count {
            client.put(&format!("new{n}"), &vec![n as u8; 100_000]).await;
        }
        for n in 0..count {
            client.delete(&format!("new{n}"), false).await.unwrap();
        }
    }
}
