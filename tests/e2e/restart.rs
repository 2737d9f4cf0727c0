//! `-o restart`: a mount outlives its daemon. The exerciser, the model, SQLite and the events have
//! their own tests with random kills.

mod faults;
mod once;
mod outage;

use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::restarts::Keeper;
use dfs_tests::server::Server;
use dfs_tests::world::World;
use dfs_tests::{admin, shell, sys, wait, world};
use nix::libc;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

const LIMIT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_secs(60);

/// A mount with `restart` and further options, its keeper, and a plain mount.
fn mounts(w: &World, server: &Server, options: &str) -> (Mount, Keeper, Mount) {
    let a = w.mount_builder(server, "a").option(format!("restart{options}")).start();
    let keeper = Keeper::of(&a);
    (a, keeper, w.mount(server, "b"))
}

fn open(path: &Path) -> File {
    sys::open(path, libc::O_RDWR | libc::O_CREAT).unwrap()
}

fn is_locked(path: &Path) -> bool {
    File::open(path).unwrap().try_lock().is_err()
}

#[test]
fn programs_keep_their_state_across_a_kill_and_an_upgrade() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (mut a, keeper, b) = mounts(w, &server, "");
        shell::script(STEP, a.path(), "mkdir d; cd d; seq 1000 | xargs touch; seq 9 >../read");
        let [mut written, locked, ranged, unlinked, mapped, dated] =
            ["written", "locked", "ranged", "unlinked", "mapped", "dated"]
                .map(|it| open(&a.at(it)));
        // The first half has the server's positions, and the second those of the cache.
        shell::script(STEP, b.path(), "cd d; touch other; rm other");
        shell::script(STEP, a.path(), "cd d; ls; seq 1001 2000 | xargs touch");
        let (mut read, mut listing) = (open(&a.at("read")), fs::read_dir(a.at("d")).unwrap());
        let (theirs, wanted) = (open(&b.at("wanted")), open(&a.at("wanted")));
        theirs.lock().unwrap();
        let waiter = wait::start("a lock", move || wanted.lock());
        locked.lock().unwrap();
        sys::try_record_lock(&ranged, true).unwrap();
        fs::remove_file(a.at("unlinked")).unwrap();
        mapped.set_len(4096).unwrap();
        let mut mapping = Mapping::new(&mapped, 4096, Sharing::Shared, false).unwrap();
        let mut listed = 0;
        for round in 0..2 {
            written.write_all(b"ab").unwrap();
            unlinked.write_all_at(b"u", round).unwrap();
            mapping.put(round as usize, b"m");
            dated.set_modified(UNIX_EPOCH + Duration::from_secs(1000 + round)).unwrap();
            read.read_exact(&mut [0; 2]).unwrap();
            listed += listing.by_ref().take(700).map(Result::unwrap).count();
            match round {
                0 => keeper.kill(),
                _ => assert!(keeper.upgrade(None).status.success()),
            }
            assert_eq!(dated.metadata().unwrap().mtime(), 1000 + round as i64);
            assert!(is_locked(&b.at("locked")));
            assert!(sys::try_record_lock(&open(&b.at("ranged")), true).is_err());
        }
        assert_eq!(listed + listing.map(Result::unwrap).count(), 2000);
        assert!(std::io::read_to_string(read).unwrap().starts_with("3\n4\n"));
        assert_eq!(std::io::read_to_string(&unlinked).unwrap(), "uu");
        waiter.must_wait(Duration::from_millis(10));
        drop(theirs);
        waiter.within(STEP).unwrap();
        drop(mapping);
        [written, mapped, dated].into_iter().for_each(|file| file.sync_all().unwrap());
        assert_eq!(fs::read(b.at("written")).unwrap(), b"abab");
        assert_eq!(fs::read(b.at("mapped")).unwrap()[..3], *b"mm\0");
        assert_eq!(b.at("dated").metadata().unwrap().mtime(), 1001);
        drop((locked, ranged, unlinked));
        wait::until_true(STEP, "the locks end", || admin::locks(&server).is_empty());
        a.unmount();
    });
}

