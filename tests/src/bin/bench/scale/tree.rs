//! One mount writes a tree of small files, and another uses it over a link with latency.

use super::{Bench, Cluster, Failure};
use dfs_tests::process::Process;
use dfs_tests::relay::Relay;
use dfs_tests::server::free_address;
use dfs_tests::{budget, server};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const PART: &str = "tree";
const FILE_BYTES: usize = 2048;
const PER_DIR: u64 = 50;
const ONE_WAY: Duration = Duration::from_millis(1);
const CACHE_MIB: u64 = 16 << 10;

type Visit = fn(&Path) -> Result<(), Failure>;

/// Measures a new file system for each size.
pub fn tree(bench: &mut Bench) -> Result<(), Failure> {
    let text = "files of 2 KiB, 50 per directory; the reader has a round trip of 2 ms";
    bench.report.note(PART, text.to_owned());
    for size in bench.sizes([30_000, 300_000, 1_000_000], 100) {
        let metrics = free_address();
        let mut cluster = bench.cluster(PART, &["--metrics-listen", &metrics.to_string()])?;
        cluster.start()?;
        Run { bench, size, metrics }.measure(&mut cluster)?;
    }
    Ok(())
}

struct Run<'a> {
    bench: &'a mut Bench,
    size: u64,
    metrics: SocketAddr,
}

impl Run<'_> {
    fn measure(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        let root = cluster.mount("a", CACHE_MIB)?;
        let name = |n| format!("{}/{}/file-{n}", n / PER_DIR / PER_DIR, n / PER_DIR % PER_DIR);
        let paths = Vec::from_iter((0..self.size).map(|n| root.join(name(n))));
        let mut shuffled = paths.clone();
        shuffled.shuffle(&mut StdRng::seed_from_u64(self.size));
        self.row(["write", "write, calls"], || visit(&paths, write))?;
        cluster.unmount("a")?;

        let link = Relay::delayed(cluster.address(), ONE_WAY).address();
        cluster.mount_through(link, "a", CACHE_MIB)?;
        self.row(["read, cold", "read, cold, calls"], || read_tree(&root))?;
        self.row(["stat", "stat, calls"], || visit(&paths, stat))?;
        self.row(["read", "read, calls"], || read_tree(&root))?;
        self.row(["shuffled", "shuffled, calls"], || visit(&shuffled, read))?;
        let mut processes = Process::find_all("dfs-fuse", &root).into_iter();
        let daemon = processes.find(|it| it.name() == "dfs-fuse").ok_or("the daemon has exited")?;
        let memory = daemon.resident_bytes() as f64 / self.size as f64;
        self.bench.report.add(PART, "daemon memory per file", self.size, memory);

        cluster.stop()?;
        cluster.start()?;
        // This returns when the mount has reconnected.
        fs::create_dir(root.join("probe"))?;
        let row = ["stat, server restarted", "stat, server restarted, calls"];
        self.row(row, || visit(&paths, stat))?;
        cluster.unmount_keeping_cache("a")?;
        cluster.mount_through(link, "a", CACHE_MIB)?;
        self.row(["shuffled, remounted", "shuffled, remounted, calls"], || visit(&shuffled, read))?;
        cluster.unmount("a")
    }

    /// Records the time and the server's calls of `work`, which returns its number of files.
    fn row(
        &mut self,
        [time, calls]: [&'static str; 2],
        work: impl FnOnce() -> Result<u64, Failure>,
    ) -> Result<(), Failure> {
        let (before, began) = (self.calls()?, Instant::now());
        let (files, size) = (work()?, self.size);
        if files != size {
            return Err(format!("{time}: found {files} of {size} files").into());
        }
        self.bench.report.add(PART, time, size, began.elapsed().as_secs_f64() * 1e6 / size as f64);
        let made = self.calls()? - before;
        self.bench.report.add(PART, calls, size, made as f64 * 1000.0 / size as f64);
        Ok(())
    }

    fn calls(&self) -> Result<u64, Failure> {
        Ok(budget::total(&budget::parse(&server::scrape(self.metrics)?)))
    }
}

fn visit(paths: &[PathBuf], each: Visit) -> Result<u64, Failure> {
    for path in paths {
        each(path).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(paths.len() as u64)
}

/// Reads all files in the order of the listings, and returns their number.
fn read_tree(dir: &Path) -> Result<u64, Failure> {
    let mut files = 0;
    for entry in fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()? {
        files += match entry.file_type()?.is_dir() {
            true => read_tree(&entry.path())?,
            false => visit(&[entry.path()], read)?,
        };
    }
    Ok(files)
}

fn content(path: &Path) -> Vec<u8> {
    dfs_tests::tree::repeated(path.as_os_str().as_encoded_bytes(), FILE_BYTES)
}

fn write(path: &Path) -> Result<(), Failure> {
    if let Some(dir) = path.parent().filter(|dir| !dir.exists()) {
        fs::create_dir_all(dir)?;
    }
    Ok(fs::write(path, content(path))?)
}

fn stat(path: &Path) -> Result<(), Failure> {
    let is_right = fs::symlink_metadata(path)?.len() == FILE_BYTES as u64;
    is_right.then_some(()).ok_or_else(|| "wrong size".into())
}

fn read(path: &Path) -> Result<(), Failure> {
    (fs::read(path)? == content(path)).then_some(()).ok_or_else(|| "wrong data".into())
}
