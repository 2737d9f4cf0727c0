//! The server process: data directory locking, format checks, shutdown and restart.

use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::realtime::keep_in_memory;
use dfs_tests::{shell, sys, tree, wait, world};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

#[test]
fn server_refuses_a_second_instance_on_its_data() {
    world::run(Duration::from_secs(60), |w| {
        let server = w.server();
        let output = server.second_instance();
        assert_eq!(output.status.code(), Some(1), "{}", shell::describe(&output));
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(text.contains("in use"), "{text}");
        assert_eq!(text.trim_end().lines().count(), 1, "one line: {text}");
        assert!(server.is_alive());
        w.say("a second server on the same data is refused");
    });
}

#[test]
fn server_refuses_a_newer_format() {
    world::run(Duration::from_secs(60), |w| {
        let server = w.server();
        assert!(server.stop().success());
        let format = server.data().join("format");
        std::fs::write(&format, "dfs 999\n").unwrap();
        let output = server.second_instance();
        assert_eq!(output.status.code(), Some(1), "{}", shell::describe(&output));
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(text.contains("999") && text.contains("newer"), "{text}");
        w.say("a newer data format is refused");
    });
}

#[test]
fn server_stops_on_sigterm_and_starts_again() {
    world::run(Duration::from_secs(90), |w| {
        let server = w.server();
        for _ in 0..3 {
            assert!(server.stop().success());
            server.start();
        }
        server.kill_and_restart();
        w.say("3 drains and 1 kill, restarted each time");
    });
}

#[test]
fn server_on_new_data_does_not_confuse_an_old_client_with_a_new_one() {
    const LIMIT: Duration = Duration::from_secs(120);
    world::run(LIMIT, |w| {
        let server = w.server();
        let old = w.mount(&server, "old");
        std::fs::write(old.at("lost"), "lost").unwrap();
        server.kill();
        std::fs::remove_dir_all(server.data()).unwrap();
        server.start();
        let new = w.mount(&server, "new");
        wait::until_true(LIMIT, "a session for each", || {
            server.metrics().lines().any(|line| line == "dfs_sessions 2")
        });
        for number in 0..50 {
            std::fs::write(new.at(number.to_string()), "new").unwrap();
        }
        assert_eq!(sys::names(old.path()).unwrap(), sys::names(new.path()).unwrap());
        assert_eq!(std::fs::read(old.at("49")).unwrap(), b"new");
        w.say("a client of lost data has a session of its own");
    });
}

/// Pauses a running server and copies its data, as a disk snapshot would.
fn copy_of_running(server: &dfs_tests::server::Server, to: &Path) {
    let process = server.process();
    process.stop();
    let mut command = Command::new("cp");
    command.arg("-a").arg(server.data()).arg(to);
    let output = shell::output_within(Duration::from_secs(30), command);
    process.resume();
    assert!(output.status.success(), "{}", shell::describe(&output));
}

/// Inode numbers are reused after a rollback. Clients must neither show nor write back cached data
/// of the files that previously had those numbers.
#[test]
fn regression_server_on_an_older_copy_of_its_data_shows_that_copy() {
    world::run(Duration::from_secs(300), |w| {
        let (server, copy) = (w.server(), w.dir().join("copy"));
        let [mut away, there] = ["away", "there"].map(|name| w.mount(&server, name));
        std::fs::write(away.at("f"), "copied").unwrap();
        copy_of_running(&server, &copy);
        for n in 0..20 {
            std::fs::write(away.at(format!("lost{n}")), format!("lost {n}")).unwrap();
            assert!(std::fs::read(there.at(format!("lost{n}"))).unwrap().starts_with(b"lost"));
        }
        std::fs::write(away.at("f"), "lost, and longer").unwrap();
        assert_eq!(std::fs::read(there.at("f")).unwrap(), b"lost, and longer");
        for from in [Some(copy.as_path()), None] {
            away.unmount();
            server.kill();
            std::fs::remove_dir_all(server.data()).unwrap();
            if let Some(copy) = from {
                std::fs::rename(copy, server.data()).unwrap();
            }
            server.start();
            let new = w.mount(&server, if from.is_some() { "third" } else { "fourth" });
            let f = std::fs::read_to_string(new.at("f")).unwrap_or_default();
            assert_eq!(f, if from.is_some() { "copied" } else { "" });
            for n in 0..20 {
                std::fs::write(new.at(format!("new{n}")), format!("new {n}")).unwrap();
            }
            away.again();
            if from.is_none() {
                // A server without the old sessions cannot wait for a mount to reconnect, and the
                // mount uses its cache until then.
                std::fs::create_dir(new.at("empty start")).unwrap();
                wait::until_true(Duration::from_secs(60), "the mount to reconnect", || {
                    there.at("empty start").exists()
                });
            }
            for mount in [&away, &there] {
                assert_eq!(std::fs::read_to_string(mount.at("f")).unwrap_or_default(), f);
                tree::compare(mount.path(), new.path());
            }
            let append = |m: &Mount| File::options().append(true).create(true).open(m.at("f"));
            append(&away).unwrap().write_all(b" and more").unwrap();
            append(&there).unwrap().write_all(b", again").unwrap();
            assert_eq!(std::fs::read_to_string(new.at("f")).unwrap(), f + " and more, again");
        }
        w.say("data from a copy, then new data, under a mount that stays and one that comes back");
    });
}

