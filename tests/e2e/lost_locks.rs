//! Programs whose record locks another client takes while their mount is cut off.

mod databases;
pub(crate) mod holders;

use crate::history::sh;
use dfs_client::recovered::RecoveryArea;
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::relay::Relay;
use dfs_tests::restarts::Keeper;
use dfs_tests::{sys, wait, world};
use nix::libc::{EIO, O_RDWR};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

const LIMIT: Duration = Duration::from_secs(240);

type Change = fn(&File, &Path) -> io::Result<()>;

const CHANGES: [(&str, Change); 10] = [
    ("write", |file, _| file.write_all_at(b"x", 0)),
    ("ftruncate", |file, _| file.set_len(0)),
    ("truncate", |_, path| Ok(nix::unistd::truncate(path, 0)?)),
    ("open", |_, path| File::create(path)?.sync_all()),
    ("reopen-write", |_, path| reopened(path, |file| file.write_all_at(b"x", 0))),
    ("reopen-ftruncate", |_, path| reopened(path, |file| file.set_len(0))),
    ("append", |_, path| File::options().append(true).open(path)?.write_all_at(b"x", 0)),
    ("unlink", |_, path| fs::remove_file(path)),
    ("move", |_, path| fs::rename(path, path.with_file_name("moved"))),
    ("replace", |_, path| fs::rename(path.with_file_name("other"), path)),
];

fn reopened(path: &Path, change: fn(&File) -> io::Result<()>) -> io::Result<()> {
    let file = sys::open(path, O_RDWR)?;
    change(&file).and_then(|()| file.sync_all())
}

fn locked(path: &Path) -> File {
    let file = sys::open(path, O_RDWR).unwrap();
    file.lock().unwrap();
    file
}

/// Each change begins during the outage. The next holder then writes, or only holds the lock.
fn changes_under_lost_locks(option: &'static str) {
    world::run(LIMIT, move |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").option(option);
        let (a, b) = (builder.source(relay.address().to_string()).start(), w.mount(&server, "b"));
        let cases = CHANGES.iter().flat_map(|change| [(*change, "old"), (*change, "new")]);
        let cases = Vec::from_iter(cases.map(|((name, change), expected)| {
            let path = format!("{name}-{expected}/f");
            fs::create_dir(a.at(&path).parent().unwrap()).unwrap();
            fs::write(a.at(&path).with_file_name("other"), "other").unwrap();
            fs::write(a.at(&path), "").unwrap();
            let file = locked(&a.at(&path));
            file.write_all_at(b"old", 0).and_then(|()| file.sync_all()).unwrap();
            (path, file, change, expected)
        }));
        relay.cut();
        let calls = Vec::from_iter(cases.into_iter().map(|(name, file, change, expected)| {
            let path = a.at(&name);
            let call = move || (change(&file, &path).and_then(|()| file.sync_all()), file);
            (name, thread::spawn(call), expected)
        }));
        let _holders = Vec::from_iter(calls.iter().map(|(name, _, expected)| {
            let holder = File::open(b.at(name)).unwrap();
            holder.lock().unwrap();
            if *expected == "new" {
                fs::write(b.at(name), expected).unwrap();
            }
            holder
        }));
        relay.silence();
        for (name, call, expected) in calls {
            let (result, file) = call.join().unwrap();
            assert_eq!(result.map_err(|error| error.raw_os_error()), Err(Some(EIO)), "{name}");
            // Once, since each of these waits for a close.
            for (change, run) in CHANGES.iter().filter(|_| name == "replace-new/f") {
                let again = run(&file, &a.at(&name)).map_err(|error| error.raw_os_error());
                assert_eq!(again, Err(Some(EIO)), "{change} after the loss");
            }
            assert_eq!(fs::read_to_string(b.at(&name)).unwrap(), expected, "{name}");
            let next = (expected == "new").then(|| sys::open(&a.at(&name), O_RDWR).unwrap());
            drop(file);
            next.into_iter().for_each(|file| file.write_all_at(b"x", 1).unwrap());
            fs::write(a.at(&name), "later").unwrap();
            assert_eq!(fs::read_to_string(b.at(&name)).unwrap(), "later", "{name}");
        }
    });
}

#[test]
fn regression_change_under_a_lost_lock_does_not_reach_the_next_holder() {
    changes_under_lost_locks("hard");
}

#[test]
fn regression_strict_change_under_a_lost_lock_does_not_reach_the_next_holder() {
    changes_under_lost_locks("mode=strict");
}

#[test]
fn regression_buffered_strict_write_under_a_lost_lock_does_not_reach_the_next_holder() {
    changes_under_lost_locks("mode=strict,write_back=on");
}

