//! A successor that waits for an unreachable server.

use super::{LIMIT, STEP, is_locked, mounts};
use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::shell::Running;
use dfs_tests::world::World;
use dfs_tests::{programs, shell, wait, world};
use nix::sys::signal::Signal;
use std::fs;
use std::os::unix::fs::MetadataExt;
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

fn umount(w: &World, mount: &Mount) -> Output {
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
