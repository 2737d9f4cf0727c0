//! The bucket's part of the fault matrix: outages under a writer and a reader, and damage to its
//! keys. `scripts/test mistakes` runs the ignored cells.

use super::gateway::Mode;
use super::site::{LIMIT, STEP, Site, URL, metric, until_copied};
use dfs_tests::process::Process;
use dfs_tests::server::Server;
use dfs_tests::{shell, sizes, tree, wait, world};
use std::fs;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
enum Outage {
    Gateway(Mode),
    Killed,
    Frozen,
    DownAtStart,
}

/// Beyond the time for which the server repeats a request.
const SHORT: Duration = Duration::from_secs(8);

#[test]
fn mounts_wait_through_throttling() {
    outage(Outage::Gateway(Mode::Refuse(503, "SlowDown")), SHORT);
}

#[test]
fn regression_maintenance_names_the_refusal_of_the_bucket() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").arg("--no-history").start();
        site.sh(&server, "head -c 1M /dev/urandom >file; dfs put file /file");
        until_copied(&server);
        site.gateway.set(Mode::Refuse(403, "InvalidAccessKeyId"));
        site.sh(&server, "dfs rm /file");
        // Garbage is removed only after a delay.
        for command in ["while :; do dfs gc || exit; sleep 0.2; done", "dfs fsck", "dfs scrub"] {
            site.fails(&server, command, "InvalidAccessKeyId");
        }
    });
}

#[test]
#[ignore = "scripts/test mistakes"]
fn mounts_wait_through_refusals_and_lost_replies() {
    let refusals =
        [(400, "ExpiredToken"), (403, "AccessDenied"), (404, "NoSuchBucket"), (507, "Full")];
    for mode in refusals
        .map(|(status, code)| Mode::Refuse(status, code))
        .into_iter()
        .chain([Mode::LoseReplies])
    {
        outage(Outage::Gateway(mode), SHORT);
    }
}

#[test]
#[ignore = "scripts/test mistakes"]
fn mounts_wait_for_a_killed_bucket() {
    outage(Outage::Killed, sizes::long_outage().max(Duration::from_secs(70)));
}

#[test]
#[ignore = "scripts/test mistakes"]
fn mounts_wait_for_a_frozen_bucket() {
    outage(Outage::Frozen, Duration::from_secs(70));
}

#[test]
#[ignore = "scripts/test mistakes"]
fn server_waits_for_a_bucket_that_is_down_at_its_start() {
    outage(Outage::DownAtStart, SHORT);
}

fn outage(outage: Outage, time: Duration) {
    world::run(LIMIT, move |w| {
        let mut site = Site::start(w);
        let server = site.server("data").start();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        site.fill(a.path());
        site.sh(&server, "rm -r data/objects/??/??/*");
        let bucket = Process::running(site.s3.pid() as i32).unwrap();
        match outage {
            Outage::Gateway(mode) => site.gateway.set(mode),
            Outage::Killed => site.s3.kill(),
            Outage::Frozen => bucket.stop(),
            Outage::DownAtStart => {
                site.gateway.set(Mode::Refuse(503, "ServiceUnavailable"));
                server.kill();
                let (gateway, server) = (&site.gateway, &server);
                std::thread::scope(|scope| {
                    scope.spawn(|| server.start());
                    wait::pause(time);
                    gateway.set(Mode::Forward);
                });
            }
        }
        let bytes = tree::random_bytes(&mut w.random(2), 9 << 20);
        fs::write(w.dir().join("want/tree/during"), &bytes).unwrap();
        let (dir, large) = (w.dir().to_owned(), b.at("tree/large"));
        // Not in this process, whose children would wait for the bucket to close the file.
        let write = format!("dd if=want/tree/during of={:?} bs=1M conv=fsync", a.at("tree/during"));
        let writer = wait::start("a write", move || shell::script(LIMIT, &dir, &write));
        let reader = wait::start("a read", move || fs::read(large));
        if !matches!(outage, Outage::DownAtStart) {
            writer.must_wait(time);
            assert!(metric(&server, "dfs_bucket_metadata_age_seconds") > 0);
        }
        match outage {
            Outage::Killed => site.s3.restart(),
            Outage::Frozen => bucket.resume(),
            _ => site.gateway.set(Mode::Forward),
        }
        writer.within(STEP);
        assert!(reader.within(STEP).unwrap() == fs::read(w.dir().join("want/tree/large")).unwrap());
        until_copied(&server);
        assert_bucket_has_everything(&site, &server);
        w.say(format!("{outage:?}: no call failed"));
    });
}

