//! Work that a refusal must cancel although it reaches the queue later, and work that a crash must
//! not turn into a conflict (`docs/internals/design/delegated-directories.md`).

use super::early::{
    Administrator, BACK_WITHIN, Change, LIMIT, assert_is_recovered, recovered, warm_up,
};
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::realtime::{Realtime, prepare_early_changes};
use dfs_tests::server::Server;
use dfs_tests::{sys, wait, world};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// Long enough for a call to reach the point where it waits for the stopped server.
const UNTIL_WAITING: Duration = Duration::from_millis(500);

const LOCK: Change = |dir| fs::create_dir(dir.join("lock"));

/// Stops the server and makes `changes` in the directory `d`, which return early.
fn acknowledge<T: Send + 'static>(
    server: &Server,
    mount: &Mount,
    changes: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> T {
    let (_realtime, dir) = (Realtime::start(&[server.process(), mount.daemon()]), mount.at("d"));
    warm_up(&dir);
    server.process().stop();
    wait::within(Duration::from_secs(20), "early changes", move || changes(&dir).unwrap())
}

/// Restarts the server without the changes of `a`, which returns after `b` has made `theirs`.
fn overtake(server: &Server, a: &Mount, b: &Mount, administrator: Administrator, theirs: Change) {
    a.daemon().stop();
    server.kill_and_restart();
    administrator.free_names();
    theirs(&b.at("d")).unwrap();
    a.daemon().resume();
}

#[test]
fn regression_call_that_waits_in_path_resolution_is_cancelled_by_a_refusal() {
    const OUTPUT: Change = |dir| fs::write(dir.join("output"), b"compressed");
    const CALLS: [(&str, Change); 4] = [
        ("unlink", |dir| fs::remove_file(dir.join("file"))),
        ("rename", |dir| fs::rename(dir.join("file"), dir.join("moved"))),
        ("overwrite", |dir| fs::write(dir.join("file"), b"mine")),
        ("create", |dir| fs::write(dir.join("new"), b"mine")),
    ];
    let dropping: fn(&Server) -> Administrator = Administrator::dropping;
    let cases = [(LOCK, dropping, &CALLS[..]), (OUTPUT, Administrator::creating, &CALLS[..2])];
    for (refused, prepare, calls) in cases {
        world::run(LIMIT, move |w| {
            prepare_early_changes(w);
            let (server, a, b) = w.two_mounts_with_short_sessions();
            let administrator = prepare(&server);
            // The first mount has not looked these up. The kernel would serialize lookups of one name.
            for (name, _) in calls {
                fs::create_dir_all(b.at(name)).unwrap();
                fs::write(b.at(name).join("file"), b"theirs").unwrap();
            }
            File::open(b.path()).unwrap().sync_all().unwrap();
            acknowledge(&server, &a, refused);
            let start = |&(name, call): &(&str, Change)| {
                let dir = a.at(name);
                wait::start(name, move || (call(&dir), fs::remove_dir(dir.join("absent"))))
            };
            let waiting = Vec::from_iter(calls.iter().map(start));
            waiting[0].run_for(UNTIL_WAITING);
            overtake(&server, &a, &b, administrator, refused);
            for ((name, call), waiting) in calls.iter().zip(waiting) {
                let (cancelled, next) = waiting.within(BACK_WITHIN);
                assert_eq!(
                    cancelled.map_err(|e| e.raw_os_error()),
                    Err(Some(nix::libc::EIO)),
                    "{name}"
                );
                assert_eq!(next.unwrap_err().kind(), io::ErrorKind::NotFound);
                let dir = b.at(name);
                assert_eq!(sys::names(&dir).unwrap(), ["file"]);
                assert_eq!(fs::read(dir.join("file")).unwrap(), b"theirs");
                call(&a.at(name)).expect("a new call proceeds");
            }
        });
    }
}

#[test]
fn regression_stores_through_a_mapping_under_a_lost_lock_are_fenced_and_kept() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let (server, a, b) = w.two_mounts_with_short_sessions();
        let administrator = Administrator::dropping(&server);
        fs::write(a.at("mapped"), [b'.'; 19]).unwrap();
        let file = File::options().read(true).write(true).open(a.at("mapped")).unwrap();
        let mut mapping = Mapping::new(&file, 19, Sharing::Shared, false).unwrap();
        assert_eq!(mapping.get(0, 1), b".");
        acknowledge(&server, &a, LOCK);
        mapping.put(0, b"made under the lock");
        overtake(&server, &a, &b, administrator, LOCK);
        assert!(File::open(a.at("d")).unwrap().sync_all().is_err(), "the refusal");
        assert!(mapping.sync().is_err());
        assert_is_recovered(&a, b"made under the lock", "cancelled");
        assert_eq!(fs::read(b.at("mapped")).unwrap(), [b'.'; 19]);
    });
}

