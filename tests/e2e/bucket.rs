//! Servers and backups with a real S3 server.

mod backup;
mod faults;
mod gateway;
mod metadata;
mod overlap;
mod providers;
mod recovery;
mod rotation;
pub mod site;

use dfs_fixtures::s3;
use dfs_tests::{postgresql, tree, wait, world, zookeeper};
use site::{LIMIT, STEP, Site, URL, metric, until_copied};
use std::fs;
use std::io::Write;
use std::os::unix::fs::FileExt;

/// The walk of docs/admin/bucket.md, with authentication off.
#[test]
fn tree_comes_back_from_the_bucket_and_the_key_alone() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let foreign = ["fs/notes", "fs/objects/2.3.0", "fs/metadata/log/1", "fs2/x"];
        foreign.iter().for_each(|key| site.s3.put(key, b"foreign"));
        let server = site.server("data").start();
        let mut a = w.mount(&server, "a");
        site.fill(a.path());
        let made = site.sh(&server, "dfs snapshot create / first; dfs quota set /tree --size 1G");
        fs::remove_file(a.at("tree/text")).unwrap();
        a.unmount();
        let expected = site.tree_of(&server, "before");
        until_copied(&server);
        server.kill();
        fs::remove_dir_all(server.data()).unwrap();
        site.refused(&format!("--data data --bucket {URL} --key-file key"), "dfs restore s3://");
        site.fails(&server, &format!("dfs restore {URL} new"), "pass --key-file");
        let restored = site.sh(&server, &format!("dfs restore {URL} new --key-file key"));
        assert!(restored.contains("add `--adopt 1`"), "{made}{restored}");
        site.refused("--data new", "pass --bucket");
        let new = site.server("new").arg("--adopt=1").start();
        assert_eq!(site.tree_of(&new, "after"), expected);
        let text = site
            .sh(&new, "dfs cat /.snapshots/first/tree/text | cmp - want/tree/text; dfs quota list");
        assert!(text.contains("/tree"), "{text}");
        site.sh(&new, "dfs put want/tree/large /more; dfs gc --purge-quarantine; dfs fsck; dfs scrub; dfs health");
        assert!(metric(&new, "dfs_bucket_cache_bytes") <= 16 << 20);
        for secret in [site::MARKER, "secret-name"] {
            assert_eq!(
                tree::containing(site.s3.directory(), secret.as_bytes()),
                [""; 0].map(std::path::PathBuf::from)
            );
        }
        assert!(foreign.iter().all(|key| site.s3.get(key).is_some_and(|it| it == b"foreign")));
    });
}

#[test]
fn wrong_settings_are_refused_with_their_cause() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").start();
        site.sh(
            &server,
            "seq 99999 >file; dfs put file /file; echo short >short; openssl rand 32 >key2",
        );
        server.stop();
        assert!(w.server_builder().data(&w.dir().join("other")).start().stop().success());
        let keys = site.s3.keys("");
        let start = format!("--data data --bucket {URL} --key-file key");
        for (line, cause) in [
            (start.replace("/fs", "/typo"), "does not hold the file data of this file system"),
            (start.replace("//test", "//typo"), "NoSuchBucket"),
            (start.replace(" key", " key2"), "is encrypted with another key than key2"),
            (start.replace(" key", " short"), "random bytes"),
            (start.replace(" --key-file key", ""), "pass --key-file"),
            (start.replace("a data", "a other"), "but the metadata is of file system"),
            (start.replace("//", &format!("//id:{}@", s3::SECRET_KEY)), "credentials belong in"),
            (format!("{start} --old-key-file key"), "the same key"),
            (start.replace(" key", " key2 --old-key-file gone"), "key file gone"),
            (
                start.replace("/fs --key-file", "/typo --key-file key2 --old-key-file"),
                "does not hold",
            ),
            ("--data data".into(), "pass --bucket"),
            ("--restore data --data copy".into(), "is in a bucket"),
        ] {
            site.refused(&line, cause);
        }
        for (variable, cause) in [
            (format!("AWS_SECRET_ACCESS_KEY={}2", s3::SECRET_KEY), "SignatureDoesNotMatch"),
            ("AWS_ACCESS_KEY_ID=other".into(), "InvalidAccessKeyId"),
            ("AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY=".into(), "no credentials"),
        ] {
            site.fails(&server, &format!("{variable} dfs-server {start} --log trace"), cause);
        }
        assert_eq!(site.s3.keys(""), keys);
    });
}

