//! Restores and backups with an unreadable object, an interruption or a slow link. MinIO has its
//! own checksums, so it refuses an object that is corrupt on its disk.

use super::gateway::Mode;
use super::site::{LIMIT, STEP, Site};
use dfs_fixtures::s3::Provider;
use dfs_tests::server::Server;
use dfs_tests::{wait, world};

const BACKUP: &str = "s3://test/backup --key-file key";

/// Stores random data as `/files/NAME`, with a copy in `files`. Returns its last key after `then`.
fn add_file(site: &Site<'_>, server: &Server, name: &str, size: &str, then: &str) -> String {
    let before = site.s3.keys("/objects/");
    site.sh(
        server,
        &format!(
            "mkdir -p files; head -c {size} /dev/urandom >files/{name}
             dfs mkdir -p /files; dfs put files/{name} /files/{name}; {then}"
        ),
    );
    site.s3.keys("/objects/").into_iter().rfind(|key| !before.contains(key)).unwrap()
}

/// Kills `dfs COMMAND` while it waits for the object `key`, as soon as `condition` holds.
fn interrupt(site: &Site<'_>, server: &Server, command: &str, key: &str, condition: &str) {
    site.gateway.set(Mode::HoldRequests(key.to_owned().leak()));
    let script = format!(
        "mkdir -p tmp; TMPDIR=$PWD/tmp dfs {command} >log 2>&1 & pid=$!
         until {condition}; do kill -0 $pid || {{ cat log; exit 1; }}; sleep 0.05; done
         kill -KILL $pid; wait $pid || true"
    );
    site.sh(server, &script);
    site.gateway.set(Mode::Forward);
}

#[test]
fn interrupted_restores_keep_what_they_have_downloaded() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start_with(w, Provider::Minio), w.server());
        let backup = format!("dfs backup {BACKUP}");
        let finished = add_file(&site, &server, "a", "200K", &backup);
        let last = add_file(&site, &server, "b", "200K", &backup);
        let (whole, path) =
            (format!("restore {BACKUP} new"), format!("restore {BACKUP} got --path /files"));
        interrupt(&site, &server, &whole, &last, "test -e new/objects/??/??/*");
        interrupt(&site, &server, &path, &last, "test -s dfs-restore-*/journal");
        site.refused("--data new", "unfinished restore");
        site.fails(&server, "dfs backup local; dfs restore local new", "of s3://test/backup");
        // A second download of these would fail.
        for key in site.s3.keys("/packs/").iter().chain([&finished]) {
            site.s3.put(key, &[7; 1000]);
        }
        site.sh(
            &server,
            &format!(
                "export TMPDIR=$PWD/tmp; test ! -e got; dfs {path}; diff -r files got; dfs {whole}
                 test -z \"$(find . -name 'dfs-*-*' -o -name 'unfinished-*')\"
                 dfs restore new again --path /files; diff -r files again"
            ),
        );
    });
}

#[test]
fn regression_unfinished_first_backup_is_not_reported_as_corrupt() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start_with(w, Provider::Minio), w.server());
        site.gateway.set(Mode::DenyRequests("/generations/"));
        site.fails(&server, &format!("dfs backup {BACKUP}"), "AccessDenied");
        site.gateway.set(Mode::Forward);
        for command in [format!("restore {BACKUP} new"), format!("backup --list {BACKUP}")] {
            let said = site.sh(&server, &format!("dfs {command} 2>&1 || true"));
            assert!(said.ends_with("no backup has finished yet\n"), "{said}");
        }
    });
}

#[test]
fn regression_health_remembers_a_corrupt_object_until_it_is_intact() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").start();
        let key = add_file(&site, &server, "bad", "200K", "");
        let intact = site.s3.get(&key).unwrap();
        server.stop();
        site.s3.put(&key, &vec![7; intact.len()]);
        site.sh(&server, "rm -r data/objects/??");
        server.start();
        site.fails(&server, "dfs scrub", "/files/bad");
        server.kill_and_restart();
        site.fails(&server, "dfs health", "1 object of 1 file is lost");
        site.s3.put(&key, &intact);
        server.kill_and_restart();
        site.sh(&server, "dfs health | grep 'all available'; test ! -e data/corrupt-objects");
    });
}

#[test]
fn unreadable_object_costs_only_its_file_and_is_repaired() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start_with(w, Provider::Minio), w.server());
        let backup = format!("dfs backup {BACKUP}");
        site.s3.corrupt_on_disk(&add_file(&site, &server, "bad", "200K", &backup));
        add_file(&site, &server, "good", "200K", &backup);
        // Concurrently, because each needs a few seconds to rule out an outage.
        let script = format!(
            "({backup} --verify || echo status $?) >1.log 2>&1 &
             (dfs restore {BACKUP} new || echo status $?) >2.log 2>&1 &
             (dfs restore {BACKUP} got --path /files || echo status $?) >3.log 2>&1 &
             wait; tail ?.log
             for log in ?.log; do grep '^/files/bad' $log; grep -x 'status 1' $log; done
             grep 'hint.*--repair' 1.log; grep 'hint.*--path' 2.log
             cmp files/good got/good; test ! -e got/bad
             dfs restore new good --path /files/good; cmp files/good good
             {backup} --repair | grep '^1 corrupt'; {backup} --verify"
        );
        site.sh(&server, &script);
    });
}

