//! A restart together with another fault.

use super::{LIMIT, STEP, is_locked, mounts, open};
use dfs_tests::mount::Mount;
use dfs_tests::restarts::Keeper;
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::world::World;
use dfs_tests::{programs, shell, sys, wait, world};
use nix::libc::{EDQUOT, EIO, ENOTCONN};
use nix::sys::signal::Signal;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::time::Duration;

const WHILE: Duration = Duration::from_millis(700);

#[test]
fn locks_and_unsaved_data_survive_a_kill_while_the_server_is_down() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, mut b) = mounts(w, &server, ",soft=1");
        // It would prolong the server's grace period beyond the timeout.
        b.unmount();
        let (mut file, unlinked) = (open(&a.at("f")), open(&a.at("unlinked")));
        fs::remove_file(a.at("unlinked")).unwrap();
        file.lock().unwrap();
        [&file, &unlinked].iter().for_each(|file| file.write_all_at(b"ab", 0).unwrap());
        server.kill();
        keeper.kill();
        assert_eq!(fs::create_dir(a.at("d")).map_err(sys::errno), Err(EIO));
        server.start();
        wait::until_true(STEP, "the mount works", || fs::create_dir(a.at("d")).is_ok());
        file.write_all(b"c").unwrap();
        file.sync_all().unwrap();
        b.again();
        assert!(is_locked(&b.at("f")));
        assert_eq!(fs::read(b.at("f")).unwrap(), b"cb");
        assert_eq!(std::io::read_to_string(unlinked).unwrap(), "ab");
    });
}

#[test]
fn what_is_lost_in_a_lapse_fails_through_all_later_restarts() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let (a, keeper, b) = mounts(w, &server, "");
        // A lost lock stops its holder in its whole directory.
        fs::create_dir(a.at("dir")).unwrap();
        let [locked, conflict, kept] = ["dir/locked", "conflict", "kept"].map(|it| open(&a.at(it)));
        locked.lock().unwrap();
        [&conflict, &kept].iter().for_each(|file| file.write_all_at(b"ours", 0).unwrap());
        let daemon = keeper.daemon();
        a.daemon().stop();
        daemon.signal(Signal::SIGKILL);
        // A child process would wait for the files of the other mount.
        open(&b.at("dir/locked")).lock().unwrap();
        fs::write(b.at("conflict"), "theirs").unwrap();
        a.daemon().resume();
        for _ in 0..2 {
            assert_eq!(locked.write_at(b"x", 0).map_err(sys::errno), Err(EIO));
            assert_eq!(conflict.sync_all().map_err(sys::errno), Err(EIO));
            kept.sync_all().unwrap();
            keeper.kill();
        }
        assert_eq!(fs::read(b.at("conflict")).unwrap(), b"theirs");
        assert_eq!(fs::read(b.at("kept")).unwrap(), b"ours");
        assert!(!sys::names(&a.cache().join("recovered")).unwrap().is_empty());
        drop((locked, conflict, kept));
        let output = super::outage::umount(w, &a);
        assert!(shell::describe(&output).contains("in the recovery area"), "{output:?}");
    });
}

#[test]
fn regression_file_that_a_quota_refuses_replaces_nothing_after_a_restart() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        let dfs = format!("{:?} --server {}", programs::ours("dfs"), server.address());
        let script = format!("mkdir q; echo old >q/old; sync q/old; {dfs} quota set /q --size 1M");
        shell::script(STEP, b.path(), &script);
        let file = open(&a.at("q/new"));
        file.write_all_at(&vec![1; 700_000], 0).unwrap();
        fs::write(b.at("q/filler"), vec![1; 700_000]).unwrap();
        File::open(b.at("q/filler")).unwrap().sync_all().unwrap();
        keeper.kill();
        assert_eq!(fs::rename(a.at("q/new"), a.at("q/old")).map_err(sys::errno), Err(EDQUOT));
        assert_eq!(fs::read(b.at("q/old")).unwrap(), b"old\n");
        fs::remove_file(b.at("q/filler")).unwrap();
    });
}

#[test]
fn snapshot_reader_keeps_its_version_or_fails() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, ",reads=snapshot");
        shell::script(STEP, b.path(), "echo 1 >replaced; echo 1 >later");
        let [replaced, later] = ["replaced", "later"].map(|name| File::open(a.at(name)).unwrap());
        fs::write(b.at("replaced"), "2").unwrap();
        keeper.kill();
        assert_eq!(std::io::read_to_string(replaced).map_err(sys::errno), Err(EIO));
        fs::write(b.at("later"), "2").unwrap();
        assert_eq!(std::io::read_to_string(later).unwrap(), "1\n");
    });
}

#[test]
fn writer_fails_if_the_cache_was_removed_with_its_data() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, _b) = mounts(w, &server, "");
        let file = open(&a.at("f"));
        file.sync_all().unwrap();
        file.write_all_at(b"unsaved", 0).unwrap();
        keeper.daemon().stop();
        fs::remove_dir_all(a.cache()).unwrap();
        keeper.kill();
        assert_eq!(file.sync_all().map_err(sys::errno), Err(EIO));
        fs::write(a.at("f"), "again").unwrap();
    });
}

#[test]
fn crash_loop_ends_with_errors_and_the_next_mount_saves_the_data() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (mut a, keeper, b) = mounts(w, &server, "");
        let (file, lock) = (open(&a.at("f")), a.cache().join("lock"));
        file.write_all_at(b"unsaved", 0).unwrap();
        keeper.daemon().stop();
        fs::remove_file(&lock).unwrap();
        fs::create_dir(&lock).unwrap();
        keeper.kill();
        assert!(file.sync_all().is_err());
        assert_eq!(fs::create_dir(a.at("d")).map_err(sys::errno), Err(ENOTCONN));
        drop(file);
        fs::remove_dir(lock).unwrap();
        a.again();
        wait::until_true(STEP, "the data", || fs::read(b.at("f")).is_ok_and(|it| it == b"unsaved"));
    });
}

