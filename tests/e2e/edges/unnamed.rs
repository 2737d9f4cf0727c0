//! `O_TMPFILE` and birth times, seen from two mounts.

use dfs_tests::{sys, tree, world};
use nix::libc;
use rustix::fs::{AtFlags, CWD, linkat};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

const LIMIT: Duration = Duration::from_secs(240);

/// Gives an open file a name.
pub fn link(file: &File, to: &Path) -> io::Result<()> {
    let from = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok(linkat(CWD, from, CWD, to, AtFlags::SYMLINK_FOLLOW)?)
}

#[test]
fn unnamed_file_survives_a_restart_and_appears_complete_when_linked() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        let strict = w.mount_builder(&server, "strict").option("mode=strict").start();
        let content = tree::version_bytes(1, 300_000);
        let create = |mount: &Path| {
            let mut file = sys::open(mount, libc::O_RDWR | libc::O_TMPFILE).unwrap();
            file.write_all(&content[..1000]).and_then(|()| file.sync_all()).unwrap();
            file
        };
        let (named, mut early) = ([create(a.path()), create(strict.path())], create(a.path()));
        let _never_named = create(a.path());
        assert_eq!(sys::names(b.path()).unwrap(), [""; 0]);
        early.write_all(&content[1000..]).unwrap();
        link(&early, &a.at("early")).unwrap();
        assert!(fs::read(b.at("early")).unwrap() == content);
        drop(early);
        server.kill_and_restart();
        for (mut file, to) in named.into_iter().zip([a.at("one"), strict.at("two")]) {
            file.write_all(&content[1000..]).unwrap();
            link(&file, &to).unwrap();
        }
        assert_eq!(sys::names(b.path()).unwrap(), ["early", "one", "two"]);
        for name in ["early", "one", "two"] {
            assert!(fs::read(b.at(name)).unwrap() == content, "{name}");
        }
    });
}

#[test]
fn birth_time_is_the_same_on_every_mount_and_never_moves() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let mut file = File::create(a.at("f")).unwrap();
        let new = file.metadata().unwrap();
        let born = new.created().unwrap();
        assert_eq!(born, new.modified().unwrap());
        file.write_all(b"later").and_then(|()| file.set_modified(UNIX_EPOCH)).unwrap();
        drop(file);
        fs::rename(b.at("f"), b.at("g")).unwrap();
        for mount in [&a, &b] {
            assert_eq!(mount.at("g").metadata().unwrap().created().unwrap(), born);
        }
    });
}
