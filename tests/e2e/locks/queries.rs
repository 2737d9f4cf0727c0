//! `F_GETLK` and `F_OFD_GETLK` report the locks of other owners, never the caller's own.

use super::random::{held, lock};
use dfs_fixtures::require_program;
use dfs_tests::{shell, sys, world};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{self, F_RDLCK, F_UNLCK, F_WRLCK};
use std::fs::File;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);

fn write_lock(byte: i64) -> libc::flock {
    libc::flock { l_type: F_WRLCK as _, l_whence: 0, l_start: byte, l_len: 1, l_pid: 0 }
}

/// The type of the lock that `F_GETLK` reports for one byte.
fn process_query(file: &File, byte: i64) -> i32 {
    let mut found = write_lock(byte);
    fcntl(file, FcntlArg::F_GETLK(&mut found)).unwrap();
    found.l_type.into()
}

#[test]
fn regression_lock_query_ignores_only_the_callers_own_lock() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let disk = w.subdirectory("disk");
        for (here, elsewhere) in [(disk.as_path(), disk.as_path()), (a.path(), b.path())] {
            std::fs::write(here.join("f"), "").unwrap();
            let [own, copy, remote] =
                [here, here, elsewhere].map(|dir| sys::open(&dir.join("f"), libc::O_RDWR).unwrap());
            lock(&own, F_RDLCK, 1, 1).unwrap();
            fcntl(&own, FcntlArg::F_SETLK(&write_lock(3))).unwrap();
            let seen = [&own, &copy, &remote].map(|file| held(file, 1).0);
            assert_eq!(seen, [F_UNLCK, F_RDLCK, F_RDLCK], "{here:?}");
            // The process and its open file description are different owners.
            assert_eq!([1, 3].map(|byte| process_query(&own, byte)), [F_RDLCK, F_UNLCK]);
            assert_eq!(held(&own, 3).0, F_WRLCK, "{here:?}");
        }
    });
}

#[test]
fn regression_qemu_img_creates_and_checks_an_image() {
    world::run(LIMIT, |w| {
        require_program("qemu-img");
        let (_server, a, b) = w.two_mounts();
        shell::script(LIMIT, a.path(), "qemu-img create -f qcow2 disk.qcow2 64M");
        shell::script(LIMIT, b.path(), "qemu-img check disk.qcow2");
    });
}