#[test]
fn successor_invalidates_what_the_kernel_has_from_its_predecessor() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let (a, keeper, b) = mounts(w, &server, "");
        shell::script(
            STEP,
            b.path(),
            "mkdir d; for f in open closed mode gone; do echo 1 >d/$f; done",
        );
        let view = "cat d/*; stat -c '%n %s %a' d/*; test -e d/new || echo absent";
        shell::script(STEP, a.path(), view);
        let file = File::open(a.at("d/open")).unwrap();
        keeper.kill();
        keeper.until_served();
        let change = "echo 22 >open; echo 2 >closed; chmod 600 mode; rm gone; : >new; sync . *";
        shell::script(STEP, &b.at("d"), change);
        assert!(a.at("d/new").exists() && !a.at("d/gone").exists());
        assert_eq!(shell::script(STEP, a.path(), view), shell::script(STEP, b.path(), view));
        assert_eq!(std::io::read_to_string(file).unwrap(), "22\n");
    });
}

#[test]
fn interrupted_read_ends_where_another_mount_has_truncated_the_file() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        fs::write(b.at("f"), vec![1; 300_000]).unwrap();
        let file = open(&a.at("f"));
        open(&b.at("f")).set_len(200_001).unwrap();
        // The kernel learns the new size only from the reply to the read.
        sys::wait_record_lock(&file).unwrap();
        keeper.daemon().stop();
        let read = wait::start("a read", move || file.read_at(&mut [0; 100], 200_000));
        read.must_wait(Duration::from_millis(100));
        keeper.kill();
        assert_eq!(read.within(STEP).unwrap(), 1);
    });
}

/// An invalidation would make the kernel ignore where a read in progress ends.
#[test]
fn regression_successor_does_not_invalidate_a_file_that_is_current() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        fs::write(b.at("f"), vec![1; 300_000]).unwrap();
        let file = open(&a.at("f"));
        for size in [200_001, 100_001] {
            open(&b.at("f")).set_len(size).unwrap();
            sys::wait_record_lock(&file).unwrap();
            if size == 100_001 {
                file.write_all_at(b"own", 0).unwrap();
                file.sync_all().unwrap();
            }
            assert_eq!(file.metadata().unwrap().len(), size);
            file.read_exact_at(&mut [0; 100], 65_536).unwrap();
            keeper.kill();
            keeper.until_served();
            wait::pause(Duration::from_millis(200));
            assert!(Mapping::new(&file, 70_000, Sharing::Shared, true).unwrap().is_cached(65_536));
        }
    });
}

#[test]
fn regression_working_directory_follows_renames_after_a_restart() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let (a, keeper, b) = mounts(w, &server, "");
        shell::script(STEP, b.path(), "mkdir -p p/d/sub q; sync . p p/d");
        let held = File::open(a.at("p/d/sub")).unwrap();
        let link = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&held));
        for (from, to) in [("p/d", "p/e"), ("p/e", "q/f")] {
            keeper.kill();
            fs::rename(b.at(from), b.at(to)).unwrap();
            wait::until_true(STEP, to, || fs::read_link(&link).unwrap() == a.at(to).join("sub"));
        }
    });
}

#[test]
fn failed_upgrade_leaves_the_mount_with_the_previous_program() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        let (mut file, program) = (open(&a.at("f")), w.dir().join("program"));
        for (script, cause) in [
            ("echo dfs handover 0", "cannot continue this mount"),
            (r#"test "$1" = --handover-format && echo dfs handover 2"#, "previous one continues"),
        ] {
            fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
            file.write_all(b"x").unwrap();
            let output = keeper.upgrade(Some(&program));
            assert_eq!(output.status.code(), Some(32));
            assert!(shell::describe(&output).contains(cause), "{}", shell::describe(&output));
        }
        file.sync_all().unwrap();
        assert_eq!(fs::read(b.at("f")).unwrap(), b"xx");
        assert!(shell::describe(&Keeper::of(&b).upgrade(None)).contains("no keeper"));
        let (_, output) = w.mount_builder(&server, "c").option("restart,write_back=on").attempt();
        assert!(shell::describe(&output).contains("excludes 'write_back=on'"));
    });
}

#[test]
fn regression_hung_upgrade_times_out_although_the_keeper_gets_signals() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, keeper, b) = mounts(w, &server, "");
        let program = w.dir().join("program");
        let script = "#!/bin/sh\necho dfs handover 2; test $1 = --handover-format || exec sleep 99";
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let upgrade = wait::start("the upgrade", move || keeper.upgrade(Some(&program)));
        let output = wait::until(STEP, "the upgrade fails", || {
            a.daemon().signal(nix::sys::signal::Signal::SIGHUP);
            upgrade.ends_within(Duration::from_secs(1))
        });
        assert!(shell::describe(&output).contains("has not taken over in time"), "{output:?}");
        fs::write(a.at("f"), "text").unwrap();
        assert_eq!(fs::read(b.at("f")).unwrap(), b"text");
    });
}
