//! Changes that return before the server has them, and those that must not
//! (`docs/internals/design/delegated-directories.md`). The server is stopped while they are made.

use dfs_tests::mount::Mount;
use dfs_tests::realtime::{Realtime, keep_in_memory, prepare_early_changes};
use dfs_tests::server::Server;
use dfs_tests::shell::Running;
use dfs_tests::system_overlay::SystemOverlay;
use dfs_tests::{programs, shell, sys, tree, wait, world};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub(super) const LIMIT: Duration = Duration::from_secs(300);
pub(super) const BACK_WITHIN: Duration = Duration::from_secs(90);

pub(super) type Change = fn(&Path) -> std::io::Result<()>;

/// Makes `dir` a delegated directory with the saved files `old0` to `old3`. With real-time
/// priority, a default mount then acknowledges changes early for a second.
pub(super) fn warm_up(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    // In a new directory, later exclusive creations then return early.
    File::create_new(dir.join("first")).and_then(|_| fs::remove_file(dir.join("first"))).unwrap();
    // The first files reserve inode numbers and open the direct connection.
    for round in 0..12 {
        let path = dir.join(format!("old{}", round % 4));
        if round >= 4 {
            fs::remove_file(&path).unwrap();
        }
        fs::write(path, b"old").unwrap();
        File::open(dir).unwrap().sync_all().unwrap();
    }
    assert!(fs::read_dir(dir).unwrap().all(|entry| entry.unwrap().metadata().is_ok()));
}

/// Completes `change`, and returns whether it ended within `time` while the server was stopped.
fn returns_without(server: &Server, time: Duration, dir: PathBuf, change: Change) -> bool {
    server.process().stop();
    let call = wait::start("the change", move || change(&dir).unwrap());
    let has_returned = call.ends_within(time).is_some();
    server.process().resume();
    if !has_returned {
        call.within(BACK_WITHIN);
    }
    has_returned
}

/// Asserts that `change` does not return before the stopped server continues.
fn assert_waits(server: &Server, dir: PathBuf, what: &str, change: Change) {
    let has_returned = returns_without(server, Duration::from_millis(200), dir, change);
    assert!(!has_returned, "{what} returned without the server");
}

const EXCLUSIVE: [(&str, Change); 4] = [
    ("mkdir", |dir| fs::create_dir(dir.join("directory"))),
    ("O_EXCL", |dir| File::create_new(dir.join("file")).map(drop)),
    ("symlink", |dir| std::os::unix::fs::symlink("target", dir.join("symlink"))),
    ("link", |dir| fs::hard_link(dir.join("old3"), dir.join("link"))),
];

#[test]
fn regression_directory_changes_wait_for_the_server_with_dirsync() {
    const OTHERS: [(&str, Change); 3] = [
        ("create", |dir| File::create(dir.join("file")).map(drop)),
        ("unlink", |dir| fs::remove_file(dir.join("old0"))),
        ("rename", |dir| fs::rename(dir.join("old0"), dir.join("new"))),
    ];
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server();
        for option in ["dirsync", "sync", "rw"] {
            let mount = w.mount_builder(&server, option).option(option).start();
            if option == "rw" {
                let mut remount = Command::new(programs::ours("dfs-fuse"));
                remount.arg(server.source()).arg(mount.path()).args(["-o", "remount,sync"]);
                assert!(shell::output_within(BACK_WITHIN, remount).status.success());
            }
            let _realtime = Realtime::start(&[server.process(), mount.daemon()]);
            for (what, change) in EXCLUSIVE.into_iter().chain(OTHERS) {
                let dir = mount.at(format!("{option}-{what}"));
                warm_up(&dir);
                assert_waits(&server, dir, what, change);
            }
        }
    });
}

#[test]
fn regression_exclusive_creation_waits_in_a_directory_that_is_not_new() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let (server, a, mut other) = w.two_mounts();
        let _realtime = Realtime::start(&[server.process(), a.daemon(), other.daemon()]);
        for (what, change) in EXCLUSIVE {
            fs::create_dir(other.at(what)).unwrap();
            // Its promises would prevent the delegation.
            other.unmount();
            warm_up(&a.at(what));
            assert_waits(&server, a.at(what), what, change);
            other.again();
        }
    });
}

/// Makes changes in the directory `d` that return early, and kills the server before it has read
/// them. The daemon is left stopped.
fn acknowledge_and_lose(server: &Server, mount: &Mount, changes: Change) {
    let (_realtime, dir) = (Realtime::start(&[server.process(), mount.daemon()]), mount.at("d"));
    warm_up(&dir);
    server.process().stop();
    wait::within(Duration::from_secs(20), "early changes", move || changes(&dir).unwrap());
    mount.daemon().stop();
    server.kill();
}