#[test]
fn regression_mapped_store_under_a_lost_lock_is_not_saved_after_its_release() {
    for option in ["hard", "mode=strict"] {
        world::run(LIMIT, move |w| {
            let server = w.server_builder().short_session().start();
            let relay = Relay::to(server.address());
            let builder = w.mount_builder(&server, "a").source(relay.address().to_string());
            let (a, b) = (builder.option(option).start(), w.mount(&server, "b"));
            fs::write(b.at("f"), "old").unwrap();
            let lost = File::options().write(true).open(a.at("f")).unwrap();
            lost.lock().unwrap();
            relay.cut();
            locked(&b.at("f")).write_all_at(b"new", 0).unwrap();
            relay.silence();
            wait::until_true(LIMIT, "the loss is reported", || lost.sync_all().is_err());
            let file = sys::open(&a.at("f"), O_RDWR).unwrap();
            let mut mapping = Mapping::new(&file, 3, Sharing::Shared, false).unwrap();
            mapping.put(0, b"x");
            drop(lost);
            // This waits until the mount knows of the close.
            fs::rename(a.at("f"), a.at("g")).unwrap();
            assert_eq!(mapping.sync().unwrap_err().raw_os_error(), Some(EIO));
            drop((mapping, file));
            assert_eq!(fs::read(b.at("g")).unwrap(), b"new");
        });
    }
}

#[test]
fn delayed_changes_succeed_if_nobody_has_taken_their_locks() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").option("mode=strict");
        let (a, b) = (builder.source(relay.address().to_string()).start(), w.mount(&server, "b"));
        sh(w, &server, "printf old | tee a/kept a/lost");
        let (kept, lost) = (locked(&a.at("kept")), locked(&a.at("lost")));
        relay.cut();
        let call = thread::spawn(move || kept.set_len(1));
        locked(&b.at("lost"));
        relay.silence();
        call.join().unwrap().unwrap();
        assert_eq!(fs::read(b.at("kept")).unwrap(), b"o");
        drop(lost);
        fs::remove_file(a.at("kept")).unwrap();
    });
}

#[test]
fn regression_change_of_a_killed_program_does_not_outlive_its_lock() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").source(relay.address().to_string());
        let _mounts = (builder.start(), w.mount(&server, "b"));
        let start = "
            printf old > a/f; sync a/f
            ( exec 9<a/f; flock 9; touch ready; eventually test -e go; exec unlink a/f ) >log 2>&1 &
            echo $! > pid; eventually test -e ready";
        sh(w, &server, start);
        relay.cut();
        sh(w, &server, "touch go; flock b/f sh -c 'printf new > b/f'; kill -9 $(cat pid)");
        sh(w, &server, "eventually test ! -e /proc/$(cat pid)/cwd");
        relay.silence();
        sh(w, &server, "flock a/f sync a; test $(cat a/f b/f) = newnew");
    });
}

#[test]
fn regression_loss_of_a_lock_does_not_end_a_later_lock_on_its_file() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").option("restart");
        let (a, b) = (builder.source(relay.address().to_string()).start(), w.mount(&server, "b"));
        fs::write(a.at("f"), "").unwrap();
        let lost = locked(&a.at("f"));
        relay.cut();
        locked(&b.at("f"));
        relay.silence();
        wait::until_true(LIMIT, "the loss is reported", || lost.sync_all().is_err());
        let file = locked(&a.at("f"));
        let save = || file.write_all_at(b"x", 0).and_then(|()| file.sync_all()).unwrap();
        save();
        for weaken in [File::unlock, File::lock_shared] {
            weaken(&file).unwrap();
            assert_eq!(file.write_all_at(b"y", 0).unwrap_err().raw_os_error(), Some(EIO));
        }
        file.lock().unwrap();
        save();
        drop(lost);
        Keeper::of(&a).kill();
        save();
        server.kill_and_restart();
        save();
        assert!(File::open(b.at("f")).unwrap().try_lock().is_err());
    });
}

