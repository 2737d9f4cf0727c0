//! The calls and waits of everyday jobs: `rsync`, rewriting a file, and two writers in a directory.

use super::{LIMIT, count, draw_numbers, sync};
use dfs_tests::realtime::keep_in_memory;
use dfs_tests::relay::Relay;
use dfs_tests::restarts::Keeper;
use dfs_tests::{budget, shell, sys, wait, world};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const ROUND_TRIP: Duration = Duration::from_millis(150);
const FILES: u64 = 20;

/// The mode, `mtime` and size of a file.
fn attributes(path: &Path) -> (u32, i64, u64) {
    let found = fs::metadata(path).unwrap();
    (found.mode() & 0o777, found.mtime(), found.len())
}

/// Saves `version` of a file with the system calls of `rsync -a`. The version is also its `mtime`.
fn save_like_rsync(path: &Path, version: i64) {
    let (temporary, content) = (path.with_extension("part"), format!("{version:8}"));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&temporary);
    file.unwrap().write_all(content.as_bytes()).unwrap();
    assert_eq!(attributes(&temporary).2, 8);
    let time = Timespec { tv_sec: version, tv_nsec: 0 };
    let times = Timestamps { last_access: time, last_modification: time };
    utimensat(CWD, &temporary, &times, AtFlags::empty()).unwrap();
    assert_eq!(attributes(&temporary), (0o600, version, 8));
    File::open(&temporary).unwrap().set_permissions(Permissions::from_mode(0o644)).unwrap();
    fs::rename(temporary, path).unwrap();
    assert_eq!(attributes(path), (0o644, version, 8));
}

/// Load can make any one save wait, so files are saved until one is within the budget. No save can
/// be that fast if the calls themselves need more round trips. Each result is checked.
#[test]
fn budget_rsync_waits_only_to_replace_a_file() {
    world::run(3 * LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server_builder().long_session().start();
        let relay = Relay::delayed(server.address(), ROUND_TRIP / 2);
        let mount = w.mount_builder(&server, "a").source(relay.address().to_string()).start();
        draw_numbers(&server, &mount);
        let mut saved = Vec::new();
        let budget = budget::exactly(&[("commit", 1), ("setattr", 2), ("rename", 1)]);
        for waits in [0, 1] {
            wait::until_true(LIMIT, &format!("a save with {waits} waits"), || {
                let version = saved.len() as i64;
                // `O_EXCL` waits unless the directory is in a new tree.
                let dir = mount.at(format!("{version}/new"));
                fs::create_dir_all(&dir).unwrap();
                let path = dir.join("file");
                // A save returns early only after a recent report of the server's free space.
                let old = if waits == 1 { path.clone() } else { path.with_extension("other") };
                File::create(old).unwrap().sync_all().unwrap();
                let (before, begun) = (budget::calls(&server), Instant::now());
                save_like_rsync(&path, version);
                let time = begun.elapsed();
                assert!(time >= waits * ROUND_TRIP, "a replacement has not waited");
                sync(&dir);
                assert_eq!(attributes(&path), (0o644, version, 8));
                saved.push(version);
                let mut calls = budget::since(&server, &before);
                calls.remove("flush");
                time < (waits + 1) * ROUND_TRIP && calls == budget
            });
        }
        let other = w.mount(&server, "b");
        for version in &saved {
            let path = other.at(format!("{version}/new/file"));
            assert_eq!(attributes(&path), (0o644, *version, 8));
            assert_eq!(fs::read_to_string(path).unwrap(), format!("{version:8}"));
        }
        w.say(format!(
            "no wait for a new file and one for a changed file, in {} saves",
            saved.len()
        ));
    });
}

/// The daemon dies before the replies arrive, so its successor finds the data unsaved.
#[test]
fn regression_time_that_follows_a_commit_in_flight_survives_a_restart() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server_builder().long_session().start();
        let relay = Relay::delayed(server.address(), ROUND_TRIP / 2);
        let mount = w.mount_builder(&server, "a").source(relay.address().to_string());
        let mount = mount.option("restart").start();
        let (keeper, dir) = (Keeper::of(&mount), mount.at("drawing"));
        draw_numbers(&server, &mount);
        let daemon = keeper.daemon();
        (1..=3).for_each(|version| save_like_rsync(&dir.join(version.to_string()), version));
        daemon.kill();
        keeper.until_served();
        let other = w.mount(&server, "b");
        for version in 1..=3 {
            File::open(dir.join(version.to_string())).unwrap().sync_all().unwrap();
            assert_eq!(attributes(&other.at(format!("drawing/{version}"))), (0o644, version, 8));
        }
    });
}

/// The shell closes a descriptor after the truncation and another one after the write (P11).
#[test]
fn budget_rewriting_a_file_costs_one_commit_per_close() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let mount = w.mount(&server, "a");
        File::create(mount.at("state")).unwrap().sync_all().unwrap();
        let script = format!("for n in $(seq {FILES}); do echo $n >state; done");
        let begun = Instant::now();
        let (_, mut calls) = budget::of(&server, || shell::script(LIMIT, mount.path(), &script));
        assert_eq!(calls.remove("commit"), Some(2 * FILES));
        // An idle lease is released, so each stall of a second can cost a request for it.
        assert!(budget::total(&calls) <= 1 + begun.elapsed().as_secs(), "{calls:?}");
    });
}

#[test]
fn budget_two_writers_in_a_directory_need_no_lookups() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        fs::create_dir(a.at("d")).unwrap();
        let dirs = [("a", a.at("d")), ("b", b.at("d"))];
        dirs.iter().for_each(|(_, dir)| assert!(sys::names(dir).unwrap().is_empty()));
        let ((), calls) = budget::of(&server, || {
            for n in 0..FILES {
                let create = |(name, dir): &(&str, PathBuf)| {
                    File::create(dir.join(format!("{name}{n}"))).unwrap()
                };
                for mut file in [create(&dirs[0]), create(&dirs[1])] {
                    file.write_all(b"x").unwrap();
                }
            }
        });
        assert_eq!(count(&calls, "lookup") + count(&calls, "readdir"), 0, "{calls:?}");
        // Two creates, two commits, and the directory's attributes for the second create. The rest
        // allows for periodic commits.
        assert!(budget::total(&calls) <= 5 * FILES + FILES / 2, "{calls:?}");
        // The names that the other mount has added are not taken for absent.
        assert!((0..FILES).all(|n| a.at(format!("d/b{n}")).exists()));
        assert!((0..FILES).all(|n| b.at(format!("d/a{n}")).exists()));
        w.say(format!("{} files: {calls:?}", 2 * FILES));
    });
}
