//! `dfs backup` into a bucket, and of a server with a bucket.

use super::gateway::Mode;
use super::site::{LIMIT, STEP, Site, URL, metric, until_copied};
use dfs_tests::{wait, world};

const BACKUP: &str = "s3://test/backup --key-file key";

#[test]
fn generations_in_a_bucket_are_restored_verified_repaired_and_expired() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let names =
            w.server_builder().short_session().args(["--role=name", "--no-history"]).start();
        let _store = crate::cluster::store(w, &names, "store");
        site.fill(w.mount(&names, "a").path());
        site.sh(&names, &format!("dfs backup {BACKUP}"));
        let objects = site.s3.keys("/objects/");
        let inodes = metric(&names, "dfs_inodes");
        let second = site.sh(&names, &format!("dfs rm /tree/large; dfs backup {BACKUP}"));
        assert!(
            second.contains("KiB of it new") && site.s3.keys("/objects/") == objects,
            "{second}"
        );
        let listing = site.sh(&names, &format!("dfs backup --list {BACKUP}"));
        let first = listing.lines().nth(2).unwrap().split(' ').next().unwrap();
        site.sh(&names, &format!(
            "dfs restore {BACKUP} old --generation {first}
             dfs restore {BACKUP} large --generation {first} --path /tree/large; cmp large want/tree/large"
        ));
        let old = w.server_builder().data(&w.dir().join("old")).start();
        site.sh(&old, "dfs get /tree got; diff -r --no-dereference want/tree got; dfs scrub");
        site.fails(&old, &format!("dfs backup {BACKUP}"), "was rolled back");
        let other = w.server_builder().data(&w.dir().join("other")).start();
        site.fails(&other, &format!("dfs backup --force {BACKUP}"), "is a backup of file system");
        site.refused(&format!("--data old2 --bucket {BACKUP}"), "holds a backup");
        wait::until_true(STEP, "the removed file is freed", || {
            metric(&names, "dfs_inodes") < inodes
        });
        site.sh(
            &names,
            &format!("dfs backup {BACKUP} --keep-last 0 --keep-daily 0 --keep-weekly 0"),
        );
        let kept = site.s3.keys("/objects/");
        assert_eq!((kept.len(), site.s3.keys("/generations/").len()), (objects.len() - 6, 1));
        // A key that is shorter than a header counts as missing, which needs no `--repair`.
        site.s3.put(&kept[0], &[7; 1000]);
        site.fails(&names, &format!("dfs backup --verify {BACKUP}"), "/tree/");
        let repaired =
            site.sh(&names, &format!("dfs backup --repair {BACKUP}; dfs backup --verify {BACKUP}"));
        assert!(repaired.contains("1 corrupt objects"), "{repaired}");
        // The generation that a rolled back server replaces never expires.
        site.sh(&old, &format!("dfs backup --force {BACKUP}; dfs backup {BACKUP}"));
        assert_eq!(site.s3.keys("/generations/").len(), 2);
    });
}

#[test]
fn regression_repair_does_not_claim_to_replace_the_metadata_of_an_earlier_generation() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start(w), w.server_builder().start());
        site.sh(&server, &format!("dfs backup {BACKUP}"));
        site.s3.keys("/packs/").iter().for_each(|key| site.s3.put(key, &[7; 1000]));
        let rule = "--keep-last 0 --keep-daily 0 --keep-weekly 0 --keep-monthly 0";
        let said = site.sh(
            &server,
            &format!("! dfs backup --repair {rule} {BACKUP} 2>&1 && dfs backup --verify {BACKUP}"),
        );
        assert!(
            said.contains("previous generation is corrupt") && !said.contains("replaced"),
            "{said}"
        );
    });
}

#[test]
fn regression_update_shares_no_corrupt_metadata() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start(w), w.server_builder().start());
        site.sh(&server, &format!("seq 99999 >file; dfs put file /file; dfs backup {BACKUP}"));
        // The smallest pack lists the objects, which do not change.
        let packs = site.s3.keys("/packs/").into_iter();
        let pack = packs.min_by_key(|key| site.s3.get(key).unwrap().len()).unwrap();
        site.s3.put(&pack, &[7; 1000]);
        let said = site.sh(&server, &format!("dfs backup {BACKUP}; dfs backup --verify {BACKUP}"));
        assert!(said.contains("1 corrupt objects"), "{said}");
        assert_ne!(site.s3.get(&pack).unwrap(), [7; 1000]);
    });
}

