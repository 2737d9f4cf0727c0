//! `dfs-bench scale` runs the same workloads at increasing sizes to detect superlinear cost.
//!
//! `dfs-bench scale --bin FOLDER --work FOLDER [--only NAMES] [--scale F] [--json
//! FILE]`: BIN contains `dfs-server` and `dfs-fuse`, and WORK is an empty directory on the disk to
//! measure. It requires root, to mount and to drop the kernel's caches. It fails on wrong data, a
//! missing entry or an exceeded size limit, but never because of a timing.

mod cache;
mod cluster;
mod directory;
mod history;
mod library;
mod load;
mod namespace;
mod pattern;
mod report;
mod rows;
mod sessions;
mod sparse;
mod tree;
mod writers;

use cluster::Cluster;
use report::Report;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The error that ends a part early. It can be sent between threads and tasks.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// One part of the benchmark, which runs in its own directory.
type Part = fn(&mut Bench) -> Result<(), Failure>;

const PARTS: &[(&str, Part)] = &[
    ("namespace", namespace::namespace),
    ("directory", directory::directory),
    ("tree", tree::tree),
    ("sessions", sessions::sessions),
    ("cache", cache::cache),
    ("sparse", sparse::sparse),
    ("writers", writers::writers),
    ("history", history::history),
];

/// The options of a run, and its report.
pub struct Bench {
    bin: PathBuf,
    work: PathBuf,
    scale: f64,
    /// The results so far.
    pub report: Report,
}

impl Bench {
    /// Scales a count by the scale factor, with `least` as the minimum.
    pub fn count(&self, at_scale_1: u64, least: u64) -> u64 {
        ((at_scale_1 as f64 * self.scale) as u64).max(least)
    }

    /// Scales sizes by the scale factor, keeping them strictly increasing and at least `least`.
    pub fn sizes<const N: usize>(&self, at_scale_1: [u64; N], least: u64) -> [u64; N] {
        let mut floor = least;
        at_scale_1.map(|size| {
            let size = self.count(size, floor);
            floor = size + 1;
            size
        })
    }

    /// Creates the directory for a server with these options and for its mounts.
    pub fn cluster(&self, part: &str, options: &[&str]) -> Result<Cluster, Failure> {
        Cluster::new(&self.bin, &self.work.join(part), options)
    }

    /// Returns the directory that holds each part's directory.
    pub fn work(&self) -> &Path {
        &self.work
    }
}

/// Runs the parts that the arguments select and prints the report.
pub fn run(words: &[String]) -> Result<(), String> {
    let (mut bench, parts, json) = options(words)?;
    for (name, part) in parts {
        eprintln!("-- {name}");
        let began = Instant::now();
        if let Err(error) = part(&mut bench) {
            bench.report.fail(name, error.to_string());
        }
        eprintln!("   took {:.0} s", began.elapsed().as_secs_f64());
    }
    print!("{}", bench.report.text());
    if let Some(path) = json {
        std::fs::write(&path, bench.report.json(bench.scale))
            .map_err(|e| format!("{}: {e}", path.display()))?;
    }
    match bench.report.failures() {
        0 => Ok(()),
        failures => Err(format!("{failures} checks failed")),
    }
}

type ParsedOptions = (Bench, Vec<&'static (&'static str, Part)>, Option<PathBuf>);

fn options(words: &[String]) -> Result<ParsedOptions, String> {
    let (mut bin, mut work, mut json) = (None, None, None);
    let (mut scale, mut parts) = (1.0, PARTS.iter().collect());
    for pair in words.chunks(2) {
        let [option, value] = pair else { return Err(format!("{} needs a value", pair[0])) };
        match option.as_str() {
            "--bin" => bin = Some(PathBuf::from(value)),
            "--work" => work = Some(PathBuf::from(value)),
            "--json" => json = Some(PathBuf::from(value)),
            "--scale" => scale = super::number(option, value)?,
            "--only" => parts = super::chosen(PARTS, value)?,
            _ => return Err(format!("unknown option {option}")),
        }
    }
    let (Some(bin), Some(work)) = (bin, work) else {
        return Err("--bin and --work are required".to_owned());
    };
    if !(scale > 0.0 && scale <= 1.0) {
        return Err("--scale must be above 0 and at most 1".to_owned());
    }
    Ok((Bench { bin, work, scale, report: Report::default() }, parts, json))
}

/// Writes back dirty pages and drops the kernel's caches.
pub fn drop_kernel_caches() -> Result<(), Failure> {
    rustix::fs::sync();
    Ok(std::fs::write("/proc/sys/vm/drop_caches", "3")?)
}

/// Returns the rate per second.
pub fn per_second(count: u64, took: Duration) -> f64 {
    count as f64 / took.as_secs_f64()
}

/// Returns the median, or zero if there are no values.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}
