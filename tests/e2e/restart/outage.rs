//! A successor that waits for an unreachable server.

use super::{LIMIT, STEP, is_locked, mounts, open};
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::relay::Relay;
use dfs_tests::restarts::Keeper;
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::shell::Running;
use dfs_tests::world::World;
use dfs_tests::{programs, shell, sys, wait, world};
use nix::sys::signal::Signal;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::{Command, Output};

/// Some attributes and the size of a mount point.
fn about(path: &Path) -> impl PartialEq + std::fmt::Debug + use<> {
    let path = path.to_owned();
    wait::within(STEP, "the mount point", move || {
        let (attr, totals) = (path.metadata().unwrap(), rustix::fs::statfs(&path).unwrap());
        (attr.mode(), attr.uid(), attr.created().unwrap(), totals.f_blocks)
    })
}

pub(super) fn umount(w: &World, mount: &Mount) -> Output {
    std::os::unix::fs::symlink(mount.program(), w.dir().join("umount.fuse.dfs")).unwrap();
    shell::try_script(STEP, w.dir(), &format!("./umount.fuse.dfs {:?}", mount.path()))
}

#[test]
fn regression_successor_without_a_server_answers_for_the_mount_point_and_lets_programs_die() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        let mut command = Command::new("sh");
        command.args(["-c", "exec 3>f; flock 3; echo ab >&3; touch ../ready; exec sleep 999"]);
        command.current_dir(a.path());
        let (mut program, before) = (Running::start(command), about(b.path()));
        wait::until_true(STEP, "the program", || w.dir().join("ready").exists());
        server.kill();
        keeper.kill();
        let path = a.at("d");
        let mkdir = wait::start("a call", move || fs::create_dir(path));
        assert_eq!(about(a.path()), before);
        assert!(shell::script(STEP, w.dir(), "df mnt-a; ls -ld mnt-a").contains("mnt-a"));
        let status = format!("{:?} status mnt-a", programs::ours("dfs"));
        let printed = shell::describe(&shell::try_script(STEP, w.dir(), &status));
        assert!(printed.contains("unsaved"), "{printed}");
        program.signal(Signal::SIGKILL);
        program.end_within(STEP);
        server.start();
        mkdir.within(STEP).unwrap();
        wait::until_true(STEP, "the lock is released", || !is_locked(&b.at("f")));
        assert_eq!(fs::read(b.at("f")).unwrap(), b"ab\n");
    });
}

#[test]
fn regression_close_without_unsaved_data_does_not_wait_and_spares_a_later_lock() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        let (first, second) = (open(&a.at("f")), open(&a.at("f")));
        first.sync_all().unwrap();
        sys::try_record_lock(&first, true).unwrap();
        server.kill();
        keeper.kill();
        wait::within(STEP, "the close", move || drop(first));
        let locker = wait::start("a lock", move || sys::wait_record_lock(&second).map(|()| second));
        server.start();
        let _second = locker.within(STEP).unwrap();
        assert!(sys::try_record_lock(&open(&b.at("f")), true).is_err());
    });
}

#[test]
fn regression_successor_of_a_suspended_member_fails_calls_and_continues_when_it_is_readmitted() {
    world::run(LIMIT, |w| {
        administer(&w.dir().join("data"), "secure");
        let server = w.server();
        let line = administer(server.data(), "invite a --host --root");
        let a = w.mount_builder(&server, "a").option(format!("restart,invite={line}")).start();
        fs::remove_file(server.data().join("security/members/a")).unwrap();
        let is_refused = || fs::read(a.at("f")).map_err(sys::errno) == Err(nix::libc::EPERM);
        wait::until_true(STEP, "the refusal", is_refused);
        Keeper::of(&a).kill();
        assert!(is_refused());
        administer(server.data(), "readmit a");
        wait::until_true(STEP, "the mount works", || fs::write(a.at("f"), "text").is_ok());
    });
}

#[test]
fn successor_without_a_server_and_without_unsaved_data_is_unmounted() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, _b) = mounts(w, &server, "");
        server.kill();
        keeper.kill();
        let output = umount(w, &a);
        assert!(output.status.success(), "{output:?}");
    });
}

/// Leaves unsaved data in the closed file `f`, and kills the server.
fn leave_unsaved(w: &World, server: &Server, mount: &Mount) {
    let mut command = Command::new("sh");
    command.args(["-c", "exec >f; echo ab; : 3>../ready; read x"]).current_dir(mount.path());
    let mut program = Running::start_with_input(command);
    wait::until_true(STEP, "the program", || w.dir().join("ready").exists());
    server.kill();
    program.signal(Signal::SIGKILL);
    program.end_within(STEP);
}

#[test]
fn successor_that_is_unmounted_names_the_unsaved_data_and_saves_it_when_the_server_returns() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        leave_unsaved(w, &server, &a);
        keeper.kill();
        let output = umount(w, &a);
        assert!(shell::describe(&output).contains("the next mount saves it"), "{output:?}");
        assert!(shell::describe(&output).contains(" /f"), "{output:?}");
        assert!(!output.status.success());
        server.start();
        wait::until_true(STEP, "the keeper exits", || !a.daemon().is_alive());
        assert_eq!(fs::read(b.at("f")).unwrap(), b"ab\n");
    });
}

#[test]
fn regression_data_is_saved_after_an_unmount_without_a_daemon() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        leave_unsaved(w, &server, &a);
        a.daemon().stop();
        keeper.kill();
        nix::mount::umount2(a.path(), nix::mount::MntFlags::MNT_DETACH).unwrap();
        a.daemon().resume();
        server.start();
        wait::until_true(STEP, "the keeper exits", || !a.daemon().is_alive());
        assert_eq!(fs::read(b.at("f")).unwrap(), b"ab\n");
    });
}