#[test]
fn backup_of_a_server_with_a_bucket_needs_no_bucket() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        site.fill(w.mount(&server, "a").path());
        server.stop();
        // As on a new leader, the lengths of the objects are unknown.
        site.sh(&server, "rm -r data/objects/?? data/bucket.db*");
        server.start();
        site.fails(&server, &format!("dfs backup {URL} --key-file key"), "a prefix of its own");
        site.fails(&server, "dfs backup s3://test/plain", "--unencrypted");
        assert!(site.s3.keys("plain/").is_empty());
        site.sh(&server, "dfs backup local; dfs backup s3://test/plain --unencrypted");
        site.fails(&server, "dfs backup s3://test/plain", "--unencrypted");
        site.fails(&server, "dfs backup s3://test/plain --key-file key", "is not encrypted");
        site.sh(&server, "dfs restore local one; dfs restore s3://test/plain two");
        for name in ["one", "two"] {
            let restored = w.server_builder().data(&w.dir().join(name)).start();
            site.sh(
                &restored,
                "dfs get /tree got; diff -r --no-dereference want/tree got; rm -r got",
            );
        }
        server.stop();
        site.s3.keys("/objects/").iter().for_each(|key| site.s3.put(key, b""));
        site.sh(&server, "rm -rf data/objects/?? data/bucket.db*");
        server.start();
        site.fails(&server, "dfs backup local", "the backup keeps its intact copy");
    });
}

#[test]
fn regression_backup_continues_after_an_idle_server_is_restored_from_its_bucket() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        until_copied(&server);
        site.sh(&server, "dfs backup backup");
        assert!(server.stop().success());
        site.sh(&server, &format!("dfs restore {URL} new --key-file key"));
        site.sh(&site.server("new").arg("--adopt=1").start(), "dfs backup backup");
    });
}

#[test]
fn regression_health_fails_while_the_prefix_has_another_volume() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        site.sh(&server, &format!("dfs backup {BACKUP}"));
        let (keys, moved) = (site.s3.keys("backup/"), |key: &str| key.replacen("backup", "fs", 1));
        for key in &keys {
            site.s3.put(&moved(key), &site.s3.get(key).unwrap());
        }
        site.fails(&server, "dfs health >&2", "now holds another volume");
        keys.iter().for_each(|key| site.s3.delete(&moved(key)));
        site.sh(&server, "dfs health");
    });
}

#[test]
fn regression_late_manifest_of_an_overtaken_backup_is_no_generation() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start(w), w.server_builder().start());
        site.sh(&server, &format!("dfs backup {BACKUP}"));
        let with_value = |key: String| (site.s3.get(&key).unwrap(), key);
        let earlier = Vec::from_iter(site.s3.keys("/metadata/").into_iter().map(with_value));
        site.sh(&server, &format!("dfs backup {BACKUP}"));
        let (manifest, key) = with_value(site.s3.keys("/generations/2.").remove(0));
        // A run whose manifest is late has written no marker, and has pruned nothing.
        site.s3.delete(&key);
        site.delete("/markers/");
        earlier.iter().for_each(|(value, key)| site.s3.put(key, value));
        site.sh(&server, &format!("dfs backup {BACKUP}; dfs backup {BACKUP}"));
        let list = || site.sh(&server, &format!("dfs backup --list {BACKUP}"));
        let before = list();
        site.s3.put(&key, &manifest);
        assert_eq!(list(), before);
        site.sh(&server, &format!("dfs backup {BACKUP}; dfs backup --verify {BACKUP}"));
        assert!(site.s3.get(&key).is_none());
    });
}

#[test]
fn regression_backup_without_manifests_is_new_only_after_an_interrupted_first_run() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start(w), w.server_builder().start());
        site.sh(&server, "seq 99999 >file; dfs put file /file");
        site.gateway.set(Mode::LoseRequests("/generations/"));
        site.sh(&server, &format!("timeout 120 dfs backup {BACKUP} >log 2>&1 & echo $! >pid"));
        wait::until_true(STEP, "the data arrives", || !site.s3.keys("/packs/").is_empty());
        site.sh(&server, "kill $(cat pid)");
        site.gateway.set(Mode::Forward);
        site.sh(&server, &format!("dfs backup {BACKUP}; dfs rm /file; dfs trash purge /file"));
        for lost in ["/generations/", "/markers/", "/metadata/"] {
            site.delete(lost);
            site.fails(&server, &format!("dfs backup {BACKUP}"), "newest generation is missing");
        }
        assert_eq!(site.s3.keys("/objects/").len(), 1);
    });
}

#[test]
fn regression_copy_deletes_nothing_after_the_loss_of_the_end_marker_or_all_claims() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        assert!(server.stop().success());
        site.sh(&server, &format!("dfs restore {URL} one --key-file key; cp -a one two"));
        site.delete("/markers/");
        let one = site.server("one").arg("--adopt=1").start();
        site.fails(&one, "dfs health", "--accept-history");
        one.stop();
        site.delete("/metadata/");
        site.fails(&site.server("two").start(), "dfs mkdir /new", "ead-only");
    });
}