fn every_kind_of_change(dir: &Path) -> std::io::Result<()> {
    fs::create_dir(dir.join("sub"))?;
    fs::write(dir.join("sub/file"), b"inside")?;
    fs::write(dir.join("temporary"), b"renamed")?;
    fs::rename(dir.join("temporary"), dir.join("final"))?;
    fs::remove_file(dir.join("old0"))?;
    // As `git checkout` replaces a file.
    fs::remove_file(dir.join("old1"))?;
    fs::write(dir.join("old1"), b"replaced")?;
    fs::set_permissions(dir.join("old2"), fs::Permissions::from_mode(0o600))?;
    fs::hard_link(dir.join("old3"), dir.join("link"))?;
    std::os::unix::fs::symlink("final", dir.join("symlink"))
}

/// A pause of the machine makes a round wait for the server, so only most rounds must return.
#[test]
fn changes_return_early_with_the_default_deadlines() {
    const ROUNDS: usize = 10;
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let server = w.server();
        let mount = w.mount(&server, "a");
        let _realtime = Realtime::start(&[server.process(), mount.daemon()]);
        let returns_early = |round: &usize| {
            let dir = mount.at(round.to_string());
            warm_up(&dir);
            returns_without(&server, Duration::from_secs(1), dir, every_kind_of_change)
        };
        let early = (0..ROUNDS).filter(returns_early).count();
        assert!(early > ROUNDS / 2, "only {early} of {ROUNDS} rounds returned early");
    });
}

#[test]
fn regression_long_deadlines_outlast_a_pause_before_the_close() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let server = w.server();
        let mount = w.mount(&server, "a");
        let (_realtime, dir) =
            (Realtime::start(&[server.process(), mount.daemon()]), mount.at("d"));
        warm_up(&dir);
        server.while_stopped("the close", move || {
            let mut file = File::create(dir.join("new")).unwrap();
            wait::pause(Duration::from_millis(50));
            file.write_all(b"written").unwrap();
        });
    });
}

