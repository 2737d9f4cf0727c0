//! Upgrades of a bucket, of backups with generations, and of a running mount with `-o restart`. The
//! previous release must be 699e779 or later.

use super::services::STEP;
use super::upgrade::{LIMIT, previous_release};
use crate::bucket::site::{Site, URL, until_copied};
use crate::history::sh;
use dfs_tests::restarts::Keeper;
use dfs_tests::shell::Running;
use dfs_tests::{programs, sys, wait, world};
use std::fs;
use std::process::Command;

const BUCKET_BACKUP: &str = "s3://test/backup --key-file key";

/// Makes two backups with the previous release, and local copies of what they contain.
const BACK_UP: &str = r#"
    mkdir -p first/deep; echo small > first/small; ln -s small first/symlink
    head -c 3M /dev/urandom > first/deep/large
    cp -a first a/tree; "$OLD/dfs" backup backup
    cp -a first second; rm second/deep/large a/tree/deep/large
    head -c 3M /dev/urandom | tee second/added > a/tree/added
    next_second; "$OLD/dfs" backup backup
    ls backup/generations | grep -vx retention > first-name
    "$OLD/dfs" backup --list backup | awk '$2 == "backup" { print $1 }' > second-name
"#;

/// Uses and updates that backup with the current release. The update must not copy `added` again.
const CONTINUE: &str = r#"
    dfs backup --verify backup
    dfs restore backup from-old-backup
    cp -a second third; echo later | tee third/small > a/tree/small
    head -c 1M /dev/urandom | tee third/later > a/tree/later
    next_second; dfs backup backup > said
    grep -E ' 1\.[0-9] MiB of it new' said
    dfs backup --verify backup
    dfs restore backup from-updated-backup
    for state in first second; do
        dfs restore backup got-$state --generation "$(cat $state-name)" --path /tree
        diff -r --no-dereference $state got-$state
    done
"#;

#[test]
#[ignore = "long: run by `scripts/test upgrade`"]
fn bucket_is_opened_written_and_restored() {
    world::run(LIMIT, |w| {
        let (site, old) = (Site::start(w), previous_release());
        let server = site.server("data").programs(&old).start();
        let mut mount = w.mount_builder(&server, "old").programs(&old).start();
        site.fill(mount.path());
        mount.unmount();
        let dfs = format!("'{}/dfs'", old.display());
        site.sh(&server, &format!("{dfs} snapshot create / first; {dfs} backup {BUCKET_BACKUP}"));
        let written = site.tree_of(&server, "before");
        until_copied(&server);
        server.kill();
        let extract = format!(
            "dfs restore {URL} extracted --key-file key --path /tree
             diff -r --no-dereference want/tree extracted"
        );
        site.sh(&server, &extract);

        // The tree is larger than the server's cache, so this reads from the bucket.
        let server = site.server("data").start();
        assert_eq!(site.tree_of(&server, "upgraded"), written);
        let change = format!(
            "dfs put want/tree/text /more; dfs rm /tree/large; dfs gc --purge-quarantine
             dfs backup --verify {BUCKET_BACKUP}; dfs backup {BUCKET_BACKUP}
             dfs restore {BUCKET_BACKUP} more --path /more; cmp more want/tree/text"
        );
        site.sh(&server, &change);
        let changed = site.tree_of(&server, "changed");
        until_copied(&server);
        server.kill();
        fs::remove_dir_all(server.data()).unwrap();

        let said = site.sh(&server, &format!("dfs restore {URL} new --key-file key"));
        let number = said.split_once("`--adopt ").and_then(|(_, rest)| rest.split('`').next());
        let restored = site.server("new").args(["--adopt", number.expect(&said)]).start();
        assert_eq!(site.tree_of(&restored, "restored"), changed);
        let check = "dfs cat /.snapshots/first/tree/large | cmp - want/tree/large
                     dfs put want/tree/text /last; dfs fsck; dfs scrub";
        site.sh(&restored, check);
    });
}

#[test]
#[ignore = "long: run by `scripts/test upgrade`"]
fn backup_is_verified_continued_and_restored() {
    world::run(LIMIT, |w| {
        let old = previous_release();
        let server = w.server_builder().programs(&old).start();
        let _mount = w.mount_builder(&server, "a").programs(&old).start();
        sh(w, &server, &format!("OLD='{}'{BACK_UP}", old.display()));

        assert!(server.stop().success());
        let server = w.server_builder().at(server.address()).start();
        sh(w, &server, CONTINUE);
        for (data, state) in [("from-old-backup", "second"), ("from-updated-backup", "third")] {
            let restored = w.server_builder().data(&w.dir().join(data)).start();
            let compare = format!("dfs get /tree got; diff -r --no-dereference {state} got");
            sh(w, &restored, &format!("{compare}; rm -r got; dfs scrub"));
        }
    });
}

#[test]
#[ignore = "long: run by `scripts/test upgrade`"]
fn running_mount_keeps_an_open_unsaved_file() {
    world::run(LIMIT, |w| {
        let (old, new) = (previous_release(), programs::ours("dfs-fuse"));
        let server = w.server_builder().programs(&old).start();
        let mut a = w.mount_builder(&server, "a").programs(&old).option("restart").start();
        let keeper = Keeper::of(&a);
        let old_daemon = keeper.daemon();
        // Each child of this process would close an inherited descriptor, and so save the file.
        let mut command = Command::new("dd");
        command.args(["bs=4", "count=2", "iflag=fullblock", "conv=fsync", "status=none"]);
        command.arg(format!("of={}", a.at("file").display()));
        let mut writer = Running::start_with_input(command);
        writer.input("old\n");
        wait::until_true(STEP, "the write", || {
            a.at("file").metadata().is_ok_and(|it| it.len() == 4)
        });

        // Without a server, the old daemon cannot save the file before it is replaced.
        assert!(server.stop().success());
        sh(w, &server, "dfs status mnt-a | grep '/file: 4 B'");
        let mut command = Command::new(&new);
        command.arg("--upgrade").arg(a.path());
        let mut upgrade = Running::start(command);
        wait::until_true(STEP, "the old daemon's exit", || !old_daemon.is_alive());
        let server = w.server_builder().at(server.address()).start();
        assert!(upgrade.end_within(STEP).success());
        let program = fs::read_link(format!("/proc/{}/exe", keeper.daemon().pid())).unwrap();
        assert_eq!(program, new.canonicalize().unwrap());

        writer.input("new\n");
        assert!(writer.end_within(STEP).success());
        let b = w.mount(&server, "b");
        assert_eq!(fs::read_to_string(b.at("file")).unwrap(), "old\nnew\n");
        fs::write(b.at("file"), "other").unwrap();
        assert_eq!(fs::read_to_string(a.at("file")).unwrap(), "other");
        assert_eq!(sys::names(&a.cache().join("recovered")).unwrap(), [""; 0]);
        a.unmount();
    });
}