#[test]
fn regression_unsaved_pages_of_a_database_are_saved_only_after_its_journal() {
    for crashes in [false, true] {
        world::run(LIMIT, move |w| {
            let server = w.server_builder().short_session().start();
            let relay = Relay::to(server.address());
            let builder = w.mount_builder(&server, "a").source(relay.address().to_string());
            let (a, b) = (builder.option("restart").start(), w.mount(&server, "b"));
            let names = ["saved", "saved-journal", "refused", "refused-journal"];
            let files = names.map(|name| {
                fs::write(a.at(name), "").unwrap();
                let file = sys::open(&a.at(name), O_RDWR).unwrap();
                if !name.ends_with("-journal") {
                    file.lock().unwrap();
                }
                file.write_all_at(&[1; 512], 0).and_then(|()| file.sync_all()).unwrap();
                file
            });
            // Journals first, as in SQLite: a new header would commit the database.
            files.iter().rev().for_each(|file| file.write_all_at(&[2; 512], 0).unwrap());
            relay.cut();
            for name in ["saved", "refused"] {
                locked(&b.at(name)).unlock().unwrap();
            }
            // Neither new attributes nor an unused lease are a conflict.
            fs::set_permissions(b.at("saved"), Permissions::from_mode(0o600)).unwrap();
            File::options().write(true).open(b.at("saved-journal")).unwrap();
            fs::write(b.at("refused-journal"), [3]).unwrap();
            if crashes {
                Keeper::of(&a).kill();
            }
            relay.silence();
            let first_byte = |name| fs::read(b.at(name)).unwrap()[0];
            wait::until_true(LIMIT, "the pages are saved", || first_byte("saved") == 2);
            assert_eq!(first_byte("saved-journal"), 2);
            drop(files);
            sys::open(&a.at("refused"), O_RDWR).unwrap().sync_all().unwrap();
            assert_eq!(names.map(first_byte), [2, 2, 1, 3]);
            let recovered = RecoveryArea::of(&a.cache().join("recovered"));
            wait::until_true(LIMIT, "both are in the recovery area", || recovered.count() == 2);
        });
    }
}

#[test]
fn regression_transaction_under_a_kept_or_new_lock_can_empty_its_journal_after_an_outage() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").source(relay.address().to_string());
        let (a, b) = (builder.start(), w.mount(&server, "b"));
        sh(w, &server, "touch a/kept a/lost a/kept-journal a/lost-journal");
        let written = |name| {
            let file = sys::open(&a.at(name), O_RDWR).unwrap();
            file.write_all_at(b"undo", 0).and_then(|()| file.sync_all()).unwrap();
            file
        };
        let (kept, lost) = (File::open(a.at("kept")).unwrap(), locked(&a.at("lost")));
        kept.lock_shared().unwrap();
        let (kept_journal, _lease) = (written("kept-journal"), written("lost-journal"));
        relay.cut();
        locked(&b.at("lost")).write_all_at(b"other", 0).unwrap();
        let reader = File::open(b.at("kept")).unwrap();
        reader.lock_shared().unwrap();
        relay.silence();
        wait::until_true(LIMIT, "the loss is reported", || lost.sync_all().is_err());
        drop(lost);
        let (database, new_journal) = (locked(&a.at("lost")), written("lost-journal"));
        database.write_all_at(b"later", 0).and_then(|()| database.lock_shared()).unwrap();
        let empty = |file: File| file.set_len(0).and_then(|()| file.sync_all()).is_ok();
        assert_eq!([kept_journal, new_journal].map(empty), [true, true]);
        sh(w, &server, "test $(cat b/lost b/kept-journal b/lost-journal) = later");
    });
}

#[test]
fn regression_database_that_keeps_its_lease_is_not_saved_without_its_journal() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").source(relay.address().to_string());
        let (a, b) = (builder.start(), w.mount(&server, "b"));
        sh(w, &server, "head -c 512 /dev/zero | tee b/db b/db-journal b/clean b/clean-journal");
        let open = |name| sys::open(&a.at(name), O_RDWR).unwrap();
        let [database, journal, clean, other] =
            ["db", "db-journal", "clean", "clean-journal"].map(open);
        let write = |file: &File, byte| file.write_all_at(&[byte], 0);
        write(&journal, 1).and(write(&database, 1)).and(database.sync_all()).unwrap();
        assert_eq!(fs::read(b.at("db-journal")).unwrap()[0], 1, "the journal is saved first");
        write(&other, 2).and(write(&journal, 2)).and(write(&database, 2)).unwrap();
        relay.cut();
        for name in ["db-journal", "clean-journal"] {
            fs::write(b.at(name), "").unwrap();
        }
        relay.silence();
        for result in [database.sync_all(), other.sync_all(), write(&clean, 2)] {
            assert_eq!(result.unwrap_err().raw_os_error(), Some(EIO));
        }
        assert_eq!(fs::read(b.at("db")).unwrap()[0], 1);
        let recovered = RecoveryArea::of(&a.cache().join("recovered"));
        wait::until_true(LIMIT, "all are in the recovery area", || recovered.count() == 3);
        fs::write(a.at("db"), [3; 512]).unwrap();
        assert_eq!(fs::read(b.at("db")).unwrap(), [3; 512]);
    });
}