fn assert_every_change_arrives(a: &Mount, b: &Mount) {
    wait::until_true(BACK_WITHIN, "the last change", || b.at("d/symlink").exists());
    let names = ["final", "link", "old1", "old2", "old3", "sub", "symlink"];
    let contents = [("sub/file", "inside"), ("symlink", "renamed"), ("old1", "replaced")];
    for dir in [a.at("d"), b.at("d")] {
        assert_eq!(sys::names(&dir).unwrap(), names);
        for (name, content) in contents {
            assert_eq!(fs::read_to_string(dir.join(name)).unwrap(), content);
        }
        assert_eq!(dir.join("old2").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
    assert_eq!(recovered(a), [""; 0]);
}

/// The entries of the recovery area, once no data is unsaved.
pub(super) fn recovered(mount: &Mount) -> Vec<String> {
    let is_saved = || {
        let journals = fs::read_dir(mount.cache().join("unsaved")).unwrap();
        let mut journals = journals.filter_map(|entry| fs::read(entry.unwrap().path()).ok());
        journals.all(|journal| journal.iter().take(8).all(|byte| *byte == 0))
    };
    wait::until_true(BACK_WITHIN, "the end of unsaved data", is_saved);
    sys::names(&mount.cache().join("recovered")).unwrap()
}

/// Lets other clients take the names that the mount `a` has acknowledged in `d`.
pub(super) struct Administrator(Option<Running>);

impl Administrator {
    /// Will drop that mount's session. A command that started later would wait for the stopped
    /// daemon to close its copies of the test's files.
    pub(super) fn dropping(server: &Server) -> Administrator {
        const SCRIPT: &str = r#"read line
            find() { "$0" clients | awk '/courtesy.*mnt-a/ { print $1 }' | grep .; }
            until session=$(find); do sleep 0.1; done
            "$0" clients drop $session"#;
        let mut command = Command::new("sh");
        command.args(["-c", SCRIPT]).arg(programs::ours("dfs")).env("DFS_SERVER", server.source());
        Administrator(Some(Running::start_with_input(command)))
    }

    /// Creates `d`, so that it is not an unfinished directory of that mount.
    pub(super) fn creating(server: &Server) -> Administrator {
        let mut command = Command::new(programs::ours("dfs"));
        command.args(["mkdir", "/d"]).env("DFS_SERVER", server.source());
        assert!(shell::output_within(BACK_WITHIN, command).status.success());
        Administrator(None)
    }

    /// Call it when the mount is away.
    pub(super) fn free_names(self) {
        if let Some(mut script) = self.0 {
            script.input("\n");
            assert!(script.end_within(BACK_WITHIN).success());
        }
    }
}

/// When the mount returns after the server has restarted without its changes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Return {
    NewDaemonInGracePeriod,
    NewDaemonLater,
    SameDaemonLater,
}

/// Loses `changes` of the first mount. Before that mount returns late, a second one makes `theirs`.
fn lose_and_return(
    how: Return,
    prepare: fn(&Server) -> Administrator,
    changes: Change,
    theirs: Change,
    check: fn(&Mount, &Mount),
) {
    world::run(LIMIT, move |w| {
        prepare_early_changes(w);
        let server = w.server_builder().short_session().start();
        let administrator = prepare(&server);
        let mut a = w.mount(&server, "a");
        acknowledge_and_lose(&server, &a, changes);
        if how != Return::SameDaemonLater {
            a.kill();
        }
        server.start();
        let b = w.mount(&server, "b");
        if how != Return::NewDaemonInGracePeriod {
            // Waits for the end of the grace period.
            fs::create_dir(b.at("other")).unwrap();
            administrator.free_names();
            theirs(&b.at("d")).unwrap();
        }
        match how {
            Return::SameDaemonLater => a.daemon().resume(),
            _ => a.again(),
        }
        // Returns when no change is in flight, and reports a refusal.
        let _ = File::open(a.at("d")).unwrap().sync_all();
        check(&a, &b);
    });
}

#[test]
fn regression_early_changes_survive_a_crash_of_both() {
    for how in [Return::NewDaemonInGracePeriod, Return::NewDaemonLater] {
        lose_and_return(
            how,
            |_| Administrator(None),
            every_kind_of_change,
            |_| Ok(()),
            assert_every_change_arrives,
        );
    }
}

#[test]
fn regression_early_changes_survive_a_missed_grace_period() {
    let how = Return::SameDaemonLater;
    lose_and_return(
        how,
        |_| Administrator(None),
        every_kind_of_change,
        |_| Ok(()),
        assert_every_change_arrives,
    );
}

pub(super) fn assert_is_recovered(mount: &Mount, content: &[u8], reason: &str) {
    recovered(mount);
    let area = mount.cache().join("recovered");
    let [data] = &tree::containing(&area, content)[..] else { panic!("{}", mount.log()) };
    let manifest = fs::read_to_string(data.with_extension("txt")).unwrap();
    assert!(manifest.contains(reason), "{manifest}");
}

#[test]
fn regression_refused_file_cancels_its_rename_and_the_removal_of_its_source() {
    let compress: Change = |dir| {
        fs::write(dir.join("temporary"), b"compressed")?;
        fs::rename(dir.join("temporary"), dir.join("old0.gz"))?;
        fs::remove_file(dir.join("old0"))?;
        fs::write(dir.join("unrelated"), b"mine")
    };
    for how in [Return::SameDaemonLater, Return::NewDaemonLater] {
        lose_and_return(
            how,
            Administrator::creating,
            compress,
            |dir| fs::write(dir.join("temporary"), b"theirs"),
            |a, b| {
                assert_is_recovered(a, b"compressed", "exists");
                for dir in [a.at("d"), b.at("d")] {
                    let read = |name| fs::read_to_string(dir.join(name)).ok();
                    let found = ["temporary", "old0.gz", "old0", "unrelated"].map(read);
                    let expected = [Some("theirs"), None, Some("old"), Some("mine")];
                    assert_eq!(found, expected.map(|text| text.map(str::to_owned)));
                }
            },
        );
    }
}

#[test]
fn regression_loser_of_an_exclusive_creation_changes_nothing() {
    let locked_work: Change = |dir| {
        fs::create_dir(dir.join("lock"))?;
        fs::write(dir.join("result"), b"made under the lock")?;
        fs::remove_file(dir.join("old0"))?;
        fs::remove_dir(dir.join("lock"))
    };
    for how in [Return::SameDaemonLater, Return::NewDaemonLater] {
        lose_and_return(
            how,
            Administrator::dropping,
            locked_work,
            |dir| fs::create_dir(dir.join("lock")),
            |a, b| {
                assert_is_recovered(a, b"made under the lock", "cancelled");
                for dir in [a.at("d"), b.at("d")] {
                    assert_eq!(sys::names(&dir).unwrap(), ["lock", "old0", "old1", "old2", "old3"]);
                }
            },
        );
    }
}

#[test]
fn regression_loser_of_an_exclusive_creation_cannot_save_a_file_that_is_still_open() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        // Other tests cannot see this cache, and would remove the record that umount needs.
        let _records = SystemOverlay::over(w, "/run");
        let (server, a, b) = w.two_mounts_with_short_sessions();
        let administrator = Administrator::dropping(&server);
        let mut counter = File::create(a.at("counter")).unwrap();
        counter.sync_all().unwrap();
        let mut log = File::options().append(true).create(true).open(a.at("log")).unwrap();
        log.sync_all().unwrap();
        let realtime = Realtime::start(&[server.process(), a.daemon()]);
        warm_up(&a.at("d"));
        let lock = a.at("d/lock");
        server.process().stop();
        let counter = wait::within(Duration::from_secs(20), "early changes", move || {
            fs::create_dir(lock).unwrap();
            counter.write_all(b"made under the lock").unwrap();
            counter
        });
        drop(realtime);
        let append = wait::start("append", move || log.write_all(b"x").and(log.sync_all()));
        append.run_for(Duration::from_millis(500));
        a.daemon().stop();
        server.kill_and_restart();
        administrator.free_names();
        fs::create_dir(b.at("d/lock")).unwrap();
        a.daemon().resume();
        assert!(counter.sync_all().is_err(), "the writer is fenced");
        assert_is_recovered(&a, b"made under the lock", "cancelled");
        assert_eq!(fs::read(b.at("counter")).unwrap(), b"");
        assert!(append.within(BACK_WITHIN).is_err(), "and so is a call that was waiting");
        assert_eq!(fs::read(b.at("log")).unwrap(), b"");
        drop(counter);
        let helper = w.dir().join("umount.fuse.dfs");
        std::os::unix::fs::symlink(programs::ours("dfs-fuse"), &helper).unwrap();
        let mut umount = Command::new(helper);
        umount.arg(a.path());
        let output = shell::output_within(BACK_WITHIN, umount);
        let message = shell::describe(&output);
        assert!(!output.status.success() && message.contains("/counter (cancelled"), "{message}");
    });
}