fn assert_bucket_has_everything(site: &Site<'_>, server: &Server) {
    let get = format!("dfs restore {URL} got --path /tree --key-file key");
    site.sh(
        server,
        &format!("{get}; diff -r --no-dereference want/tree got; rm -r got; dfs health"),
    );
}

#[test]
fn damaged_objects_are_never_served_and_are_repaired_from_the_cache() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        site.sh(
            &server,
            "mkdir -p want/tree; for n in 0 1 2 3; do seq $n 99999 >want/tree/$n; done
             dfs put -r want/tree /tree",
        );
        until_copied(&server);
        let keys = site.s3.keys("/objects/");
        let values = Vec::from_iter(keys.iter().map(|key| site.s3.get(key).unwrap()));
        let damage = || {
            let mut flipped = values[0].clone();
            flipped[100] ^= 1;
            site.s3.put(&keys[0], &flipped);
            site.s3.put(&keys[1], &values[1][..1000]);
            site.s3.put(&keys[2], &values[3]);
            site.s3.delete(&keys[3]);
        };
        damage();
        site.s3.put(&site.s3.keys("/packs/")[0], b"junk");
        site.s3.put(&site.s3.keys("/dfs-volume")[0], b"junk");
        site.fails(
            &server,
            &format!("dfs backup --verify {URL} --key-file key"),
            "not written by dfs",
        );
        let scrub = site.sh(&server, "dfs scrub 2>&1 || true");
        assert!(
            scrub.contains("rewritten from the server's disk") && scrub.contains("uploaded again"),
            "{scrub}"
        );
        wait::until_true(STEP, "the missing object is uploaded", || {
            site.s3.get(&keys[3]).is_some()
        });
        assert_bucket_has_everything(&site, &server);
        damage();
        site.sh(&server, "rm -r data/objects/??/??/*");
        let a = w.mount(&server, "a");
        for name in 0..4 {
            let error = fs::read(a.at(format!("tree/{name}"))).unwrap_err();
            assert!(
                [Some(nix::libc::EIO), Some(nix::libc::ESTALE)].contains(&error.raw_os_error()),
                "{error}"
            );
        }
        site.fails(&server, "dfs scrub", "damage found: 4");
        site.fails(&server, "dfs health", "4 objects of 4 files are lost");
        keys.iter().zip(&values).for_each(|(key, value)| site.s3.put(key, value));
        site.sh(&server, "dfs scrub");
        // Someone empties the bucket, and the cache still has everything.
        site.sh(&server, "dfs get /tree cached");
        site.s3.keys("fs/").iter().for_each(|key| site.s3.delete(key));
        site.sh(&server, "dfs health || true");
        wait::until_true(STEP, "the objects return", || site.s3.keys("/objects/") == keys);
        until_copied(&server);
        assert_bucket_has_everything(&site, &server);
    });
}

#[test]
fn regression_health_reports_a_full_disk_and_a_removal_lets_the_copy_resume() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        w.small_disk("disk", 128);
        let server = site.server("disk/data").start();
        site.sh(&server, "mkdir s; head -c 24M /dev/urandom | split -b 60000 - s/; dfs put s /s");
        // The stop moves the small files from the logs into the database.
        assert!(server.stop().success());
        server.start();
        until_copied(&server);
        let script = "
            leave() { fallocate -l $(($(df -k --output=avail disk | tail -1) - $1))K disk/$1; }
            dfs health >report; grep 'ok *disk' report
            leave 24000; dfs health >report; grep 'warning *disk' report
            leave 2000; dfs health >report || true; grep 'FAILED *disk' report
            rm disk/2000";
        site.sh(&server, script);
        server.kill();
        server.start();
        wait::until_true(STEP, "the copy fails", || metric(&server, "dfs_bucket_failing") == 1);
        site.sh(&server, "dfs rm -r /s");
        until_copied(&server);
    });
}