#[test]
fn unreadable_object_of_the_server_costs_a_backup_only_its_file() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").start();
        let bad = add_file(&site, &server, "bad", "200K", "");
        add_file(&site, &server, "good", "200K", "");
        server.stop();
        site.s3.corrupt_on_disk(&bad);
        site.sh(&server, "rm -r data/objects/??");
        server.start();
        site.fails(&server, "dfs backup local", "(/files/bad); the backup has no intact copy");
        site.sh(&server, "dfs restore local good --path /files/good; cmp files/good good");
    });
}

#[test]
fn regression_backup_does_not_claim_a_copy_that_is_corrupt() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start_with(w, Provider::Minio), w.server());
        let backup = format!("dfs backup {BACKUP} --keep-last 0 --keep-daily 0 --keep-weekly 0");
        let key = add_file(&site, &server, "bad", "200K", &backup);
        site.s3.put(&key, &[7; 1000]);
        site.fails(&server, &format!("rm data/objects/??/??/*; {backup}"), "has no intact copy");
        assert_eq!(
            (site.s3.keys("/objects/"), site.s3.keys("/generations/").len()),
            (vec![key], 2)
        );
    });
}

#[test]
fn damaged_metadata_names_a_generation_that_works_and_stops_no_backup() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start_with(w, Provider::Minio), w.server());
        let backup = format!("dfs backup {BACKUP}");
        add_file(&site, &server, "old", "200K", &backup);
        add_file(&site, &server, "new", "200K", &backup);
        let listing = site.sh(&server, &format!("{backup} --list"));
        let first = listing.lines().nth(2).unwrap().split(' ').next().unwrap();
        let earlier = format!("--generation {first}");
        let files = site.sh(&server, &format!("{backup} --files {earlier}"));
        assert!(files.contains("/files/old") && !files.contains("/files/new"), "{files}");
        for part in ["/packs/2.", "/generations/2."] {
            site.s3.keys(part).iter().for_each(|key| site.s3.put(key, &[7; 1000]));
            for command in [format!("dfs restore {BACKUP} new"), format!("{backup} --verify")] {
                site.fails(&server, &command, &earlier);
            }
        }
        site.fails(&server, &format!("{backup} --verify"), "a plain `dfs backup`");
        site.fails(&server, &format!("{backup} --list"), "backup (corrupt or unreadable)");
        site.sh(
            &server,
            &format!("{backup} --verify {earlier}; dfs restore {BACKUP} new {earlier}"),
        );
        let objects = site.s3.keys("/objects/");
        let keep_none = "--keep-last 0 --keep-daily 0 --keep-weekly 0 --keep-monthly 0";
        site.fails(&server, &format!("{backup} {keep_none}"), "the new generation was written");
        assert_eq!((site.s3.keys("/objects/"), site.s3.keys("/generations/").len()), (objects, 3));
        site.sh(&server, &format!("{backup} --verify"));
    });
}

#[test]
fn nightly_backups_over_a_slow_link_survive_corruption_and_an_interrupted_restore() {
    /// 4 Mbit/s.
    const BYTES_PER_SECOND: u32 = 500_000;
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start_with(w, Provider::Minio), w.server());
        site.gateway.limit_rate(BYTES_PER_SECOND);
        let backup = format!("dfs backup --bwlimit 400K {BACKUP}");
        site.sh(
            &server,
            "mkdir files; head -c 600K /dev/urandom | split -b 2K - files/small-; dfs put files /files",
        );
        add_file(&site, &server, "large", "9M", &format!("dfs backup {BACKUP}"));
        let bad = add_file(&site, &server, "bad", "300K", &backup);
        add_file(&site, &server, "last", "1M", &backup);
        site.s3.corrupt_on_disk(&bad);
        let restore = format!("dfs restore {BACKUP} new");
        site.sh(&server, &format!("{restore} >log 2>&1 & echo $! >pid"));
        wait::until_true(STEP, "an object is restored", || {
            !site.sh(&server, "find new/objects/?? -type f 2>/dev/null || true").is_empty()
        });
        site.sh(&server, "kill -KILL $(cat pid); flock new/lock true");
        site.refused("--data new", "unfinished restore");
        let said = site.sh(&server, &format!("{restore} 2>&1 || echo status $?"));
        for part in ["continuing", "/files/bad: ", "damage found in the backup: 1", "status 1"] {
            assert!(said.contains(part), "{part}: {said}");
        }
        let restored = w.server_builder().data(&w.dir().join("new")).start();
        site.sh(
            &restored,
            "dfs rm /files/bad; rm files/bad; dfs get /files got; diff -r files got",
        );
    });
}
