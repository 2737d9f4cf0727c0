//! Backup and restore while clients are mounted.

mod writers;

use crate::history::sh;
use dfs_tests::relay::Relay;
use dfs_tests::restarts::Keeper;
use dfs_tests::server::Server;
use dfs_tests::{programs, shell, sys, wait, world};
use nix::libc::{EPERM, ESTALE, O_PATH};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);

fn dfs(server: &Server, verb: &str, paths: &[&Path]) {
    let mut command = Command::new(programs::ours("dfs"));
    command.arg(verb).args(paths).env("DFS_SERVER", server.address().to_string());
    let output = shell::output_within(LIMIT, command);
    assert!(output.status.success(), "{}", shell::describe(&output));
}

/// A client defers creates in delegated directories, but a backup that starts after `close`
/// returned must include them. A mount that predates a restore shows the restored tree.
#[test]
fn backup_includes_closed_files_and_mounts_see_the_restore() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let (server, a, b) = w.two_mounts();
        let make = |text: &str| {
            let script = format!(
                "for d in $(seq 12); do mkdir -p $d/in; for f in $(seq 9); do \
                 echo {text} $d $f > $d/in/$f; done; mv $d/in/1 $d/one; rm $d/in/2; done; \
                 head -c 300000 /dev/zero | tr '\\0' {text} > large"
            );
            move |dir: &Path| shell::script(LIMIT, dir, &script)
        };
        let want = w.subdirectory("want");
        make("x")(&want);
        make("x")(a.path());
        let (backup, data) = (w.dir().join("backup"), server.data().to_path_buf());
        // No other client has looked this file up yet.
        File::create(want.join("3/open")).unwrap();
        let open = File::create(a.at("3/open")).unwrap();
        dfs(&server, "backup", &[&backup]);
        drop(open);
        make("y")(b.path());
        let seen = std::fs::read_to_string(a.at("3/in/5")).unwrap();
        assert_eq!(seen, "y 3 5\n");
        server.kill();
        std::fs::remove_dir_all(&data).unwrap();
        dfs(&server, "restore", &[&backup, &data]);
        server.start();
        for mount in [&a, &b] {
            wait::until_true(LIMIT, "the restored tree", || {
                let compare = format!("diff -r '{}' .", want.display());
                shell::try_script(LIMIT, mount.path(), &compare).status.success()
            });
        }
        std::fs::write(a.at("3/in/5"), "again").unwrap();
        assert_eq!(std::fs::read_to_string(b.at("3/in/5")).unwrap(), "again");
        w.say("12 directories are restored under two mounts");
    });
}

#[test]
fn backup_path_restores_special_files() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().start();
        let mount = w.mount(&server, "a");
        shell::script(LIMIT, mount.path(), "mkdir dir; mkfifo -m 640 dir/fifo");
        let (backup, copy) = (w.dir().join("backup"), w.dir().join("copy"));
        dfs(&server, "backup", &[&backup]);
        dfs(&server, "restore", &[&backup, &copy, Path::new("--path=/dir")]);
        assert_eq!(std::fs::metadata(copy.join("fifo")).unwrap().mode(), 0o010_640);
    });
}

/// Replaces the contents of the files but not the files, as the rollback of a disk does.
const ROLL_BACK: &str = "find data -type f ! -name meta.db -delete; cp -r copy/. data";

/// A mount has a file open that `go_back` loses. Another client then creates files, before the
/// mount reconnects if that `is_late`. Returns the error of a write to the open file.
fn write_to_lost_file(w: &world::World, go_back: &str, is_late: bool) -> Option<i32> {
    w.disable_authentication();
    let server = w.server_builder().short_session().start();
    sh(w, &server, "echo private > new; dfs put new /seed");
    server.stop();
    sh(w, &server, "cp -a data copy");
    server.start();
    let relay = Relay::to(server.address());
    let builder = w.mount_builder(&server, "a").option("mode=strict");
    let a = builder.source(relay.address().to_string()).start();
    let lost = File::create(a.at("lost")).unwrap();
    relay.cut();
    server.stop();
    sh(w, &server, go_back);
    server.start();
    if !is_late {
        relay.silence();
        sh(w, &server, "eventually chmod 600 a/seed");
    }
    sh(w, &server, "for n in 1 2 3; do dfs put new /$n; done");
    if is_late {
        relay.silence();
    }
    let error = lost.write_all_at(b"junk", 0).unwrap_err();
    drop(lost);
    sh(w, &server, "for n in 1 2 3; do dfs cat /$n | cmp new; eventually cmp new a/$n; done");
    error.raw_os_error()
}