#[test]
fn missing_metadata_is_sent_again_from_a_small_disk_and_a_stop_reports_an_outage() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        w.small_disk("disk", 48);
        let server = site.server("disk/data").arg("--bucket-capacity=30M").start();
        site.sh(&server, "dfs health");
        site.sh(&server, "mkdir -p want/tree; seq 99999 >want/tree/f; dfs put -r want/tree /tree");
        let lose_metadata = || {
            until_copied(&server);
            site.delete("/packs/");
            site.delete("/dfs-volume");
        };
        lose_metadata();
        site.sh(&server, "dfs health");
        until_copied(&server);
        site.sh(&server, "dfs health >report; grep 'warning.*written again' report");
        assert_bucket_has_everything(&site, &server);
        site.sh(&server, "cp key right; seq 99 >wrong; cp wrong key");
        site.delete("/dfs-volume");
        site.fails(&server, "dfs health >&2", "put that key back");
        site.fails(&server, &format!("dfs backup --list {URL} --key-file wrong"), "another key");
        site.sh(&server, &format!("dfs backup --list {URL} --key-file right"));
        site.sh(&server, "cp right key; dfs health");
        lose_metadata();
        site.delete("/objects/");
        assert!(server.stop().success());
        site.sh(&server, &format!("dfs backup --verify {URL} --key-file key"));
        site.delete("/dfs-volume");
        site.fails(&server, &format!("dfs backup --verify {URL} --key-file key"), "has lost");
        server.start();
        assert_bucket_has_everything(&site, &server);
        assert!(server.stop().success());
        site.delete("fs/");
        let start = format!("--data=disk/data --bucket={URL} --key-file=key");
        let refusal = site.refused(&start, "if it was emptied");
        let adopt = refusal.split('`').find(|text| text.starts_with("--adopt")).unwrap();
        let adopt = adopt.replace(' ', "=");
        let server = site.server("disk/data").arg(&adopt).start();
        wait::until_true(STEP, "the object returns", || !site.s3.keys("/objects/").is_empty());
        until_copied(&server);
        assert_bucket_has_everything(&site, &server);
        site.gateway.set(Mode::Refuse(503, "ServiceUnavailable"));
        site.sh(&server, "dfs mkdir /unsent");
        assert_eq!(server.stop().code(), Some(1));
        site.gateway.set(Mode::Forward);
        site.refused(&format!("{} {adopt}", start.replace(URL, "s3://test/typo")), "emptied");
    });
}

#[test]
fn regression_stop_replaces_metadata_that_was_emptied() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        for kind in ["/packs/", "/generations/", "/log/", "/markers/"] {
            let server = site.server("data").start();
            until_copied(&server);
            // It returns after the base of the start has been checked.
            site.sh(&server, "dfs scrub");
            site.s3.keys(kind).iter().for_each(|key| site.s3.put(key, b""));
            assert!(server.stop().success());
            site.sh(&server, &format!("dfs backup --verify {URL} --key-file key"));
        }
    });
}

#[test]
fn regression_stop_reports_lost_metadata_while_a_base_is_being_sent() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        site.sh(&server, "echo small >file; dfs put file /file; dfs rm /file");
        until_copied(&server);
        let packs = site.s3.keys("/packs/");
        site.gateway.set(Mode::LoseRequests("/generations/"));
        site.sh(&server, "dfs trash purge /file");
        wait::until_true(STEP, "the next base begins", || site.s3.keys("/packs/") != packs);
        site.delete("/generations/");
        assert_eq!(server.stop().code(), Some(1));
    });
}

#[test]
fn regression_outdated_number_does_not_adopt_a_bucket_without_claims() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let original = site.server("data").start();
        assert!(original.stop().success());
        site.sh(&original, "cp -a data copy");
        site.delete("/metadata/");
        let copy = site.server("copy").arg("--adopt=1").start();
        site.fails(&copy, "dfs mkdir /new", "read-only");
        let adopt = site.sh(&copy, "(dfs health || :) | grep -om1 -e '--adopt [0-9]*' | tr ' ' =");
        copy.stop();
        site.sh(&site.server("copy").arg(adopt.trim()).start(), "dfs mkdir /new");
    });
}

#[test]
fn regression_full_bucket_keeps_the_trash_through_an_outage() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").arg("--bucket-capacity=40M").start();
        let fill = "head -c 26M /dev/urandom >old; head -c 11M old >new; head -c 24M old >large
            dfs put old new /; dfs rm /old; dfs rm /new";
        site.sh(&server, fill);
        let (a, dir) = (w.mount(&server, "a"), w.dir().to_owned());
        site.gateway.set(Mode::Refuse(503, "SlowDown"));
        let write = format!("dd if=large of={:?} bs=1M conv=fsync", a.at("large"));
        let writer = wait::start("a write", move || shell::script(LIMIT, &dir, &write));
        writer.must_wait(2 * SHORT);
        site.gateway.set(Mode::Forward);
        writer.within(STEP);
        site.sh(&server, "dfs cat /large | cmp - large; dfs trash restore /new");
    });
}

#[test]
fn regression_checks_report_lost_objects_that_the_cache_replaces() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        site.sh(&server, "head -c 10M /dev/urandom >f; dfs put f /f; dfs get /f cached; dfs fsck");
        for (check, summary) in [("scrub", "found: 3, repaired: 3"), ("fsck", "found: 3")] {
            site.delete("/objects/");
            site.fails(&server, &format!("dfs {check} >&2"), summary);
            wait::until_true(STEP, "the repair", || site.s3.keys("/objects/").len() == 3);
            site.sh(&server, "dfs scrub");
        }
    });
}