#[test]
fn regression_open_files_of_a_lock_loser_are_not_created_after_a_crash() {
    type Lock = fn(&Path) -> io::Result<Option<File>>;
    let locks: [Lock; 2] =
        [|dir| LOCK(dir).map(|()| None), |dir| File::create_new(dir.join("lock")).map(Some)];
    for lock in locks {
        world::run(LIMIT, move |w| {
            prepare_early_changes(w);
            let (server, mut a, b) = w.two_mounts_with_short_sessions();
            let administrator = Administrator::dropping(&server);
            let daemon = a.daemon();
            let files = acknowledge(&server, &a, move |dir| {
                let files =
                    (lock(dir)?, File::create(dir.join("1"))?, File::create(dir.join("2"))?);
                // Before the timer sends their creates.
                daemon.stop();
                Ok(files)
            });
            a.kill();
            drop(files);
            server.kill_and_restart();
            administrator.free_names();
            lock(&b.at("d")).unwrap();
            a.again();
            assert_eq!(sys::names(&b.at("d")).unwrap(), ["lock", "old0", "old1", "old2", "old3"]);
        });
    }
}

#[test]
fn regression_commit_that_a_killed_daemon_did_not_see_is_no_conflict() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let (server, mut a, b) = w.two_mounts_with_short_sessions();
        let mut large = vec![b'.'; 1 << 20];
        fs::write(a.at("large"), &large).unwrap();
        let patched = File::options().write(true).open(a.at("large")).unwrap();
        patched.write_all_at(b"patch", 0).unwrap();
        large[..5].copy_from_slice(b"patch");
        let appended = acknowledge(&server, &a, |dir| {
            fs::write(dir.join("log"), b"first")?;
            let mut log = File::options().append(true).open(dir.join("log"))?;
            log.write_all(b" second").map(|()| log)
        });
        let sync = wait::start("fsync", move || patched.sync_all());
        sync.run_for(UNTIL_WAITING);
        a.daemon().stop();
        server.process().resume();
        let is_patched = || fs::read(b.at("large")).unwrap() == large;
        wait::until_true(BACK_WITHIN, "the commit", is_patched);
        a.kill();
        drop((appended, sync.within(BACK_WITHIN)));
        a.again();
        assert_eq!(recovered(&a), [""; 0]);
        assert_eq!(fs::read(b.at("d/log")).unwrap(), b"first second");
        assert!(is_patched());
    });
}

#[test]
fn regression_open_new_file_survives_a_crash_of_both_and_a_missed_grace_period() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let (server, mut a, b) = w.two_mounts_with_short_sessions();
        let daemon = a.daemon();
        let file = acknowledge(&server, &a, move |dir| {
            let mut file = File::create_new(dir.join("new"))?;
            file.write_all(b"written")?;
            daemon.stop();
            Ok(file)
        });
        a.kill();
        drop(file);
        server.kill_and_restart();
        fs::create_dir(b.at("theirs")).unwrap();
        a.again();
        assert_eq!(recovered(&a), [""; 0]);
        assert_eq!(fs::read(b.at("d/new")).unwrap(), b"written");
    });
}

#[test]
fn regression_delivered_file_is_not_recovered_after_another_client_has_removed_it() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let (server, mut a, b) = w.two_mounts_with_short_sessions();
        acknowledge(&server, &a, |dir| fs::write(dir.join("job"), b"delivered"));
        a.daemon().stop();
        server.process().resume();
        assert_eq!(fs::read(b.at("d/job")).unwrap(), b"delivered");
        fs::remove_file(b.at("d/job")).unwrap();
        a.kill();
        a.again();
        assert_eq!(recovered(&a), [""; 0]);
        assert!(!b.at("d/job").exists());
    });
}

#[test]
fn regression_recovery_entry_of_a_removed_file_says_so() {
    world::run(LIMIT, |w| {
        let (server, mut a, b) = w.two_mounts_with_short_sessions();
        let mut file = File::create_new(a.at("f")).unwrap();
        file.sync_all().unwrap();
        fs::remove_file(a.at("f")).unwrap();
        File::open(a.path()).unwrap().sync_all().unwrap();
        file.write_all(b"unsaved").unwrap();
        a.kill();
        drop(file);
        server.kill_and_restart();
        // It returns after the session has lapsed.
        fs::create_dir(b.at("theirs")).unwrap();
        a.again();
        assert_is_recovered(&a, b"unsaved", "the file is gone");
    });
}