#[test]
fn regression_journal_ends_only_when_its_database_is_saved() {
    let ends: [Change; 3] = [
        |file, _| file.set_len(0),
        |file, _| file.write_all_at(&[0; 28], 0),
        |_, path| fs::remove_file(path),
    ];
    world::run(LIMIT, move |w| {
        let (server, default, b) = w.two_mounts_with_short_sessions();
        let strict = w.mount_builder(&server, "c").option("mode=strict,write_back=on").start();
        for (mode, mut a) in [("default", default), ("strict", strict)] {
            let names = [0, 1, 2].map(|index| format!("{mode}{index}"));
            let mut open = Vec::new();
            for (name, end) in names.iter().zip(ends) {
                let path = a.at(format!("{name}-journal"));
                let [database, journal] = [&a.at(name), &path].map(|it| File::create(it).unwrap());
                journal.write_all_at(b"undo", 0).and(database.write_all_at(&[1; 512], 0)).unwrap();
                database.sync_all().and(database.write_all_at(&[1; 512], 512)).unwrap();
                end(&journal, &path).unwrap();
                open.push([database, journal]);
            }
            // Otherwise a reader would recall the buffered writes of strict mode.
            a.kill();
            for name in names {
                assert_eq!(fs::read(b.at(&name)).unwrap(), [1; 1024], "{name}");
            }
        }
    });
}

#[test]
fn regression_journal_is_saved_before_a_database_in_strict_mode() {
    world::run(LIMIT, |w| {
        let (server, default, b) = w.two_mounts_with_short_sessions();
        let strict = w.mount_builder(&server, "c").option("mode=strict,write_back=on").start();
        for (name, mut a) in [("one", default), ("two", strict)] {
            let journal_name = format!("{name}-journal");
            fs::write(b.at(name), [0; 512]).and(fs::write(b.at(&journal_name), "")).unwrap();
            sys::set_xattr(&b.at(name), "user.dfs.mode", b"strict").unwrap();
            let [database, journal] =
                [name, &journal_name].map(|it| sys::open(&a.at(it), O_RDWR).unwrap());
            journal.write_all_at(b"undo", 0).and(database.write_all_at(&[1; 512], 0)).unwrap();
            database.sync_all().unwrap();
            a.kill();
            assert_eq!(fs::read(b.at(&journal_name)).unwrap(), b"undo", "{name}");
        }
    });
}

#[test]
fn regression_lock_of_a_replaced_mount_counts_as_lost_until_its_file_is_closed() {
    world::run(LIMIT, |w| {
        let (server, mut a, b) = w.two_mounts_with_short_sessions();
        sh(w, &server, "touch b/flock b/fcntl b/fcntl-journal b/unlocked b/other b/mapped b/next");
        let mapping = Mapping::new(&locked(&a.at("mapped")), 1, Sharing::Shared, false).unwrap();
        let (flock, unlocked) = (locked(&a.at("flock")), locked(&a.at("unlocked")));
        unlocked.unlock().unwrap();
        let fcntl = sys::open(&a.at("fcntl"), O_RDWR).unwrap();
        sys::wait_record_lock(&fcntl).unwrap();
        // The locks outlast more than one mount, and the cache.
        for _ in 0..2 {
            a.kill_and_detach();
            fs::remove_dir_all(a.cache()).unwrap();
            a.again();
        }
        locked(&b.at("flock")).write_all_at(b"new", 0).unwrap();
        assert_eq!(fs::remove_file(a.at("fcntl-journal")).unwrap_err().raw_os_error(), Some(EIO));
        for (change, run) in &CHANGES[2..] {
            let result = run(&flock, &a.at("flock")).map_err(|error| error.raw_os_error());
            assert_eq!(result, Err(Some(EIO)), "{change}");
        }
        locked(&a.at("flock")).write_all_at(b"er", 3).unwrap();
        assert_eq!(fs::read(b.at("flock")).unwrap(), b"newer");
        fs::rename(b.at("next"), b.at("flock")).unwrap();
        for name in ["mapped", "flock"] {
            assert_eq!(fs::write(a.at(name), "x").unwrap_err().raw_os_error(), Some(EIO), "{name}");
            locked(&a.at(name)).write_all_at(b"x", 0).unwrap();
        }
        drop((flock, fcntl, mapping));
        for name in ["fcntl-journal", "fcntl", "flock", "mapped", "unlocked"] {
            fs::write(a.at(name), "later").unwrap();
            assert_eq!(fs::read(b.at(name)).unwrap(), b"later");
        }
    });
}
