//! The cost of a server's copy of its metadata, and what the server reports about its bucket.

use super::gateway::Mode;
use super::site::{LIMIT, STEP, Site, URL, metric, until_copied};
use dfs_fixtures::s3::Provider;
use dfs_tests::disk::LoopDisk;
use dfs_tests::server::Server;
use dfs_tests::{wait, world};

const UPLOADED: &str = "dfs_bucket_io_bytes_total{op=\"write\"}";

fn require_restorable(site: &Site<'_>, server: &Server) {
    let restore = format!("dfs restore {URL} got --path /small --key-file key");
    site.sh(server, &format!("{restore}; diff -r small got; rm -r got"));
}

/// Waits until a start has copied the metadata and deleted the earlier copies.
fn until_pruned(site: &Site<'_>, server: &Server) {
    until_copied(server);
    wait::until_true(STEP, "the pruning", || site.s3.keys("/owners/").len() == 1);
}

#[test]
fn regression_restart_uploads_neither_a_long_log_nor_finished_packs_again() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").start();
        // A segment does not wait for a manifest.
        until_pruned(&site, &server);
        site.gateway.set(Mode::DenyRequests("/generations/"));
        let fill = "mkdir small; head -c 6M /dev/urandom | split -b 30000 - small/";
        site.sh(&server, &format!("{fill}; dfs put small /small"));
        wait::until_true(STEP, "an idle server uploads packs, but no manifest", || {
            metric(&server, "dfs_bucket_failing") == 1
        });
        // A base that has begun during the changes may lack some of them.
        for is_complete in [false, true] {
            server.kill();
            site.gateway.set(Mode::Forward);
            server.start();
            until_pruned(&site, &server);
            let (uploaded, limit) = (metric(&server, UPLOADED), if is_complete { 1 } else { 3 });
            assert!(uploaded < limit << 20, "{uploaded} bytes");
            site.sh(&server, "echo changed >small/ba; dfs put small/ba /small/ba");
        }
        until_copied(&server);
        require_restorable(&site, &server);
    });
}

#[test]
fn regression_restart_finishes_its_copy_over_a_slow_link() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").start();
        until_copied(&server);
        let fill = "mkdir small; head -c 3M /dev/urandom | split -b 50000 - small/";
        site.sh(&server, &format!("{fill}; dfs put small /small"));
        assert!(server.stop().success());
        site.gateway.limit_rate(150_000);
        server.start();
        site.sh(&server, "echo late >small/late; dfs put small/late /small/late");
        until_pruned(&site, &server);
        assert!(metric(&server, UPLOADED) < 4 << 20);
        require_restorable(&site, &server);
    });
}

#[test]
fn idle_server_replaces_an_unreadable_pack() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").env(("DFS_TEST_TIMERS", "collection=1s")).start();
        site.sh(&server, "mkdir small; seq 999 >small/file; dfs put small /small; dfs scrub");
        let damaged = site.s3.keys("/generations/");
        site.s3.corrupt_on_disk(&site.s3.keys("/packs/")[0]);
        wait::until_true(STEP, "the next copy", || {
            wait::pause(std::time::Duration::from_millis(500));
            site.s3.keys("/generations/").iter().all(|key| !damaged.contains(key))
        });
        require_restorable(&site, &server);
    });
}

#[test]
fn regression_refused_deletions_add_no_metadata() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        // The next periodic segment is due after five minutes.
        let builder = site.server("data").env(("DFS_TEST_TIMERS", "collection=10s,session=5s"));
        let server = builder.arg("--no-history").start();
        assert!(server.stop().success());
        let earlier = site.s3.keys("/generations/").len();
        site.gateway.set(Mode::DenyRequests("?delete"));
        server.start();
        wait::until_true(STEP, "three attempts", || {
            metric(&server, "dfs_bucket_requests_total{op=\"delete\"}") >= 3
        });
        assert_eq!(site.s3.keys("/generations/").len(), earlier + 1);
        site.fails(&server, "dfs health", "AccessDenied");
        site.sh(&server, "head -c 1M /dev/urandom >file; dfs put file /file; dfs rm /file");
        let collect =
            || site.fails(&server, "while :; do dfs gc || exit; sleep 0.2; done", "AccessDenied");
        collect();
        let keys = site.s3.keys("/metadata/");
        collect();
        assert_eq!(site.s3.keys("/metadata/"), keys);
        site.gateway.set(Mode::Forward);
        until_pruned(&site, &server);
        site.sh(&server, "dfs gc");
        assert_eq!(site.s3.keys("/objects/"), [""; 0]);
    });
}