#[test]
fn regression_restored_server_does_not_reuse_the_number_of_an_open_file() {
    world::run(LIMIT, |w| {
        let restore = "find data -mindepth 1 -delete; dfs restore copy data";
        assert_eq!(write_to_lost_file(w, restore, true), Some(ESTALE));
    });
}

#[test]
fn regression_mount_tells_a_rolled_back_server_its_inode_numbers() {
    world::run(LIMIT, |w| assert_eq!(write_to_lost_file(w, ROLL_BACK, false), Some(ESTALE)));
}

#[test]
fn regression_rolled_back_server_does_not_reuse_the_numbers_of_an_absent_mount() {
    world::run(LIMIT, |w| assert_eq!(write_to_lost_file(w, ROLL_BACK, true), Some(ESTALE)));
}

#[test]
fn regression_working_directory_does_not_become_another_with_its_number() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().without_authentication().start();
        sh(w, &server, "echo private > new; dfs mkdir /lost; dfs put new /lost/f");
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").option("restart");
        let a = builder.source(relay.address().to_string()).start();
        // Like a working directory, they are not open on the mount.
        let lost = ["lost", "lost/f"].map(|name| sys::open(&a.at(name), O_PATH).unwrap());
        let [dir, file] = lost.each_ref().map(|it| format!("/proc/self/fd/{}", it.as_raw_fd()));
        relay.cut();
        server.stop();
        // Only a new file system is certain to repeat a number.
        sh(w, &server, "rm -r data");
        server.start();
        sh(w, &server, "dfs mkdir /other; dfs put new /other/f");
        let name = format!("{dir}/made");
        let waiting = wait::start("mkdir", move || std::fs::create_dir(name));
        sh(w, &server, "eventually sh -c 'dfs why mnt-a | grep waits'");
        relay.silence();
        assert_eq!(waiting.within(LIMIT).unwrap_err().raw_os_error(), Some(EPERM));
        for is_restarted in [false, true] {
            if is_restarted {
                Keeper::of(&a).kill();
            }
            sh(w, &server, "eventually cmp new a/other/f");
            for result in [std::fs::remove_file(format!("{dir}/f")), std::fs::write(&file, "junk")]
            {
                assert_eq!(result.unwrap_err().raw_os_error(), Some(ESTALE));
            }
        }
        sh(w, &server, "test $(dfs ls /other) = f; dfs cat /other/f | cmp new");
    });
}

#[test]
fn regression_mount_returns_to_a_file_system_that_was_put_back() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        sh(w, &server, "dfs mkdir /original; chmod 751 a/; sync a/");
        server.stop();
        sh(w, &server, "mv data aside");
        server.start();
        sh(w, &server, "dfs mkdir /other; eventually ls a/other");
        let other = sys::open(&a.at("other"), O_PATH).unwrap();
        server.stop();
        sh(w, &server, "rm -r data; cp -a aside data");
        server.start();
        sh(w, &server, "eventually ls a/original; mkdir a/original/d; sync a/original");
        let made = std::fs::create_dir(format!("/proc/self/fd/{}/wrong", other.as_raw_fd()));
        assert_eq!(made.unwrap_err().raw_os_error(), Some(ESTALE));
        sh(w, &server, "test $(dfs ls /original | tr -d /) = d");
    });
}

