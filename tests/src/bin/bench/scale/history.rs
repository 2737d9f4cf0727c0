//! Snapshots of trees of up to a million files, and the memory that their history costs.

use super::load::{PER_DIR, Tree};
use super::{Bench, Cluster, Failure, median, per_second};
use std::process::Command;
use std::time::{Duration, Instant};

const PART: &str = "history";
const SNAPSHOTS: usize = 21;
const MIB: f64 = 1048576.0;

/// Runs the `dfs` command, and returns its output and its duration.
fn dfs(bench: &Bench, cluster: &Cluster, line: &str) -> Result<(String, Duration), Failure> {
    let mut command = Command::new(bench.bin.join("dfs"));
    command.args(line.split_whitespace()).env("DFS_SERVER", cluster.address().to_string());
    let began = Instant::now();
    let output = command.current_dir("/").output()?;
    if !output.status.success() {
        return Err(format!("dfs {line:.40}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok((String::from_utf8(output.stdout)?, began.elapsed()))
}

/// Takes snapshots of each tree, and then removes all its files.
pub fn history(bench: &mut Bench) -> Result<(), Failure> {
    bench.report.note(PART, "times include the start of the dfs command".to_owned());
    let [middle, large] = bench.sizes([100_000, 1_000_000], PER_DIR + 1);
    for size in [PER_DIR, middle, large] {
        let mut cluster = bench.cluster(&format!("{PART}-{size}"), &["--durability", "relaxed"])?;
        let mut tree = Tree::default();
        tree.grow(&cluster.data(), size)?;
        cluster.start()?;
        let took = dfs(bench, &cluster, "history enable")?.1;
        bench.report.add(PART, "enable", size, took.as_secs_f64());
        let take = |n| Ok(dfs(bench, &cluster, &format!("snapshot create / s{n}"))?.1);
        let times = (0..SNAPSHOTS).map(take).collect::<Result<Vec<_>, Failure>>()?;
        let millis = times.iter().map(|took| 1000.0 * took.as_secs_f64()).collect();
        bench.report.add(PART, "snapshot", size, median(millis));
        bench.report.add(PART, "server memory before", size, cluster.server_memory() as f64 / MIB);
        let names = dfs(bench, &cluster, "ls /")?.0;
        let took = dfs(bench, &cluster, &format!("rm -r {names}"))?.1;
        bench.report.add(PART, "remove all", size, per_second(tree.files(), took));
        bench.report.add(PART, "server memory after", size, cluster.server_memory() as f64 / MIB);
        let old = dfs(bench, &cluster, "ls /.snapshots/s0")?.0;
        if old != names {
            return Err("the snapshot has lost entries".into());
        }
        cluster.stop()?;
        let bytes = std::fs::metadata(cluster.data().join("meta.db"))?.len();
        bench.report.add(PART, "metadata on disk", size, bytes as f64 / MIB);
    }
    Ok(())
}