#[test]
fn regression_cache_with_unconfirmed_changes_refuses_another_file_system() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let server = w.server_builder().short_session().start();
        let other = w.server_builder().data(&w.subdirectory("other")).start();
        let mut a = w.mount(&server, "a");
        acknowledge_and_lose(&server, &a, every_kind_of_change);
        a.kill();
        let (_mount, output) = w.mount_builder(&other, "other").cache(a.cache()).attempt();
        let message = shell::describe(&output);
        assert!(!output.status.success() && message.contains("unconfirmed changes"), "{message}");
        server.start();
        a.again();
        assert_every_change_arrives(&a, &w.mount(&server, "b"));
    });
}

#[test]
fn regression_lock_file_that_stays_open_fences_its_loser() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let (server, a, b) = w.two_mounts_with_short_sessions();
        let administrator = Administrator::dropping(&server);
        let (realtime, dir) = (Realtime::start(&[server.process(), a.daemon()]), a.at("d"));
        warm_up(&dir);
        server.process().stop();
        let (lock, mut later) = wait::within(Duration::from_secs(20), "early changes", move || {
            let lock = File::create_new(dir.join("lock")).unwrap();
            fs::write(dir.join("result"), b"made under the lock").unwrap();
            fs::remove_file(dir.join("old0")).unwrap();
            (lock, File::create(dir.join("later")).unwrap())
        });
        drop(realtime);
        // Long enough for the timer that sends the create of an open file.
        wait::pause(Duration::from_millis(2100));
        a.daemon().stop();
        server.kill_and_restart();
        administrator.free_names();
        fs::write(b.at("d/lock"), b"theirs").unwrap();
        a.daemon().resume();
        assert!(lock.sync_all().is_err());
        assert!(later.write_all(b"late").and(later.sync_all()).is_err());
        assert_is_recovered(&a, b"made under the lock", "cancelled");
        assert_eq!(sys::names(&b.at("d")).unwrap(), ["lock", "old0", "old1", "old2", "old3"]);
    });
}

#[test]
fn regression_unsaved_write_under_a_lost_lock_is_fenced_after_a_crash() {
    world::run(LIMIT, |w| {
        prepare_early_changes(w);
        let (server, mut a, b) = w.two_mounts_with_short_sessions();
        let administrator = Administrator::dropping(&server);
        let mut counter = File::create(a.at("counter")).unwrap();
        counter.sync_all().unwrap();
        let (realtime, dir) = (Realtime::start(&[server.process(), a.daemon()]), a.at("d"));
        warm_up(&dir);
        server.process().stop();
        let counter = wait::within(Duration::from_secs(20), "early changes", move || {
            fs::create_dir(dir.join("lock")).unwrap();
            counter.write_all(b"made under the lock").map(|()| counter).unwrap()
        });
        drop(realtime);
        a.kill();
        drop(counter);
        server.kill_and_restart();
        administrator.free_names();
        fs::create_dir(b.at("d/lock")).unwrap();
        a.again();
        assert_is_recovered(&a, b"made under the lock", "cancelled");
        assert_eq!(fs::read(b.at("counter")).unwrap(), b"");
    });
}
