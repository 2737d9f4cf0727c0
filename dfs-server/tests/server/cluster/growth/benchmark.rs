//! The cost of an idle cluster, of a small change and of a failover, by the number of objects.
//! Ignored by default: `cargo test --test server -- growth::benchmark --ignored --nocapture`.
//!
//! `DFS_BENCH_OBJECTS` lists the sizes, separated by commas. One million objects need 5 GB in
//! `TMPDIR`.

use super::failover::{is_listed, read_and_write};
use super::populated::{Populated, Rows, metric, scrape};
use crate::cluster::site::Server;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// An idle cluster renews every 11 ticks: every 22 s, instead of every 11 minutes.
const TIMERS: &str = "renewal=1900ms";
/// Three idle renewals.
const WINDOW: Duration = Duration::from_secs(66);
const SCRAPES: u32 = 6;
const CHANGED_FILES: usize = 30;
/// The stores look for a leader every 0.3 s, so one failover says little.
const FAILOVERS: u32 = 15;
/// The limit for the time of a failover at the largest size, relative to the smallest.
const FAILOVER_RATIO_MAX: f64 = 1.5;
const DEADLINE: Duration = Duration::from_secs(3600);
/// `USER_HZ`, which is the same on all architectures that dfs supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// The counters of one process.
#[derive(Clone, Copy)]
struct Usage {
    cpu_s: f64,
    rows: Rows,
    disk_bytes: u64,
}

fn proc_file(server: &Server, name: &str) -> String {
    std::fs::read_to_string(format!("/proc/{}/{name}", server.pid())).unwrap()
}

