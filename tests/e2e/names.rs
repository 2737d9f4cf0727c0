//! Metadata coherence (PROTOCOL G1): once a change returns on one mount, the other shows it.

mod model;
mod removed_directories;
mod working_directories;

use dfs_tests::budget;
use dfs_tests::mount::Mount;
use dfs_tests::realtime::{Realtime, keep_in_memory, prepare_early_changes};
use dfs_tests::sizes;
use dfs_tests::sys;
use dfs_tests::{shell, wait, world};
use model::Tree;
use rand::RngExt;
use rustix::fs::Dir;
use std::fs::{File, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

#[test]
fn names_random_changes_are_visible_immediately() {
    world::run(Duration::from_secs(1200), |w| {
        let (_server, a, b) = w.two_mounts();
        let mut tree = Tree::new(a.path(), b.path(), w.random(1));
        let operations = sizes::name_operations();
        for number in 0..operations {
            tree.step().unwrap_or_else(|stale| panic!("operation {number}: {stale}"));
        }
        tree.compare_all();
        w.say(format!(
            "{operations} changes, {} checks on the other mount, 0 stale",
            tree.checks()
        ));
    });
}

#[test]
fn names_both_mounts_change_in_turn() {
    world::run(Duration::from_secs(600), |w| {
        let (_server, a, b) = w.two_mounts();
        let mut tree = Tree::new(a.path(), b.path(), w.random(2));
        let operations = sizes::name_operations() / 4;
        for number in 0..operations {
            tree.swap_sides();
            tree.step().unwrap_or_else(|stale| panic!("operation {number}: {stale}"));
        }
        tree.compare_all();
        w.say(format!("{operations} changes in turn, {} checks, 0 stale", tree.checks()));
    });
}

/// One mount defers creates in delegated directories. Any operation of the other mount must see
/// those files immediately (`docs/internals/design/delegated-directories.md`).
#[test]
fn names_of_deferred_creates_are_visible_to_other_clients() {
    world::run(Duration::from_secs(600), |w| {
        let (server, a, b) = w.two_mounts();
        let mut random = w.random(3);
        let rounds = sizes::name_operations() / 4;
        let ((), calls) = budget::of(&server, || {
            for round in 0..rounds {
                let name = format!("d{round}");
                std::fs::create_dir(a.at(&name)).unwrap();
                let (here, there) = (a.at(&name), b.at(&name));
                let mut made = File::create(here.join("f")).unwrap();
                if random.random_bool(0.5) {
                    made.write_all(b"unsaved").unwrap();
                }
                match random.random_range(0..8) {
                    0 => drop(sys::look(&there.join("f")).unwrap()),
                    1 => assert_eq!(sys::names(&there).unwrap(), ["f"]),
                    2 => {
                        let (mine, seen) = (sys::look(&here).unwrap(), sys::look(&there).unwrap());
                        assert_eq!(mine.times, seen.times, "directory timestamps");
                    }
                    3 => {
                        let error = File::create_new(there.join("f")).unwrap_err();
                        assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
                    }
                    4 => {
                        std::fs::remove_file(there.join("f")).unwrap();
                        assert!(sys::names(&here).unwrap().is_empty());
                    }
                    5 => {
                        let error = std::fs::remove_dir(&there).unwrap_err();
                        assert_eq!(error.kind(), std::io::ErrorKind::DirectoryNotEmpty);
                    }
                    6 => {
                        std::fs::rename(there.join("f"), there.join("g")).unwrap();
                        assert_eq!(sys::names(&here).unwrap(), ["g"]);
                    }
                    _ => {
                        std::fs::write(there.join("g"), b"by the other").unwrap();
                        assert_eq!(sys::names(&here).unwrap(), ["f", "g"]);
                    }
                }
                made.write_all(b"saved").unwrap();
                made.sync_all().unwrap();
            }
        });
        let asked = calls.get("create").copied().unwrap_or(0);
        assert!(asked < rounds as u64 / 2, "most creates should be deferred: {calls:?}");
        w.say(format!("{rounds} files created and seen immediately; {asked} needed a create call"));
    });
}

/// Creates a tree of small files.
fn plant(tree: &Path) {
    for dir in ["x/1", "x/2", "y"] {
        let dir = tree.join(dir);
        std::fs::create_dir_all(&dir).unwrap();
        ["1", "2", "3"].iter().for_each(|name| std::fs::write(dir.join(name), name).unwrap());
    }
}

/// Models the final directory updates of `tar -x`, and `rm -r`
/// (`docs/internals/design/delegated-directories.md`).
#[test]
fn names_in_a_delegated_tree_change_without_waiting_for_the_server() {
    const CHANGED: [&str; 3] = ["x/1", "x", "y"];
    world::run(Duration::from_secs(240), |w| {
        prepare_early_changes(w);
        let (server, a, b) = w.two_mounts();
        let realtime = Realtime::start(&[server.process(), a.daemon()]);
        let [first, stays, goes] = ["first", "stays", "goes"].map(|tree| a.at("own").join(tree));
        // The first asynchronous call opens the stream that later ones use.
        plant(&first);
        std::fs::remove_dir_all(first).unwrap();
        plant(&stays);
        plant(&goes);
        File::open(a.path()).unwrap().sync_all().unwrap();
        server.while_stopped("changes of a tree", move || {
            for dir in CHANGED.map(|dir| stays.join(dir)) {
                std::fs::set_permissions(&dir, Permissions::from_mode(0o711)).unwrap();
                File::open(&dir).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            }
            std::fs::remove_dir_all(goes).unwrap();
        });
        drop(realtime);
        assert_eq!(sys::names(&b.at("own")).unwrap(), ["stays"]);
        for dir in CHANGED {
            for mount in [&a, &b] {
                let seen = std::fs::metadata(mount.at("own/stays").join(dir)).unwrap();
                assert_eq!((seen.mode() & 0o777, seen.mtime()), (0o711, 0), "{dir}");
            }
        }
        w.say("a tree changed and one removed without the server");
    });
}

/// One mount unlinks asynchronously in delegated directories. Any operation of the other mount must
/// see the removals immediately (`docs/internals/design/delegated-directories.md`).
#[test]
fn names_removed_asynchronously_are_gone_for_other_clients() {
    world::run(Duration::from_secs(600), |w| {
        let (_server, a, b) = w.two_mounts();
        let mut random = w.random(4);
        let rounds = sizes::name_operations() / 4;
        for round in 0..rounds {
            let name = format!("d{round}");
            std::fs::create_dir(a.at(&name)).unwrap();
            let (here, there) = (a.at(&name), b.at(&name));
            let many: Vec<String> =
                (0..random.random_range(1..20)).map(|n| n.to_string()).collect();
            many.iter().for_each(|name| std::fs::write(here.join(name), b"gone").unwrap());
            std::fs::write(here.join("g"), b"stays").unwrap();
            many.iter().for_each(|name| std::fs::remove_file(here.join(name)).unwrap());
            let last = many.last().unwrap();
            match random.random_range(0..8) {
                0 => drop(sys::look(&there.join(last)).unwrap_err()),
                1 => assert_eq!(sys::names(&there).unwrap(), ["g"]),
                2 => {
                    let (mine, seen) = (sys::look(&here).unwrap(), sys::look(&there).unwrap());
                    assert_eq!(mine.times, seen.times, "directory timestamps");
                }
                3 => {
                    std::fs::write(there.join(last), b"by the other").unwrap();
                    assert_eq!(sys::names(&here).unwrap(), [last.as_str(), "g"]);
                }
                4 => {
                    std::fs::remove_file(here.join("g")).unwrap();
                    std::fs::remove_dir(&there).unwrap();
                    sys::look(&here).unwrap_err();
                }
                5 => {
                    std::fs::remove_file(here.join("g")).unwrap();
                    std::fs::remove_dir(&here).unwrap();
                    sys::look(&there).unwrap_err();
                    std::fs::create_dir(&there).unwrap();
                    assert!(sys::names(&here).unwrap().is_empty());
                }
                6 => {
                    std::fs::write(here.join(last), b"again").unwrap();
                    assert_eq!(std::fs::read(there.join(last)).unwrap(), b"again");
                }
                _ => {
                    std::fs::rename(there.join("g"), there.join(last)).unwrap();
                    assert_eq!(std::fs::read(here.join(last)).unwrap(), b"stays");
                }
            }
        }
        w.say(format!(
            "{rounds} directories emptied and checked immediately, no removed entry visible"
        ));
    });
}

#[test]
fn names_repeated_lookups_cost_no_call() {
    world::run(Duration::from_secs(120), |w| {
        let (server, a, b) = w.two_mounts();
        std::fs::create_dir(a.at("d")).unwrap();
        for name in 0..20 {
            std::fs::write(a.at(format!("d/f{name}")), b"x").unwrap();
        }
        let look = |mount: &Mount| {
            for name in 0..20 {
                sys::look(&mount.at(format!("d/f{name}"))).unwrap();
                sys::look(&mount.at(format!("d/absent{name}"))).unwrap_err();
            }
            assert_eq!(sys::names(&mount.at("d")).unwrap().len(), 20);
        };
        look(&a);
        look(&b);
        let ((), calls) = budget::of(&server, || (0..5).for_each(|_| look(&b)));
        assert_eq!(calls, budget::exactly(&[]), "repeated lookups");
        let ((), calls) = budget::of(&server, || look(&a));
        assert_eq!(calls, budget::exactly(&[]), "lookups by the creating mount");
        w.say("205 stats, failed lookups and listings repeated, 0 calls");
    });
}

#[test]
fn names_listing_is_cached_by_the_kernel_until_a_change() {
    world::run(Duration::from_secs(120), |w| {
        let server = w.server_builder().long_session().start();
        let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
        std::fs::create_dir(a.at("d")).unwrap();
        let mut want: Vec<String> = (0..500).map(|n| format!("f{n:03}")).collect();
        want.iter().for_each(|name| std::fs::write(a.at("d").join(name), b"x").unwrap());
        let work_dir = File::open(a.at("d")).unwrap();
        let mut open = Dir::read_from(&work_dir).unwrap();
        let mut list = move || {
            open.rewind();
            let names =
                (&mut open).map(|entry| entry.unwrap().file_name().to_str().unwrap().into());
            let mut names: Vec<String> =
                names.filter(|name: &String| !name.starts_with('.')).collect();
            names.sort();
            names
        };
        // After one complete read, the kernel has cached the listing.
        sys::names(&a.at("d")).unwrap();
        assert_eq!(list(), want);
        a.daemon().stop();
        let shown = wait::start("a listing without the daemon", move || (list(), list));
        let shown = shown.ends_within(Duration::from_secs(60));
        a.daemon().resume();
        let (names, mut list) = shown.expect("the kernel serves the listing");
        assert_eq!(names, want);
        // Rewinding an open handle also shows both remote and local changes.
        std::fs::remove_file(b.at("d/f007")).unwrap();
        std::fs::write(b.at("d/new"), b"x").unwrap();
        want.remove(7);
        want.push("new".into());
        assert_eq!(list(), want);
        assert_eq!(sys::names(&a.at("d")).unwrap(), want);
        assert_eq!(sys::names(&a.at("d")).unwrap(), want);
        std::fs::rename(a.at("d/new"), a.at("d/old")).unwrap();
        want[499] = "old".into();
        assert_eq!(list(), want);
        assert_eq!(sys::names(&a.at("d")).unwrap(), want);
        w.say("500 names listed while the daemon was stopped, 2 remote changes and 1 local change seen");
    });
}

#[test]
fn names_cached_by_the_daemon_outlive_kernel_timeouts() {
    world::run(Duration::from_secs(120), |w| {
        let (server, a, b) = w.two_mounts();
        std::fs::write(a.at("f"), b"x").unwrap();
        sys::look(&b.at("f")).unwrap();
        sys::look(&b.at("absent")).unwrap_err();
        let started = std::time::Instant::now();
        let mut looks = 0;
        let ((), calls) = budget::of(&server, || {
            // Longer than a session term: the kernel's entries expire, and the daemon replies.
            wait::until_true(Duration::from_secs(40), "a term to pass", || {
                sys::look(&b.at("f")).unwrap();
                sys::look(&b.at("absent")).unwrap_err();
                looks += 2;
                started.elapsed() > Duration::from_secs(18)
            });
        });
        assert_eq!(calls, budget::exactly(&[]));
        w.say(format!("{looks} lookups over more than a session term, 0 calls"));
    });
}

#[test]
fn names_odd_ones_and_long_ones_work() {
    world::run(Duration::from_secs(60), |w| {
        let (_server, a, b) = w.two_mounts();
        let longest = "n".repeat(255);
        let odd = ["with space", "new\nline", "umläut", "-dash", "*", "\u{1F600}", &longest];
        for name in odd {
            std::fs::write(a.at(name), name).unwrap();
            assert_eq!(std::fs::read(b.at(name)).unwrap(), name.as_bytes(), "{name:?}");
        }
        use std::os::unix::ffi::OsStrExt;
        let raw = std::ffi::OsStr::from_bytes(b"not\xffutf8");
        std::fs::write(a.at(raw), b"x").unwrap();
        assert!(b.at(raw).exists());
        assert_eq!(std::fs::read_dir(b.path()).unwrap().count(), odd.len() + 1);
        let too_long = std::fs::write(a.at("n".repeat(256)), b"").unwrap_err();
        assert_eq!(sys::errno(too_long), nix::libc::ENAMETOOLONG);
        w.say(format!("{} odd names", odd.len() + 1));
    });
}

/// getcwd(2) does not call the daemon, so the kernel must already know the new location.
#[test]
fn regression_working_directory_follows_a_rename_elsewhere() {
    /// The longest time that a rename waits for the other mount (docs/reference/semantics.md).
    const WAITS: Duration = Duration::from_millis(50);
    world::run(Duration::from_secs(180), |w| {
        keep_in_memory(w);
        let (server, a, b) = w.two_mounts();
        std::fs::create_dir_all(a.at("up/mid/in")).unwrap();
        let mut command = Command::new("sleep");
        command.arg("1000").current_dir(a.at("up/mid/in"));
        let program = shell::Running::start(command);
        // Otherwise each rename would exceed the limit on a busy machine, whether it waits or not.
        let _realtime = Realtime::start(&[server.process(), a.daemon(), b.daemon()]);
        for (from, to, now) in [
            ("up", "new", "new/mid/in"),
            ("new", "up", "up/mid/in"),
            ("up/mid", "mid", "mid/in"),
            ("mid/in", "up/other", "up/other"),
        ] {
            let begun = Instant::now();
            std::fs::rename(b.at(from), b.at(to)).unwrap();
            if begun.elapsed() >= WAITS {
                wait::until_true(Duration::from_secs(20), now, || program.work_dir() == a.at(now));
            }
            assert_eq!(program.work_dir(), a.at(now), "{from} is {to}");
        }
    });
}

/// The kernel cannot move a directory's dentry while its old parent is locked.
#[test]
fn regression_working_directory_follows_a_move_out_of_a_busy_directory() {
    world::run(Duration::from_secs(60), |w| {
        let (_server, a, b) = w.two_mounts();
        std::fs::create_dir_all(a.at("busy/in")).unwrap();
        let mut command = Command::new("sleep");
        command.arg("1000").current_dir(a.at("busy/in"));
        let program = shell::Running::start(command);
        let mut keeps_busy = Command::new("sh");
        keeps_busy.args(["-c", "while :; do : >x; rm x; done"]).current_dir(a.at("busy"));
        let _keeps_busy = shell::Running::start(keeps_busy);
        for (from, to) in [("busy/in", "out"), ("out", "busy/in")].repeat(10) {
            std::fs::rename(b.at(from), b.at(to)).unwrap();
            wait::until_true(
                Duration::from_secs(20),
                "the working directory to follow the move",
                || program.work_dir() == a.at(to),
            );
        }
    });
}

#[test]
fn regression_open_file_replaces_another_only_with_its_data() {
    world::run(Duration::from_secs(60), |w| {
        let (_server, a, b) = w.two_mounts();
        // The new directory is delegated, so the create is deferred.
        for (dir, size) in [("small", 10), ("large", 1 << 20), (".", 10)] {
            let at = |name| a.at(dir).join(name);
            std::fs::create_dir_all(a.at(dir)).unwrap();
            std::fs::write(at("f"), "old").unwrap();
            let mut new = File::create(at("new")).unwrap();
            new.write_all(&vec![1; size]).unwrap();
            std::fs::rename(at("new"), at("f")).unwrap();
            assert_eq!(std::fs::read(b.at(dir).join("f")).unwrap().len(), size, "{dir}");
        }
    });
}

#[test]
fn regression_open_files_are_exchanged_only_with_their_data() {
    world::run(Duration::from_secs(60), |w| {
        let (_server, a, b) = w.two_mounts();
        let _open = ["one", "other"].map(|name| {
            let mut file = File::create(a.at(name)).unwrap();
            file.write_all(name.repeat(30_000).as_bytes()).map(|()| file).unwrap()
        });
        sys::exchange(&a.at("one"), &a.at("other")).unwrap();
        let sizes = ["one", "other"].map(|name| std::fs::read(b.at(name)).unwrap().len());
        assert_eq!(sizes, [150_000, 90_000]);
    });
}