/// Creates a directory, which takes a reply of the server, within `limit`.
fn change_within(limit: Duration, mount: &Mount, name: &str) -> Duration {
    let (root, path) = (mount.path().to_path_buf(), mount.at(name));
    let made = wait::start(format!("mkdir {name}"), move || {
        std::fs::create_dir(path).unwrap();
        File::open(root).unwrap().sync_all().unwrap();
    });
    made.timed_within(limit).1
}

#[test]
fn server_start_does_not_wait_for_already_lapsed_clients() {
    /// The default grace period is 15 s.
    const GRACE_WITHIN: Duration = Duration::from_secs(20);
    world::run(Duration::from_secs(180), |w| {
        keep_in_memory(w);
        let server = w.server();
        let a = w.mount(&server, "a");
        w.mount(&server, "b").kill_and_detach();
        server.kill_and_restart();
        let lately = change_within(GRACE_WITHIN, &a, "lately");
        // The session has now lapsed, which the next start reads from the metadata. Otherwise it
        // would wait for an hour.
        server.kill();
        let _server = w.server_builder().at(server.address()).long_session().start();
        let long_ago = change_within(Duration::from_secs(60), &a, "long ago");
        w.say(format!("waited {lately:.1?} for a client killed just before, {long_ago:.1?} later"));
    });
}

#[test]
fn server_frees_the_space_of_removed_files() {
    world::run(Duration::from_secs(240), |w| {
        let server = w.server_builder().arg("--no-history").start();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        let stored = || sys::disk_usage(&server.data().join("objects")) >> 20;
        std::fs::write(a.at("large"), vec![7; 100 << 20]).unwrap();
        assert_eq!(std::fs::metadata(b.at("large")).unwrap().len(), 100 << 20);
        assert!(stored() >= 100);
        std::fs::remove_file(a.at("large")).unwrap();
        let removed = std::time::Instant::now();
        // Less than the 120 s after which a periodic collection would find them.
        let limit = Duration::from_secs(60);
        wait::until_true(limit, "the space of a removed file", || stored() < 10);
        w.say(format!("100 MiB are free {:.1?} after rm", removed.elapsed()));
    });
}

#[test]
fn regression_open_files_follow_remote_writes_after_a_server_restart() {
    world::run(Duration::from_secs(180), |w| {
        let server = w.server();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        let [read, mapped] = ["read", "mapped"].map(|name| {
            std::fs::write(a.at(name), "old").unwrap();
            File::open(b.at(name)).unwrap()
        });
        let mapping = Mapping::new(&mapped, 3, Sharing::Shared, true).unwrap();
        let both_show = |text: &[u8; 3]| {
            let mut bytes = [0; 3];
            read.read_exact_at(&mut bytes, 0).unwrap();
            &bytes == text && mapping.get(0, 3) == text
        };
        assert!(both_show(b"old"));
        server.kill_and_restart();
        for text in [b"new", b"end"] {
            for name in ["read", "mapped"] {
                File::options().write(true).open(a.at(name)).unwrap().write_all(text).unwrap();
            }
            wait::until_true(Duration::from_secs(40), "the write is visible", || both_show(text));
        }
    });
}