#[test]
fn regression_umount_of_a_dead_mount_reports_unsaved_data() {
    world::run(LIMIT, |w| {
        let (server, mut a, _b) = w.two_mounts();
        leave_unsaved(w, &server, &a);
        a.kill();
        let output = umount(w, &a);
        assert!(shell::describe(&output).contains("the next mount saves it"), "{output:?}");
        assert!(!output.status.success());
    });
}

#[test]
fn regression_termination_waits_for_the_write_back_of_mapped_pages() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        let plain = w.mount(&server, "c");
        shell::script(STEP, b.path(), "echo old | tee f g; sync f g");
        let files = [open(&a.at("f")), open(&plain.at("g"))];
        // The write-back then needs the lease.
        shell::script(STEP, b.path(), "echo more | tee -a f g; sync f g");
        let map = |file| Mapping::new(file, 3, Sharing::Shared, false).unwrap();
        let mut mappings = files.each_ref().map(map);
        mappings.iter_mut().for_each(|mapping| mapping.put(0, b"new"));
        server.kill();
        let daemon = keeper.daemon();
        daemon.stop();
        // The mount can end before the call returns.
        let sync = |file: fs::File| wait::start("fsync", move || drop(file.sync_all()));
        let syncs = files.map(sync);
        [&a, &plain].iter().for_each(|mount| mount.daemon().signal(Signal::SIGTERM));
        // The daemon dies with the signal, which its successor must get.
        let status = || fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
        wait::until_true(STEP, "the signal", || status().contains("ShdPnd:\t0000000000004000"));
        keeper.kill();
        for mount in [&a, &plain] {
            let waits = || mount.log().contains("waiting for the write-back");
            // The kernel may write a page back before the server dies. It is then in the cache.
            let report = || fs::read_to_string(mount.cache().join("dfs-fuse.lock")).unwrap();
            let saves = || waits() || report().contains("it stays in the cache directory");
            wait::until_true(STEP, "the shutdown", || saves() || !mount.daemon().is_alive());
        }
        server.start();
        for mount in [&a, &plain] {
            wait::until_true(STEP, "the daemon exits", || !mount.daemon().is_alive());
        }
        syncs.into_iter().for_each(|sync| sync.within(STEP));
        assert_eq!(["f", "g"].map(|name| fs::read(b.at(name)).unwrap()), [b"new\nmore\n"; 2]);
    });
}

#[test]
fn regression_write_that_times_out_during_a_takeover_is_not_readable() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, ",soft=1");
        fs::write(b.at("f"), "old").unwrap();
        let (file, mut read) = (open(&a.at("f")), [0; 3]);
        // Before its first write, the kernel asks for the file's capabilities.
        file.write_all_at(b"o", 0).unwrap();
        file.sync_all().unwrap();
        file.read_exact_at(&mut read, 0).unwrap();
        file.write_all_at(b"o", 0).unwrap();
        server.process().signal(Signal::SIGSTOP);
        keeper.kill();
        file.write_at(b"X", 0).unwrap_err();
        server.process().signal(Signal::SIGCONT);
        wait::until_true(STEP, "the takeover", || fs::create_dir_all(a.at("d")).is_ok());
        file.read_exact_at(&mut read, 0).unwrap();
        assert_eq!(&read, b"old");
    });
}

#[test]
fn regression_offline_shutdown_keeps_changes_over_a_reboot() {
    world::run(LIMIT, |w| {
        w.lengthen_deadlines();
        let server = w.server();
        let relay = Relay::to(server.address());
        let mut a = w.mount_builder(&server, "a").source(relay.address().to_string()).start();
        shell::script(STEP, a.path(), "mkdir p; cd p; echo text | tee a b notes >draft; sync . *");
        let notes = open(&a.at("p/notes"));
        relay.cut();
        notes.write_all_at(b"idea", 0).unwrap();
        fs::rename(a.at("p/draft"), a.at("p/final")).unwrap();
        a.daemon().signal(Signal::SIGTERM);
        wait::until_true(STEP, "the cache is sealed", || a.log().contains("the next mount can"));
        a.kill();
        drop(notes);
        relay.silence();
        reboot(w);
        a.again();
        let b = w.mount(&server, "b");
        wait::until_true(LIMIT, "the data", || fs::read(b.at("p/notes")).unwrap() == b"idea\n");
        assert!(b.at("p/final").exists() && !b.at("p/draft").exists());
    });
}

#[test]
fn regression_power_loss_while_offline_keeps_the_changes_that_have_returned() {
    world::run(LIMIT, |w| {
        w.lengthen_deadlines();
        let server = w.server();
        let relay = Relay::to(server.address());
        let mut a = w.mount_builder(&server, "a").source(relay.address().to_string()).start();
        shell::script(STEP, a.path(), "mkdir p; cd p; echo text | tee a b c >draft; sync . *");
        relay.cut();
        fs::rename(a.at("p/draft"), a.at("p/final")).unwrap();
        wait::until_true(STEP, "the flush", || {
            fs::read(a.cache().join("checkpoint")).is_ok_and(|it| !it.starts_with(&[0; 8]))
        });
        a.kill();
        relay.silence();
        reboot(w);
        a.again();
        assert!(a.at("p/final").exists() && !a.at("p/draft").exists());
    });
}

/// Changes the boot ID in this test's mount namespace.
fn reboot(w: &world::World) {
    let random = "/proc/sys/kernel/random";
    let script = format!("cat {random}/uuid >boot; mount --bind boot {random}/boot_id");
    shell::script(STEP, w.dir(), &script);
}