fn proc_field(server: &Server, file: &str, field: &str) -> u64 {
    let text = proc_file(server, file);
    let line = text.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

/// User and system time.
fn cpu_s(server: &Server) -> f64 {
    let stat = proc_file(server, "stat");
    let fields = stat.rsplit_once(')').unwrap().1.split_whitespace().skip(11).take(2);
    fields.map(|ticks| ticks.parse::<f64>().unwrap()).sum::<f64>() / TICKS_PER_SECOND
}

/// Of the name server and the first store.
async fn usage(cluster: &Populated) -> [Usage; 2] {
    let (rows, servers) = (cluster.rows().await, cluster.servers());
    [0, 1].map(|at| Usage {
        cpu_s: cpu_s(servers[at]),
        rows: rows[at],
        disk_bytes: proc_field(servers[at], "io", "write_bytes:"),
    })
}

fn print(phase: &str, before: [Usage; 2], after: [Usage; 2], factor: f64) {
    for ((role, before), after) in ["name server", "file store"].iter().zip(before).zip(after) {
        let rows = after.rows.since(before.rows);
        println!(
            "{phase}, {role}: {:.0} ms CPU, {:.0} rows read, {:.0} replica rows written, {:.0} KiB written",
            (after.cpu_s - before.cpu_s) * 1000.0 * factor,
            rows.read as f64 * factor,
            rows.written as f64 * factor,
            (after.disk_bytes - before.disk_bytes) as f64 / 1024.0 * factor,
        );
    }
}

async fn wait(what: &str, interval: Duration, mut is_done: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !is_done().await {
        assert!(began.elapsed() < DEADLINE, "{what}");
        // Polling interval.
        sleep(interval).await;
    }
}

async fn until_registered(cluster: &Populated) {
    let interval = Duration::from_millis(100);
    wait("the stores list their replicas", interval, async || is_listed(cluster).await).await;
}

async fn until_renewed(cluster: &Populated) {
    let minver = cluster.minver();
    wait("minver advances", Duration::from_secs(1), async || cluster.minver() > minver).await;
}

/// Starts the name server, and waits for the end of the passes that follow a start.
async fn start(cluster: &mut Populated) {
    for store in &cluster.stores {
        let is_up = async || tokio::net::TcpStream::connect(&store.address).await.is_ok();
        wait("a store starts", Duration::from_secs(1), is_up).await;
    }
    cluster.names.begin();
    until_registered(cluster).await;
    until_renewed(cluster).await;
    let has_scan = async || metric(&scrape(&cluster.names).await, "scan_age_seconds") >= 0;
    wait("the scan for the metrics ends", Duration::from_secs(1), has_scan).await;
    let mut last = 0;
    // Longer than the interval at which metadata records are written.
    wait("the name server is idle", Duration::from_secs(25), async || {
        let read = cluster.rows().await[0].read;
        read - std::mem::replace(&mut last, read) < 100
    })
    .await;
}

async fn measure(objects: u64) {
    println!("-- {objects} objects");
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Populated::new(dir.path(), objects, TIMERS).await;
    start(&mut cluster).await;
    let started = usage(&cluster).await;
    let zero = Usage { cpu_s: 0.0, rows: Rows::default(), disk_bytes: 0 };
    print("start and its passes", [zero; 2], started, 1.0);

    let (began, minver, mut idle) = (Instant::now(), cluster.minver(), started);
    for _ in 0..SCRAPES {
        // The measured interval, with a scrape of the metrics after each part.
        sleep(WINDOW / SCRAPES).await;
        idle = usage(&cluster).await;
    }
    print("idle, per minute", started, idle, 60.0 / began.elapsed().as_secs_f64());
    assert!(cluster.minver() > minver, "the window includes a renewal");
    for (role, server) in [("name server", &cluster.names), ("file store", &cluster.stores[0])] {
        let [now, peak] = ["VmRSS:", "VmHWM:"].map(|name| proc_field(server, "status", name) >> 10);
        println!("memory, {role}: {now} MiB, at most {peak} MiB");
    }

    cluster.write_and_delete(CHANGED_FILES).await;
    // The measured interval, which includes the collection and the renewals.
    sleep(WINDOW).await;
    print("30 files written and deleted, 66 s", idle, usage(&cluster).await, 1.0);

    cluster.names.kill();
    let (began, store_cpu_s) = (Instant::now(), cpu_s(&cluster.stores[0]));
    cluster.names.begin();
    cluster.client().await.stat("file0").await.unwrap();
    let serves_s = began.elapsed().as_secs_f64();
    until_registered(&cluster).await;
    println!(
        "failover: metadata after {serves_s:.1} s, stores after {:.1} s; \
         CPU until then: name server {:.1} s, file store {:.1} s",
        began.elapsed().as_secs_f64(),
        cpu_s(&cluster.names),
        cpu_s(&cluster.stores[0]) - store_cpu_s,
    );
}

#[tokio::test]
#[ignore = "a benchmark that takes half an hour and 5 GB"]
async fn background_work_by_number_of_objects() {
    let sizes = std::env::var("DFS_BENCH_OBJECTS").unwrap_or("10000,100000,1000000".into());
    for objects in sizes.split(',') {
        measure(objects.parse().expect("DFS_BENCH_OBJECTS lists numbers")).await;
    }
}

/// Starts a new leader. Returns the seconds until it listens, until the stores serve, and until the
/// first read and write have ended.
async fn fail_over(cluster: &mut Populated, objects: u64, round: u32) -> [f64; 3] {
    let interval = Duration::from_millis(5);
    // As during an election, the stores have noticed that the leader is gone.
    for store in &cluster.stores {
        let has_noticed = async || metric(&scrape(store).await, "filestore_registered") == 0;
        wait("a store misses the leader", interval * 10, has_noticed).await;
    }
    // Spreads the starts evenly over the interval at which the stores look for a leader.
    sleep(Duration::from_millis(300) * round / FAILOVERS).await;
    let began = Instant::now();
    cluster.names.begin();
    cluster.client().await;
    let listens = began.elapsed();
    wait("the stores serve", interval, async || cluster.registered().await == 2).await;
    let admitted = began.elapsed();
    read_and_write(cluster, objects / 100 - 1, &format!("new{round}")).await;
    let done = began.elapsed();
    cluster.names.kill();
    [listens, admitted, done].map(|time| time.as_secs_f64())
}

#[tokio::test]
#[ignore = "a benchmark that takes minutes: `scripts/bench failover`"]
async fn failover_by_number_of_objects() {
    let sizes = std::env::var("DFS_BENCH_OBJECTS").unwrap_or("10000,1000000".into());
    let (dir, mut clusters) = (tempfile::tempdir().unwrap(), Vec::new());
    for (at, objects) in sizes.split(',').enumerate() {
        let objects: u64 = objects.parse().expect("DFS_BENCH_OBJECTS lists numbers");
        let dir = dir.path().join(at.to_string());
        std::fs::create_dir(&dir).unwrap();
        let mut cluster = Populated::sparse(&dir, objects, "repair=20s").await;
        let began = Instant::now();
        cluster.names.begin();
        until_registered(&cluster).await;
        println!("{objects} objects: listed after {:.1} s", began.elapsed().as_secs_f64());
        cluster.names.kill();
        clusters.push((objects, cluster, [0.0; 3]));
    }
    // The sizes take turns, so that other load on the machine affects them equally.
    for round in 0..FAILOVERS {
        for (objects, cluster, means) in &mut clusters {
            for (mean, time) in means.iter_mut().zip(fail_over(cluster, *objects, round).await) {
                *mean += time / f64::from(FAILOVERS);
            }
        }
    }
    for (objects, _, [listens, admitted, done]) in &clusters {
        println!(
            "{objects} objects: the leader listens after {listens:.2} s, the stores serve after \
             {admitted:.2} s, the first read and write end after {done:.2} s"
        );
    }
    let ratio = clusters[clusters.len() - 1].2[2] / clusters[0].2[2];
    println!("the last size takes {ratio:.2} times as long as the first");
    assert!(ratio <= FAILOVER_RATIO_MAX, "the limit is {FAILOVER_RATIO_MAX}");
}