#[test]
fn kernel_that_cannot_resend_fails_only_the_calls_in_progress() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount_builder(&server, "a").option("restart").env("DFS_TEST_NO_RESEND=1").start();
        let (b, file) = (w.mount(&server, "b"), open(&a.at("f")));
        file.write_all_at(b"unsaved", 0).unwrap();
        let (theirs, wanted) = (open(&b.at("wanted")), open(&a.at("wanted")));
        theirs.lock().unwrap();
        let waiter = wait::start("a lock", move || wanted.lock().map_err(sys::errno));
        waiter.must_wait(WHILE);
        // The ID of the waiting request is then no longer recent.
        (0..40_000).for_each(|_| _ = file.metadata());
        Keeper::of(&a).kill();
        assert_eq!(waiter.within(STEP), Err(EIO));
        file.sync_all().unwrap();
        assert_eq!(fs::read(b.at("f")).unwrap(), b"unsaved");
    });
}

#[test]
fn signal_to_the_keeper_saves_and_unmounts_and_the_daemon_outlives_a_killed_keeper() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (mut a, keeper, b) = mounts(w, &server, "");
        keeper.kill();
        fs::write(a.at("f"), "first").unwrap();
        a.daemon().signal(Signal::SIGTERM);
        wait::until_true(STEP, "the keeper exits", || !a.daemon().is_alive());
        assert_eq!(sys::names(a.path()).unwrap(), [""; 0]);
        a.again();
        let daemon = Keeper::of(&a).daemon();
        a.kill();
        fs::write(a.at("g"), fs::read(a.at("f")).unwrap()).unwrap();
        assert_eq!(fs::read(b.at("g")).unwrap(), b"first");
        daemon.kill();
        assert!(sys::names(a.path()).is_err());
    });
}

/// The mount with `restart` of an invited member, root's mount, and their server, which has `/in`.
fn member_and_root(w: &World, invitation: &str) -> (Mount, Mount, Server) {
    administer(&w.dir().join("data"), "secure");
    let server = w.server();
    let invite = |args| format!("invite={}", administer(server.data(), args));
    let b = w.mount_builder(&server, "b").option(invite("invite b --host --root")).start();
    fs::create_dir(b.at("in")).unwrap();
    let a = w.mount_builder(&server, "a").option(invite(invitation)).option("restart").start();
    (a, b, server)
}

#[test]
fn regression_open_file_keeps_its_size_if_the_successor_may_not_read_it() {
    world::run(LIMIT, |w| {
        let (a, b, _server) = member_and_root(w, "invite a --as daemon");
        let chmod = |mode| fs::set_permissions(b.at("f"), Permissions::from_mode(mode)).unwrap();
        fs::write(b.at("f"), vec![1; 3_000_000]).unwrap();
        let (file, mut last) = (File::open(a.at("f")).unwrap(), [0]);
        chmod(0o600);
        Keeper::of(&a).kill();
        // The kernel must get the attributes from the successor.
        chmod(0o400);
        assert_eq!(file.metadata().unwrap().len(), 3_000_000);
        assert_ne!(file.read_at(&mut last, 2_999_999).ok(), Some(0));
        chmod(0o644);
        file.read_exact_at(&mut last, 2_999_999).unwrap();
        assert_eq!(last, [1]);
    });
}

#[test]
fn regression_upgrade_is_refused_with_a_full_cache_disk() {
    world::run(LIMIT, |w| {
        let (server, disk) = (w.server(), w.small_disk("disk", 32));
        let a = w.mount_builder(&server, "a").cache(&disk.join("cache")).option("restart").start();
        fs::write(disk.join("filler"), vec![1; 32 << 20]).unwrap_err();
        let output = Keeper::of(&a).upgrade(None);
        assert!(shell::describe(&output).contains("cache's disk"), "{output:?}");
        fs::remove_file(disk.join("filler")).unwrap();
        assert!(Keeper::of(&a).upgrade(None).status.success());
    });
}

#[test]
fn regression_upgrade_to_a_program_on_the_same_mount_is_refused() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, _b) = mounts(w, &server, "");
        fs::copy("/bin/true", a.at("program")).unwrap();
        let output = keeper.upgrade(Some(&a.at("program")));
        assert!(shell::describe(&output).contains("is on this mount"), "{output:?}");
    });
}

#[test]
fn regression_file_that_is_out_of_reach_does_not_read_as_empty() {
    world::run(LIMIT, |w| {
        let (a, b, _server) = member_and_root(w, "invite a --as daemon --path /in");
        shell::script(STEP, b.path(), "cd in; mkdir d; seq 99999 >d/f; chmod 666 d/f");
        let (file, keeper) = (open(&a.at("d/f")), Keeper::of(&a));
        file.write_all_at(b"ours", 0).unwrap();
        fs::rename(b.at("in/d"), b.at("d")).unwrap();
        keeper.kill();
        let is_recovered = || !sys::names(&a.cache().join("recovered")).unwrap().is_empty();
        // On a slow machine, the data is saved before the move.
        let is_saved = || fs::read(b.at("d/f")).unwrap().starts_with(b"ours");
        wait::until_true(STEP, "the data leaves the cache", || is_recovered() || is_saved());
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        assert_ne!(file.read_at(&mut [0], 0).ok(), Some(0));
    });
}
