//! Replacement of the key of a server and of a backup.

use super::site::{LIMIT, STEP, Site, URL, until_copied};
use dfs_tests::{postgresql, wait, world, zookeeper};

const NEW_KEY: &str = "mv key old; openssl rand -hex 32 >key";

fn old_key_option(site: &Site<'_>) -> String {
    format!("--old-key-file={}", site.w.dir().join("old").display())
}

#[test]
fn regression_loss_of_all_descriptors_neither_undoes_a_rotation_nor_needs_the_old_key() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        site.sh(
            &server,
            "seq 99999 >file; dfs put file /file; dfs backup s3://test/b --key-file key",
        );
        until_copied(&server);
        site.sh(&server, &format!("dfs restore {URL} copy --key-file key; {NEW_KEY}"));
        let rotate = "dfs-server rotate-key --key-file old --new-key-file key --bucket";
        site.fails(&server, &format!("{rotate} {URL}"), "--old-key-file");
        let swapped =
            "dfs-server rotate-key --key-file key --new-key-file old --bucket s3://test/b";
        site.fails(&server, swapped, "has never had the key");
        site.sh(&server, &format!("{rotate} s3://test/b; dfs backup s3://test/b --key-file key"));
        site.fails(&server, "dfs backup --list s3://test/b --key-file old", "another key");
        site.fails(&server, swapped, "has retired the key");
        let start = |name, keys| format!("--data {name} --bucket {URL} --key-file {keys}");
        site.refused(&start("copy", "key --old-key-file old"), "only the owner");
        assert!(server.stop().success());
        site.refused(&start("data", "old --old-key-file key"), "has never had the key");

        let server = site.server("data").arg(old_key_option(&site)).start();
        site.sh(&server, "mv old revoked");
        let check = || {
            site.fails(
                &server,
                &format!("dfs backup --list {URL} --key-file revoked"),
                "another key",
            );
            site.sh(&server, &format!("dfs backup --list {URL} --key-file key"));
        };
        check();
        site.delete("/dfs-volume");
        assert!(server.stop().success());
        check();
        site.refused(&start("data", "revoked"), "another key");
        site.delete("/dfs-volume");
        site.refused(&start("data", "revoked"), "another key");
        site.refused(&start("data", "revoked --old-key-file key"), "has retired the key");
        site.sh(&server, "rm -r data/objects/??");
        server.start();
        check();
        site.sh(&server, "dfs cat /file | cmp - file; dfs put file /new; dfs scrub");
    });
}

#[test]
fn regression_name_server_that_missed_a_rotation_does_not_restore_the_old_key() {
    world::run(LIMIT, |w| {
        let (zookeeper, postgresql) = (zookeeper::Server::start(), postgresql::Server::start());
        let (site, database) = (Site::start(w), format!("--metadata={}", postgresql.database()));
        let oracle = format!("--oracle=zookeeper://{}/dfs", zookeeper.address);
        let first = site.server("first").args([&database, &oracle]).start();
        site.sh(&first, &format!("seq 99999 >file; dfs put file /old; {NEW_KEY}"));
        let rotating = |name| site.server(name).args([&database, &oracle, &old_key_option(&site)]);
        let second = rotating("second").start_standby();
        assert!(first.stop().success());
        site.sh(&second, "until dfs ls /; do sleep 0.1; done; dfs put file /new");
        // A standby that has never led restores the descriptors.
        let third = site.server("third").args([&database, &oracle]).start_standby();
        let has_copy = || third.data().join("bucket-volume").exists();
        wait::until_true(STEP, "the standby has the keys", has_copy);
        site.delete("/dfs-volume");
        second.kill();
        wait::until_true(STEP, "the keys return", || site.s3.keys("/dfs-volume").len() == 2);
        third.stop();
        site.delete("/dfs-volume");
        let start = format!("--data first {database} {oracle} --bucket {URL} --key-file old");
        site.refused(&start, "has lost the last rotation");
        assert!(site.s3.keys("/dfs-volume").is_empty());
        site.sh(&rotating("first").start(), "dfs cat /old | cmp - file; dfs cat /new | cmp - file");
    });
}

#[test]
fn regression_standby_without_the_new_key_stops_before_it_is_needed() {
    world::run(LIMIT, |w| {
        let (zookeeper, postgresql) = (zookeeper::Server::start(), postgresql::Server::start());
        let (site, database) = (Site::start(w), format!("--metadata={}", postgresql.database()));
        let oracle = format!("--oracle=zookeeper://{}/dfs", zookeeper.address);
        let server = |name, key| site.server_with_key(name, key).args([&database, &oracle]);
        let first = server("first", "key").start();
        site.sh(&first, NEW_KEY);
        let _second = server("second", "key").arg(old_key_option(&site)).start_standby();
        let forgotten = server("forgotten", "old").start_standby();
        let before = site.s3.keys("/dfs-volume");
        // It must not win the election.
        forgotten.process().stop();
        first.stop();
        wait::until_true(STEP, "the rotation", || site.s3.keys("/dfs-volume") != before);
        forgotten.process().resume();
        wait::until_true(STEP, "the standby stops", || !forgotten.is_alive());
    });
}

#[test]
fn regression_outdated_descriptors_let_no_retired_key_encrypt_new_data() {
    world::run(LIMIT, |w| {
        let (site, backup) = (Site::start(w), "dfs backup s3://test/b --key-file");
        let rotate = "dfs-server rotate-key --bucket s3://test/b --key-file old --new-key-file key";
        let server = site.server("data").start();
        site.sh(&server, &format!("{backup} key"));
        assert!(server.stop().success());
        let with_value = |key: String| (site.s3.get(&key).unwrap(), key);
        let earlier = Vec::from_iter(site.s3.keys("/dfs-volume").into_iter().map(with_value));
        let undo = || {
            site.delete("/dfs-volume");
            earlier.iter().for_each(|(value, key)| site.s3.put(key, value));
        };
        site.sh(&server, &format!("cp -a data copy; {NEW_KEY}; {rotate}"));
        let server = site.server("data").arg(old_key_option(&site)).start();
        site.sh(&server, &format!("{backup} key"));
        undo();
        site.fails(&server, &format!("{backup} old --force"), "from before a rotation");
        site.sh(&server, &format!("{rotate}; {backup} key --verify"));
        site.delete(".copy");
        site.fails(&server, &format!("{backup} key --verify"), "one of the two");
        assert!(server.stop().success());
        undo();
        let adopt = format!("--data copy --bucket {URL} --key-file old --adopt 2");
        site.refused(&adopt, "from before a rotation");
    });
}

#[test]
fn regression_loss_of_all_metadata_lets_no_former_owner_restore_a_retired_key() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let former = site.server("data").start();
        site.sh(&former, "seq 99999 >file; dfs put file /old");
        assert!(former.stop().success());
        site.sh(&former, &format!("cp -a data copy; {NEW_KEY}"));
        let owner = site.server("copy").args(["--adopt=1", &old_key_option(&site)]).start();
        site.sh(&owner, "dfs put file /new");
        assert!(owner.stop().success());
        site.delete("/dfs-volume");
        site.delete("/metadata/");
        site.refused(&format!("--data data --bucket {URL} --key-file old"), "before a rotation");
        assert!(site.s3.keys("/dfs-volume").is_empty());
        owner.start();
        site.sh(&owner, "dfs cat /new | cmp - file; dfs put file /later");
    });
}