#[test]
fn regression_restore_reports_the_loss_of_the_newest_generation() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start(w), w.server_builder().start());
        site.sh(&server, &format!("dfs backup {BACKUP}; dfs mkdir /new; dfs backup {BACKUP}"));
        for lost in ["/generations/2.", "/markers/2."] {
            site.s3.delete(&site.s3.keys(lost)[0]);
            for command in ["restore {} new", "backup --verify {}", "backup {}"] {
                let line = format!("rm -rf new; dfs {}", command.replace("{}", BACKUP));
                site.fails(&server, &line, "newest generation is missing");
            }
        }
        let rule = "--keep-last 1 --keep-daily 0 --keep-weekly 0 --keep-monthly 0";
        site.sh(
            &server,
            &format!("dfs backup --force {rule} {BACKUP}; dfs backup --verify {BACKUP}"),
        );
        assert_eq!(site.s3.keys("/markers/").len(), 1);
    });
}

#[test]
fn regression_restore_reports_the_loss_of_the_end_of_the_log() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        until_copied(&server);
        let before = site.s3.keys("/log/");
        site.sh(&server, "dfs mkdir /new");
        assert!(server.stop().success());
        for key in site.s3.keys("/log/").iter().filter(|key| !before.contains(key)) {
            site.s3.delete(key);
        }
        site.fails(&server, &format!("dfs restore {URL} new --key-file key"), "changes are lost");
        // The lost segments may be found again, and their objects must then exist.
        site.fails(&site.server("new").arg("--adopt=1").start(), "dfs health", "--accept-history");
    });
}

#[test]
fn regression_base_is_restored_without_its_log() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        site.sh(&server, "seq 99999 >file; dfs put file /old; dfs scrub");
        assert!(server.stop().success());
        let (keys, restore) = (site.s3.keys("/log/"), format!("dfs restore {URL} --key-file key"));
        keys.iter().for_each(|key| site.s3.put(key, b"junk"));
        site.fails(&server, &format!("{restore} got --path /old"), "log is corrupt");
        site.fails(&server, &format!("{restore} none --path /later"), "log is corrupt");
        keys.iter().for_each(|key| site.s3.delete(key));
        site.fails(&server, &format!("{restore} new"), "log is missing");
        let new = site.server("new").arg("--adopt=1").start();
        site.sh(&new, "cmp got file; dfs cat /old | cmp - file; dfs fsck");
    });
}

#[test]
fn regression_backups_keep_data_of_the_trash_that_the_server_has_lost() {
    world::run(LIMIT, |w| {
        let (site, server) = (Site::start(w), w.server());
        site.sh(
            &server,
            &format!(
                "seq 99999 >file; dfs put file /; dfs rm /file
             timeout 60 sh -c 'until dfs fsck | grep \"^1 files\"; do sleep 0.1; done'
             dfs backup local; dfs backup {BACKUP}; rm data/objects/??/??/*
             for to in local '{BACKUP}'; do
                 dfs backup $to --keep-last 0 --keep-daily 0 --keep-weekly 0 --keep-monthly 0 2>said
                 grep 'cannot supply: 1' said; dfs backup --verify $to 2>said; test ! -s said
             done"
            ),
        );
        let partly_corrupt = "
            object=$(echo local/objects/??/??/*); chmod u+w $object; echo junk 1<>$object
            dfs backup --repair local; dfs backup local; grep -ax 99999 $object";
        site.sh(&server, partly_corrupt);
        site.s3.keys("/objects/").iter().for_each(|key| site.s3.put(key, b"junk"));
        site.fails(&server, &format!("dfs restore {BACKUP} new"), "is cut off or damaged");
    });
}

#[test]
fn regression_changes_after_a_failed_adoption_stay_in_the_bucket() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        until_copied(&server);
        site.sh(&server, &format!("dfs restore {URL} new --key-file key"));
        let (bases, claims) = (site.s3.keys("/generations/"), site.s3.keys("/owners/"));
        server.process().stop();
        // Only the claim of this start is kept, and the original notices it after its last change.
        let old = site.s3.keys("/metadata/");
        let values = Vec::from_iter(old.iter().map(|key| site.s3.get(key).unwrap()));
        assert!(site.server("new").arg("--adopt=1").start().stop().success());
        let added = site.s3.keys("/owners/").into_iter().find(|key| !claims.contains(key)).unwrap();
        let claim = site.s3.get(&added).unwrap();
        site.s3.keys("/metadata/").iter().for_each(|key| site.s3.delete(key));
        old.iter().zip(&values).for_each(|(key, value)| site.s3.put(key, value));
        server.process().resume();
        site.sh(&server, "dfs mkdir /late");
        assert!(server.stop().success());
        site.s3.put(&added, &claim);

        let new = site.server("new").start();
        until_copied(&new);
        site.fails(&new, "dfs health", "--accept-history");
        assert!(site.s3.keys("/generations/").contains(&bases[0]));
        site.sh(&new, "dfs gc --accept-history");
        assert!(new.stop().success());
        new.start();
        until_copied(&new);
        site.sh(&new, "dfs health");
    });
}