#[test]
fn copies_beside_the_original_change_nothing() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").arg("--no-history").start();
        site.sh(&server, "seq 99999 >file; dfs put file /old");
        until_copied(&server);
        server.process().stop();
        site.sh(&server, "cp -a data cloned");
        server.process().resume();
        site.sh(&server, &format!("dfs restore {URL} restored --key-file key; dfs put file /new"));
        until_copied(&server);
        let keys = site.s3.keys("/objects/");
        for name in ["restored", "cloned"] {
            let copy = site.server(name).start();
            site.sh(&copy, "dfs cat /old | cmp - file; dfs gc --purge-quarantine || true");
            site.fails(&copy, "dfs rm /old", "ead-only");
            site.fails(&copy, "dfs health", "--adopt 1");
            site.fails(&copy, "dfs health >&2", "refused, because the server is read-only");
            let written = fs::write(w.mount(&copy, &format!("{name}-mount")).at("new"), "x");
            assert_eq!(written.unwrap_err().raw_os_error(), Some(nix::libc::EROFS));
            assert_eq!(metric(&copy, "dfs_bucket_requests_total{op=\"put\"}"), 0);
            copy.stop();
        }
        // The adopted copy lacks a change, and the original is still running.
        let copy = site.server("restored").arg("--adopt=1").start();
        site.fails(&server, "dfs health", "--adopt 2");
        site.fails(&server, "dfs rm /old", "ead-only");
        site.sh(&copy, "dfs rm /old");
        site.fails(&copy, "dfs gc --purge-quarantine; dfs health", "--accept-history");
        until_copied(&copy);
        assert_eq!(site.s3.keys("/objects/"), keys);
        assert_eq!(site.s3.keys("/generations/").len(), 2, "the original's metadata stays");
        site.sh(&copy, "dfs gc --accept-history");
        wait::until_true(STEP, "the removed file leaves the bucket", || {
            site.s3.keys("/objects/").len() == 1
        });
    });
}

#[test]
fn existing_server_migrates_while_it_serves_and_stays_within_its_capacity() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let local = w.server_builder().short_session().start();
        let a = w.mount(&local, "a");
        site.fill(a.path());
        local.stop();
        let server = site.server("data").at(local.address()).arg("--bucket-capacity=64M").start();
        let later = tree::random_bytes(&mut w.random(2), 5 << 20);
        for path in [a.at("tree/later"), w.dir().join("want/tree/later")] {
            fs::write(path, &later).unwrap();
        }
        site.sh(&server, "dfs fsck");
        wait::until_true(STEP, "the upload ends", || {
            let health = site.sh(&server, "dfs health");
            !health.contains("not uploaded")
                && metric(&server, "dfs_bucket_cache_bytes") <= 16 << 20
        });
        site.sh(
            &server,
            "rm -r data/objects/??; dfs get /tree got; diff -r --no-dereference want/tree got",
        );
        // History gives way, so the bucket takes more than its capacity over time.
        site.sh(&server, "for n in 1 2 3; do dfs put want/tree/large /churn; dfs rm /churn; done");
        site.fails(&server, "for n in 1 2 3; do dfs put want/tree/large /full$n; done", "space");
        assert!(metric(&server, "dfs_bucket_stored_bytes") <= 72 << 20);
    });
}