#[test]
fn regression_recovered_data_is_not_applied_to_another_file_with_its_number() {
    world::run(LIMIT, |w| {
        let server = w.server();
        sh(w, &server, "echo private > new; dfs put new /lost");
        let mut a = w.mount(&server, "a");
        let lost = File::create(a.at("lost")).unwrap();
        server.kill();
        lost.write_all_at(b"unsaved", 0).unwrap();
        a.kill_and_detach();
        sh(w, &server, "rm -r data");
        server.start();
        sh(w, &server, "dfs put new /other");
        a.again();
        let script = "
            eventually sh -c 'ls cache-a/recovered/*.txt'
            entry=$(basename cache-a/recovered/*.txt .txt)
            refused 'may be another file' dfs recovered apply --force --cache cache-a $entry
            dfs recovered apply --to /lost --cache cache-a $entry
            test $(stat -c %a a/lost) = 600
            dfs recovered diff --cache cache-a $entry 2>&1 | grep 'may be another file'
            dfs cat /other | cmp new; test $(dfs cat /lost) = unsaved";
        sh(w, &server, script);
    });
}

#[test]
fn regression_two_restores_of_one_backup_number_their_snapshots_differently() {
    world::run(LIMIT, |w| {
        w.disable_authentication();
        let server = w.server();
        sh(
            w,
            &server,
            "dfs mkdir /d; for n in $(seq 20); do dfs snapshot create /d s$n; done; dfs backup copy",
        );
        for mount in ["a", "b"] {
            server.kill();
            sh(w, &server, "rm -r data; dfs restore copy data");
            server.start();
            let _mount = w.mount(&server, mount);
            sh(w, &server, &format!("stat -c %i {mount}/d/.snapshots/s* >> numbers"));
        }
        sh(w, &server, "test $(sort -u numbers | wc -l) = 40");
    });
}

#[test]
fn regression_extracted_files_admit_no_more_users_than_the_originals() {
    let script = "
        mkdir -p a/t/d a/shared; echo private > a/t/d/f; chmod 660 a/t/d/f; setfacl -dm u:3:rx a/t/d
        touch a/denied; setfacl -m u:2:- a/denied
        setfacl -dm u:2:rwx a/shared; sync a/t/d; dfs backup copy
        dfs restore copy a/shared/t --path /t; dfs restore copy a/shared/f --path /t/d/f
        refused 'only its owner' dfs restore copy plain/denied --path /denied
        test $(stat -c %a plain/denied) = 600
        getfacl -c a/t a/t/d a/t/d/f a/t/d/f > want
        cd a/shared; getfacl -c t t/d t/d/f f | diff ../../want -";
    world::run(LIMIT, move |w| {
        let server = w.server();
        let _a = w.mount(&server, "a");
        w.left().mount(&w.subdirectory("plain"));
        // It has no ACLs.
        sh(w, &server, "mount -t ramfs none plain");
        sh(w, &server, script);
    });
}

#[test]
fn regression_extracted_files_stay_as_private_as_the_directories_above_the_originals() {
    let script = r#"
        umask 022; chmod 755 . a; mkdir -m 755 out; mkdir -m 700 private
        for d in open closed group foreign acl; do mkdir -p a/$d/d; touch a/$d/d/f; done
        (cd a; chmod 700 closed; chmod 750 group foreign; chgrp 5 foreign; setfacl -m u:2:- acl)
        dfs backup copy
        for d in open closed group foreign acl; do
            dfs restore copy out/$d --path /$d/d; dfs restore copy out/$d.f --path /$d/d/f
            dfs restore copy private/$d --path /$d/d
            stat -c %a out/$d out/$d.f out/$d/f private/$d | xargs >>modes
        done
        printf '%s 644 755\n' '755 644' '700 600' '750 640' '700 600' '700 600' | diff - modes"#;
    world::run(LIMIT, move |w| {
        let server = w.server();
        let _a = w.mount(&server, "a");
        sh(w, &server, script);
    });
}

#[test]
fn regression_extraction_by_a_user_gives_no_access_to_another_group() {
    let script = r#"
        mkdir a/t own; (cd a/t; touch 1 2 3 4 5; chmod 660 1 2; chmod 664 3 5; chmod 604 4
            chgrp 5 1; setfacl -m g::-,u:3:r 5; mkdir 6; setfacl -dm g::rwx 6; sync .)
        dfs backup own/copy; cp $(which dfs dfs-server) own; chown -R 1 own; cd own
        TMPDIR=$PWD setpriv --reuid 1 --regid 2 --groups 5 ./dfs restore copy t --path /t
        test "$(stat -c %g:%a t/? | xargs)" = '5:660 2:600 2:644 2:600 2:600 2:700'"#;
    world::run(LIMIT, move |w| {
        let server = w.server();
        let _a = w.mount(&server, "a");
        sh(w, &server, script);
    });
}
