//! Locks that a mount grants itself, under a right (`docs/internals/design/cached-locks.md`).
//!
//! On a slow machine, a right may be returned as idle before a test's fault. The expected results
//! are the same in that case.

use super::random::{held, lock};
use super::{LIMIT, STEP, open};
use dfs_tests::budget;
use dfs_tests::mount::Mount;
use dfs_tests::relay::Relay;
use dfs_tests::restarts::Keeper;
use dfs_tests::server::Server;
use dfs_tests::sys::{self, errno};
use dfs_tests::world::World;
use dfs_tests::{admin, wait, world};
use nix::libc::{EAGAIN, EIO, F_RDLCK, F_UNLCK, F_WRLCK};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

/// Opens a file, and locks and unlocks its byte 0 until that needs no call.
fn with_right(server: &Server, mount: &Mount, name: &str) -> File {
    let file = open(&mount.at(name));
    wait::until_true(STEP, "a lock without a call", || {
        let ((), calls) = budget::of(server, || {
            lock(&file, F_WRLCK, 0, 1).unwrap();
            lock(&file, F_UNLCK, 0, 1).unwrap();
        });
        !calls.contains_key("lock")
    });
    file
}

fn is_refused(file: &File, start: i64) -> bool {
    lock(file, F_WRLCK, start, 1).map_err(errno) == Err(EAGAIN)
}

#[test]
fn locks_under_a_right_are_seen_by_others() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        let locked = |name| {
            let file = with_right(&server, &a, name);
            lock(&file, F_WRLCK, 10, 5).unwrap();
            lock(&file, F_WRLCK, 15, 5).unwrap();
            file
        };
        let listed = locked("listed");
        let locks = admin::locks(&server).into_iter().filter_map(|info| info.lock);
        assert_eq!(Vec::from_iter(locks.map(|lock| (lock.start, lock.end))), [(10, 19)]);
        drop(listed);
        for (name, mount) in [("tested-here", &a), ("tested-there", &b)] {
            let (_holder, probe) = (locked(name), open(&mount.at(name)));
            assert_eq!(held(&probe, 12), (F_WRLCK, 10, 10), "{name}");
            assert_eq!(held(&probe, 0).0, F_UNLCK, "{name}");
        }
        for (name, mount) in [("wanted-here", &a), ("wanted-there", &b)] {
            let (holder, other) = (locked(name), open(&mount.at(name)));
            lock(&other, F_WRLCK, 0, 1).unwrap();
            assert!(is_refused(&other, 19) && is_refused(&holder, 0), "{name}");
            lock(&other, F_UNLCK, 0, 1).unwrap();
            let waiter = wait::start("a lock", move || sys::wait_record_lock(&other));
            lock(&holder, F_UNLCK, 0, 0).unwrap();
            waiter.within(STEP).unwrap();
        }
    });
}

#[test]
fn regression_work_under_a_lock_does_not_succeed_without_the_server() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mount = w.mount(&server, "a");
        let changes: [fn(PathBuf) -> io::Result<()>; 2] = [|it| fs::write(it, "x"), fs::create_dir];
        for (n, change) in changes.into_iter().enumerate() {
            (0..10).for_each(|i| change(mount.at(format!("{n}-{i}"))).unwrap());
            let (file, path) = (with_right(&server, &mount, "lock"), mount.at(n.to_string()));
            lock(&file, F_WRLCK, 0, 1).unwrap();
            change(mount.at(format!("{n}-first"))).unwrap();
            assert!(!path.exists());
            server.process().stop();
            let work = wait::start("the work", move || change(path).map(|()| file));
            let early = work.ends_within(Duration::from_millis(500));
            server.process().resume();
            assert!(early.is_none(), "change {n} has returned early");
            work.within(STEP).unwrap();
        }
    });
}

#[test]
fn lock_under_a_right_shows_the_newest_data_and_its_release_commits() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        fs::write(a.at("data"), [0]).unwrap();
        let (file, data) = (with_right(&server, &a, "f"), File::open(a.at("data")).unwrap());
        for turn in 1..20 {
            for name in ["f", "data"] {
                open(&b.at(name)).write_all_at(&[turn], 0).unwrap();
            }
            lock(&file, F_RDLCK, 0, 0).unwrap();
            for reader in [&file, &data] {
                let mut byte = [0];
                reader.read_exact_at(&mut byte, 0).unwrap();
                assert_eq!(byte, [turn]);
            }
            lock(&file, F_UNLCK, 0, 0).unwrap();
        }
        lock(&file, F_WRLCK, 0, 0).unwrap();
        file.write_all_at(b"committed", 0).unwrap();
        lock(&file, F_UNLCK, 0, 0).unwrap();
        assert_eq!(fs::read(b.at("f")).unwrap(), b"committed");
    });
}

#[test]
fn locks_under_a_right_survive_restarts_of_the_server_and_of_the_daemon() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, b) =
            (w.mount_builder(&server, "a").option("restart").start(), w.mount(&server, "b"));
        let keeper = Keeper::of(&a);
        let faults: [(&str, &dyn Fn()); 2] =
            [("daemon", &|| keeper.kill()), ("server", &|| server.kill_and_restart())];
        for (name, fault) in faults {
            let holder = with_right(&server, &a, name);
            lock(&holder, F_WRLCK, 5, 1).unwrap();
            fault();
            let other = open(&b.at(name));
            assert!(is_refused(&other, 5) && !is_refused(&other, 0), "{name}");
            lock(&holder, F_UNLCK, 5, 1).unwrap();
            assert!(!is_refused(&other, 5), "{name}");
        }
    });
}

/// A server with short sessions, a mount behind a relay, and another mount.
fn with_relay(w: &World) -> (Server, Relay, Mount, Mount) {
    let server = w.server_builder().short_session().start();
    let relay = Relay::to(server.address());
    let a = w.mount_builder(&server, "a").source(relay.address().to_string()).start();
    let b = w.mount(&server, "b");
    (server, relay, a, b)
}

#[test]
fn lost_right_fences_only_the_holder_of_a_lock() {
    world::run(LIMIT, |w| {
        let (server, relay, a, b) = with_relay(w);
        let [idle, used, kept] = ["idle", "used", "kept"].map(|name| {
            // A lost lock concerns its whole directory.
            fs::create_dir(a.at(name)).unwrap();
            with_right(&server, &a, &format!("{name}/f"))
        });
        for file in [&used, &kept] {
            lock(file, F_WRLCK, 5, 1).unwrap();
        }
        let take = |name: &str| {
            let file = open(&b.at(name));
            wait::until_true(STEP, "the lock of a lapsed mount", || !is_refused(&file, 5));
        };
        relay.cut();
        assert!(!is_refused(&open(&b.at("idle/f")), 0), "an idle right refuses nothing");
        take("used/f");
        relay.silence();
        let save = |file: &File| file.write_all_at(b"x", 0).and_then(|()| file.sync_all());
        assert_eq!(
            [&idle, &used, &kept].map(|it| save(it).map_err(errno)),
            [Ok(()), Err(EIO), Ok(())]
        );
        assert!(is_refused(&open(&b.at("kept/f")), 5));

        // The next lapse must not report the lost right again, which would end this lock.
        sys::wait_record_lock(&idle).unwrap();
        relay.cut();
        take("kept/f");
        relay.silence();
        assert_eq!([&idle, &kept].map(|it| save(it).map_err(errno)), [Ok(()), Err(EIO)]);
    });
}