/// Compaction uploads what it rewrites, and small files travel with the metadata.
#[test]
fn small_writes_cost_few_requests_and_bytes() {
    world::run(LIMIT, |w| {
        let site = Site::start(w);
        let server = site.server("data").env(("DFS_TEST_TIMERS", "repair=20s"));
        // Otherwise each `fsync` also uploads the inline data of its stripe.
        let server = server.arg("--allow-asynchronous-copy").start();
        let (a, mut random) = (w.mount(&server, "a"), w.random(1));
        until_copied(&server);
        let requests = |op| metric(&server, &format!("dfs_bucket_requests_total{{op=\"{op}\"}}"));
        let before = requests("put");
        (0..300).for_each(|n| fs::write(a.at(n.to_string()), [n as u8; 5000]).unwrap());
        assert!(requests("put") - before < 10 && site.s3.keys("/objects/").is_empty());
        let (mut log, mut content) = (fs::File::create(a.at("log")).unwrap(), Vec::new());
        for _ in 0..400 {
            let record = tree::random_bytes(&mut random, 10_000);
            log.write_all(&record).and_then(|()| log.sync_all()).unwrap();
            content.extend(record);
        }
        log.write_all_at(b"x", 0).unwrap();
        content[0] = b'x';
        drop(log);
        assert!(fs::read(w.mount(&server, "b").at("log")).unwrap() == content);
        let uploaded = metric(&server, "dfs_bucket_io_bytes_total{op=\"write\"}");
        w.say(format!("{uploaded} bytes were uploaded for {} appended", content.len()));
        assert!(uploaded < 4 * content.len() as u64);
    });
}

#[test]
fn standby_takes_over_with_authentication_and_the_database_is_restored_from_the_bucket() {
    world::run(LIMIT, |w| {
        let (zookeeper, postgresql) = (zookeeper::Server::start(), postgresql::Server::start());
        let (site, database) = (Site::start(w), format!("--metadata={}", postgresql.database()));
        let oracle = format!("--oracle=zookeeper://{}/dfs", zookeeper.address);
        let first = site.server("first").args(["--secure", &database, &oracle]).start();
        let invite = |words| dfs_tests::secured::administer(first.data(), words);
        let join = format!("--join={}", invite("invite second --name-server"));
        let second = site.server("second").args([&join, &database, &oracle]).start_standby();
        dfs_tests::secured::administer(
            &w.dir().join("third"),
            &format!("join {}", invite("invite third --name-server")),
        );
        site.refused(&format!("--data third {database} {oracle} --role name"), "pass --bucket");
        let a =
            w.mount_builder(&first, "a").source(format!("{},{}", first.source(), second.source()));
        let mut a = a.option(format!("invite={}", invite("invite a --root --admin"))).start();
        site.fill(a.path());
        let mut open = fs::File::create(a.at("tree/open")).unwrap();
        let bytes = tree::random_bytes(&mut w.random(2), 9 << 20);
        open.write_all(&bytes).unwrap();
        first.kill();
        open.sync_all().unwrap();
        drop(open);
        fs::write(w.dir().join("want/tree/open"), bytes).unwrap();
        let check =
            "dfs get /tree got; diff -r --no-dereference want/tree got; rm -r got; dfs scrub";
        site.sh(&second, &format!("export DFS_IDENTITIES=$PWD/identities-a; {check}"));
        a.unmount();
        until_copied(&second);
        second.kill();
        let restored = site.sh(&second, &format!("dfs restore {URL} new --key-file key"));
        assert!(restored.contains("authentication is required"), "{restored}");
        assert!(restored.contains("`dfs-server readmit`"), "{restored}");
        site.refused(&format!("--data new --bucket {URL} --key-file key"), "security");
        site.sh(&second, "dfs-server secure --data new");
        let new = site.server("new").arg("--adopt=2").start();
        let login = dfs_tests::secured::administer(new.data(), "invite b --root --admin");
        site.sh(
            &new,
            &format!(
                "export DFS_IDENTITIES=$PWD/identities-b; dfs login {login}; {check}; dfs health"
            ),
        );
    });
}
