//! Permissions, mounts and file systems of real machines.

use super::machine::{LIMIT, Machine, server};
use super::tree;
use dfs_tests::disk::LoopDisk;
use dfs_tests::{fusectl, programs, shell, wait, world};
use std::process::Command;
use std::time::Duration;

const TEST_LIMIT: Duration = Duration::from_secs(400);

#[test]
fn regression_read_only_files_and_directories_are_synced() {
    world::run(TEST_LIMIT, |w| {
        let server = server(w);
        let [a, b] = ["a", "b"].map(|name| Machine::new(w, name, &server.source()));
        for change in [
            "mkdir -p d/e other; for f in d/edited d/gone d/moved d/e/f; do echo $f >$f; done",
            "echo new >d/edited; rm d/gone; mv d/moved d/e; echo added >d/added",
            "mv d/e other/e",
            "rm -r other/e",
        ] {
            a.sh(&format!("cd dir; chmod -R u+w .; {change}; chmod -R a-w *"));
            a.once();
            b.once();
            assert_eq!(tree(&a.at("")), tree(&b.at("")), "{change}");
            assert_eq!(a.sh("find dir/* -perm /222"), "", "{change}");
        }
        assert_eq!((b.files(), b.read("d/edited")), ("d/added d/edited".into(), "new\n".into()));
    });
}

#[test]
fn regression_unreadable_directories_are_reported() {
    world::run(TEST_LIMIT, |w| {
        let server = server(w);
        let a = Machine::new(w, "a", &server.source());
        a.sh("cd dir; mkdir local; echo text >local/f; echo text >other");
        a.once();
        a.sh("chmod 300 dir/local");
        let root = format!("{} --server {}", a.program.display(), server.source());
        let script = format!("mkdir -m 700 remote; touch remote/f; {root} put remote /tree/");
        shell::script(LIMIT, w.dir(), &script);
        for _ in 0..2 {
            let errors = a.once_with(1);
            assert!(
                errors.contains("dfs: local: ") && errors.contains("dfs: remote: "),
                "{errors}"
            );
        }
        assert_eq!(a.sh("$DFS cat /tree/local/f"), "text\n");
    });
}

#[test]
fn regression_unusable_home_is_reported() {
    world::run(TEST_LIMIT, |w| {
        let server = server(w);
        let a = Machine::new(w, "a", &server.source());
        a.sh("chmod a-w .");
        assert!(a.once_with(1).contains("cannot create the journal in"));
    });
}

#[test]
fn regression_unmounting_a_bind_mount_deletes_nothing() {
    world::run(TEST_LIMIT, |w| {
        let server = server(w);
        let mut a = Machine::new(w, "a", &server.source());
        w.left().mount(&a.at("bound"));
        a.sh("mkdir source dir/bound; echo text >source/f; touch dir/1 dir/2 dir/3");
        for is_running in [false, true] {
            shell::script(LIMIT, &a.home, "rm -f dir/bound/f; mount --bind source dir/bound");
            a.once();
            if is_running {
                a.start("");
                a.until_status("in step");
            }
            fusectl::detach(&a.at("bound"));
            if is_running {
                a.sh("touch dir/bound dir/1");
                a.until("test -e dir/bound/f");
            } else {
                a.once();
            }
            assert_eq!(a.sh("$DFS cat /tree/bound/f"), "text\n");
        }
    });
}

#[test]
fn regression_watches_follow_directories_into_and_out_of_the_tree() {
    world::run(TEST_LIMIT, |w| {
        let server = server(w);
        let mut a = Machine::new(w, "a", &server.source());
        a.sh("mkdir -p outside/x/y; touch dir/stays");
        a.start("");
        a.until_status("in step");
        let script = format!("cat /proc/{}/fdinfo/* | grep -c '^inotify' || :", a.pid());
        let watches = || shell::script(LIMIT, w.dir(), &script).trim().parse::<usize>().unwrap();
        let before = watches();
        a.sh("mv outside dir/d");
        a.until("$DFS stat /tree/d/x/y");
        a.sh("echo text >dir/d/x/y/f");
        a.until("$DFS stat /tree/d/x/y/f");
        assert_eq!(watches(), before + 3);
        a.sh("mv dir/d outside");
        a.until("! $DFS stat /tree/d");
        wait::until_true(LIMIT, "removal of the watches", || watches() == before);
    });
}

#[test]
fn regression_whole_second_timestamps_are_refused() {
    world::run(TEST_LIMIT, |w| {
        dfs_fixtures::require_program("mkfs.ext4");
        dfs_fixtures::require(
            std::path::Path::new("/dev/loop-control").exists(),
            "loop devices (modprobe loop)",
        );
        let server = server(w);
        let a = Machine::new(w, "a", &server.source());
        w.left().mount(&a.home.join("dir"));
        let script = "truncate -s 16M image; mkfs.ext4 -q -I 128 image; mount -o loop image dir";
        shell::script(LIMIT, &a.home, &format!("{script}; chmod 777 dir"));
        assert!(a.once_with(1).contains("timestamps are too coarse"));
        fusectl::detach(&a.home.join("dir"));
    });
}

#[test]
fn regression_power_loss_after_a_download_changes_nothing_on_the_server() {
    world::run(TEST_LIMIT, |w| {
        let server = server(w);
        let mut a = Machine::new(w, "a", &server.source());
        let disk = LoopDisk::new(w, &w.dir().join("disk"), "ext4", 32);
        let link = "mkdir -m 777 disk/dir; rmdir a/dir; ln -s ../disk/dir a/dir";
        shell::script(LIMIT, w.dir(), link);
        a.sh("echo old >dir/edited; echo same >dir/stays");
        a.start("");
        for name in ["added", "edited"] {
            a.until_status("in step");
            a.sh(&format!("sync -f dir/; echo new >new; $DFS put new /tree/{name}"));
            a.until(&format!("grep new dir/{name}"));
            a.kill();
            disk.lose_power();
            a.once();
            assert_eq!(a.sh(&format!("$DFS cat /tree/{name}; cat dir/{name}")), "new\nnew\n");
            a.start("");
        }
        a.kill();
    });
}

#[test]
fn directory_on_a_mount_is_not_synced_into_itself() {
    world::run(TEST_LIMIT, |w| {
        let server = server(w);
        let mount = w.mount(&server, "m");
        std::fs::create_dir_all(mount.at("a/b")).unwrap();
        std::fs::write(mount.at("a/b/f"), "text").unwrap();
        let sync = |mode: &str, remote: &str| {
            let mut command = Command::new(programs::ours("dfs"));
            command.arg("sync").arg(mount.at("a/b")).args([mode, "--remote", remote]);
            command.env("DFS_SERVER", server.source()).env("XDG_STATE_HOME", w.dir().join("state"));
            shell::output_within(LIMIT, command)
        };
        let modes = ["--dry-run", "--once"].into_iter().cycle();
        for (mode, remote) in modes.zip(["/", "/a", "/a/b", "/a/b/new"]) {
            let output = sync(mode, remote);
            let is_refused = String::from_utf8_lossy(&output.stderr).contains("into itself");
            assert!(is_refused && !output.status.success(), "{}", shell::describe(&output));
        }
        assert_eq!(shell::script(LIMIT, &mount.at("a/b"), "ls -A"), "f\n");
        let output = sync("--once", "/a/backup");
        assert!(output.status.success(), "{}", shell::describe(&output));
        assert_eq!(std::fs::read(mount.at("a/backup/f")).unwrap(), b"text");
    });
}