#[test]
fn regression_health_is_not_ok_before_the_bucket_is_listed() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").start();
        assert!(server.stop().success());
        site.gateway.set(Mode::HoldRequests("objects%2F"));
        server.start();
        until_copied(&server);
        let report = site.sh(&server, "dfs health | tr -s ' ' || true");
        assert!(!report.contains("ok bucket") && !report.contains("ok gc"), "{report}");
        assert!(report.contains("not uploaded yet"), "{report}");
        assert!(server.metrics().contains("dfs_bucket_pending_bytes -1"));
        site.gateway.set(Mode::Forward);
        site.sh(&server, "until dfs health | grep '^ok *bucket'; do sleep 0.1; done");
    });
}

/// Each verdict takes some seconds of failed downloads.
#[test]
fn unreadable_values_are_replaced_or_named_but_never_dropped() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").start();
        let fill = "mkdir small; head -c 300K /dev/urandom | split -b 30000 - small/
            dfs put small /small; head -c 1M /dev/urandom >file; dfs put file /bad";
        site.sh(&server, fill);
        let bad = site.s3.keys("/objects/").remove(0);
        site.sh(&server, "dfs put file /good; dfs get /bad cached; dfs scrub");
        let value = site.s3.get(&bad).unwrap();
        site.s3.corrupt_on_disk(&bad);
        site.fails(&server, "dfs scrub >&2", "rewritten from the server's disk");
        site.sh(&server, "dfs scrub");
        assert!(server.stop().success());
        // The next start shares this pack.
        let packs = site.s3.keys("/packs/").into_iter();
        let of_files = packs.filter(|key| site.s3.get(key).unwrap().len() > 30_000);
        Vec::from_iter(of_files).iter().for_each(|key| site.s3.corrupt_on_disk(key));
        site.s3.corrupt_on_disk(&bad);
        site.sh(&server, "rm -r data/objects/??/??/*");
        server.start();
        until_pruned(&site, &server);
        require_restorable(&site, &server);
        site.fails(&server, "dfs fsck --data --repair >&2", "/bad");
        site.sh(&server, "dfs cat /good | cmp - file; dfs gc");
        let report = site.sh(&server, "dfs health | tr -s ' ' || true");
        assert!(report.contains("ok bucket") && report.contains("FAILED data"), "{report}");
        site.s3.put(&bad, &value);
        site.sh(&server, "dfs scrub; dfs cat /bad | cmp - file");
    });
}

#[test]
fn local_generations_share_their_metadata_through_reflinks() {
    world::run(LIMIT, |w| {
        let (disk, server) =
            (LoopDisk::new(w, &w.dir().join("disk"), "xfs", 320), w.server_builder().start());
        let script = format!(
            "export DFS_SERVER={}; dfs() {{ '{}' \"$@\"; }}
            used() {{ sync -f disk; df -k --output=used disk | tail -1; }}
            mkdir small; head -c 12M /dev/urandom | split -b 30000 - small/; dfs put small /small
            dfs backup disk/backup; before=$(used)
            for name in aa fa ka; do
                echo changed >small/$name; dfs put small/$name /small/$name; dfs backup disk/backup
            done
            test $(($(used) - before)) -lt 8000
            for dir in disk/backup disk/backup/generations/2*; do dfs backup --verify $dir; done
            dfs restore disk/backup got --path /small; diff -r small got",
            server.source(),
            dfs_tests::programs::ours("dfs").display()
        );
        dfs_tests::shell::script(STEP, w.dir(), &script);
        drop(disk);
    });
}
