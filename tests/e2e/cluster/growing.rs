//! A single server with authentication becomes a file store. `tests/manual` has the whole growth.

use super::services::{STEP, content, until_metric, write_synced};
use super::{Engines, LIMIT, postgresql};
use dfs_tests::mount::Mount;
use dfs_tests::secured::administer;
use dfs_tests::server::{Server, ServerBuilder, free_address};
use dfs_tests::world::{self, World};
use dfs_tests::{programs, shell, wait};
use nix::sched::{CloneFlags, unshare};
use std::fs;
use std::io::Write;
use std::process::Command;
use std::sync::mpsc;
use std::thread;

/// Runs `dfs` with the login from before the growth.
fn dfs(w: &World, line: &str) {
    let mut command = Command::new(programs::ours("dfs"));
    command.args(line.split(' ')).env("DFS_IDENTITIES", w.dir().join("login")).current_dir(w.dir());
    let output = shell::output_within(STEP, command);
    assert!(output.status.success(), "{line}: {}", shell::describe(&output));
}

/// Runs `dfs-server` on the old directory, and returns the errors if it fails.
fn on_old(w: &World, args: &[&str]) -> Option<String> {
    let mut command = Command::new(programs::ours("dfs-server"));
    command.args(args).arg("--data").arg(w.dir().join("old"));
    let output = shell::output_within(STEP, command);
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

fn assert_refused(w: &World, args: &[&str], reason: &str) {
    let errors = on_old(w, args).unwrap_or_default();
    assert!(errors.contains(reason), "{args:?}: {errors}");
}

fn old_server(w: &World) -> ServerBuilder<'_> {
    w.server_builder().data(&w.dir().join("old"))
}

/// Returns a stopped server with a file and a client, whose CA was copied to `names`.
fn single_server(w: &World) -> Server {
    let old = old_server(w).arg("--secure").start();
    dfs(w, &format!("login {}", administer(old.data(), "invite client --root")));
    fs::write(w.dir().join("file"), content(1)).unwrap();
    dfs(w, &format!("put file /file --server {}", old.source()));
    assert!(old.stop().success());
    let log = fs::read_to_string(w.dir().join("old.log")).unwrap();
    assert!(!log.contains("cannot reach a name server"), "{log}");
    shell::script(STEP, w.dir(), "mkdir names; cp -a old/security names/");
    old
}

fn name_server(w: &World, old: &Server, database: &str) -> Server {
    let builder = w.server_builder().data(&w.dir().join("names")).at(old.address());
    builder.args(["--role=name", "--metadata", database]).start()
}

fn assert_readable(w: &World, server: &Server) {
    dfs(w, &format!("get /file copy --server {}", server.source()));
    assert!(fs::read(w.dir().join("copy")).unwrap() == content(1));
    fs::remove_file(w.dir().join("copy")).unwrap();
}

fn until_logged(w: &World, name: &str, text: &str) {
    let log = w.dir().join(name).with_extension("log");
    wait::until_true(STEP, text, || fs::read_to_string(&log).is_ok_and(|log| log.contains(text)));
}

#[test]
fn regression_server_with_a_ca_becomes_a_store_and_a_server_again() {
    world::run(LIMIT, |w| {
        let (postgresql, old) = (postgresql::Server::start(), single_server(w));
        let (database, leader) = (postgresql.database(), format!("--name-server={}", old.source()));
        assert_refused(w, &["--role=store", &leader], "still holds the metadata");
        assert_eq!(on_old(w, &["metadata", "--to", &database]), None);

        let store = old_server(w).args(["--role=store", &leader]).spawn();
        until_logged(w, "old", &format!("name server {}", old.source()));
        store.kill();
        store.start();
        let names = name_server(w, &old, &database);
        until_metric(&store, "dfs_filestore_registered 1");
        assert_readable(w, &names);
        store.kill_and_restart();
        until_metric(&store, "dfs_filestore_registered 1");
        assert_eq!(administer(names.data(), "clients").matches("file store").count(), 1);
        assert_refused(w, &["revoke", "client"], "belongs to a file store");

        assert!(store.stop().success() && names.stop().success());
        let mut undo = Command::new(programs::ours("dfs-server"));
        undo.args(["metadata", "--reactivate"]).arg(old.data());
        assert!(shell::output_within(STEP, undo).status.success());
        old.start();
        assert_eq!(administer(old.data(), "clients"), "");
        administer(old.data(), "readmit client");
        assert_readable(w, &old);
    });
}

#[test]
fn regression_server_with_a_ca_joins_only_its_own_cluster_as_a_store() {
    world::run(LIMIT, |w| {
        let (postgresql, old) = (postgresql::Server::start(), single_server(w));
        let database = postgresql.database();
        assert_eq!(on_old(w, &["metadata", "--to", &database]), None);
        let names = name_server(w, &old, &database);
        let other = w.dir().join("other");
        administer(&other, "secure");
        let foreign = format!("invite old --store --address {}", free_address());
        assert_refused(w, &["join", &administer(&other, &foreign)], "has another CA");
        for kind in ["--name-server", "--host"] {
            let invitation = administer(names.data(), &format!("invite old {kind}"));
            assert_refused(w, &["--join", &invitation], "needs `invite --store`");
        }
        assert!(old.data().join("security/authority.key").exists());

        let invitation = administer(names.data(), "invite old --store");
        let store = old_server(w).args(["--join", &invitation]).start();
        until_metric(&store, "dfs_filestore_registered 1");
        assert!(!old.data().join("security/authority.key").exists());
        assert!(store.stop().success() && names.stop().success());
        // Neither needs the name server or a new invitation.
        assert_eq!(on_old(w, &["join", &invitation]), None);
        store.start();
        names.start();
        until_metric(&store, "dfs_filestore_registered 1");
        assert_readable(w, &names);
    });
}

/// Has a locked file with unsaved data, and a waiting call, from `stop` until after `start`.
fn work_through<T>(mount: &Mount, name: &str, stop: impl FnOnce(), start: impl FnOnce() -> T) -> T {
    let (path, other) = (mount.at(name), mount.at(format!("{name}.waiting")));
    let ((opened, is_open), (stopped, is_stopped)) = (mpsc::channel(), mpsc::channel());
    let program = thread::spawn(move || {
        // A new server would otherwise inherit the file, and wait for itself when it closes that.
        unshare(CloneFlags::CLONE_FILES).unwrap();
        let mut file = fs::File::create(path).unwrap();
        file.lock().unwrap();
        file.sync_all().unwrap();
        file.write_all(&content(2)).unwrap();
        opened.send(()).unwrap();
        is_stopped.recv().unwrap();
        write_synced(&other, 3).unwrap();
        file.write_all(b"end").unwrap();
        file.sync_all().unwrap();
    });
    is_open.recv().unwrap();
    stop();
    stopped.send(()).unwrap();
    let started = start();
    program.join().unwrap();
    assert!(fs::read(mount.at(name)).unwrap() == [&content(2)[..], b"end"].concat());
    assert!(!mount.log().contains("new session"), "{}", mount.log());
    started
}

#[test]
fn regression_mount_works_through_the_growth_and_follows_the_first_failover() {
    world::run(LIMIT, |w| {
        let (engines, old) = (Engines::start(), single_server(w));
        old.start();
        let invite = format!("invite={}", administer(old.data(), "invite laptop --root"));
        let mount = w.mount_builder(&old, "a").option(invite).option("log=info").start();
        let name_server = |name| engines.name_server(w, name).arg("--num-file-servers=1");
        let grow = || {
            assert_eq!(on_old(w, &["metadata", "--to", &engines.database]), None);
            let leader = name_server("names").at(old.address()).start();
            (leader, old_server(w).arg("--role=store").arg(engines.oracle()).start())
        };
        let (leader, _store) =
            work_through(&mount, "grown", || assert!(old.stop().success()), grow);

        let invitation = administer(leader.data(), "invite standby --name-server");
        let standby = name_server("standby").args(["--join", &invitation]).start_standby();
        wait::until_true(STEP, "the mount knows it", || mount.log().contains(&standby.source()));
        // ZooKeeper names the dead leader for some seconds.
        let revoke = || administer(standby.data(), "revoke client");
        work_through(&mount, "failed over", || leader.kill(), revoke);
        assert!(!administer(standby.data(), "clients").contains("client "));
        let mut in_mount = Command::new(programs::ours("dfs"));
        in_mount.arg("ls").current_dir(mount.path());
        in_mount.env("DFS_IDENTITIES", w.dir().join("identities-a"));
        let listed = shell::output_within(STEP, in_mount);
        assert!(listed.status.success(), "{}", shell::describe(&listed));

        let log = |name: &str| fs::read_to_string(w.dir().join(name)).unwrap();
        assert!(
            !log("old.log").contains("timed out") && !log("names.log").contains("earlier copy")
        );
        assert!(log("names.log").contains(r#"event="join" who="standby""#), "{}", log("names.log"));
    });
}

#[test]
fn regression_mount_works_through_a_move_out_of_the_database() {
    world::run(LIMIT, |w| {
        let (postgresql, new) = (postgresql::Server::start(), w.dir().join("new"));
        let database = postgresql.database();
        let builder = w.server_builder().data(&w.dir().join("names"));
        let names = builder.args(["--role=name", "--metadata", &database]).start();
        let _store = super::store(w, &names, "store");
        let move_back = || {
            let mut command = Command::new(programs::ours("dfs-server"));
            command.args(["metadata", "--from", &database, "--data"]).arg(&new);
            assert!(shell::output_within(STEP, command).status.success());
            shell::script(STEP, w.dir(), "test ! -d names/security || cp -a names/security new/");
            w.server_builder().data(&new).at(names.address()).arg("--role=name").start()
        };
        work_through(&w.mount(&names, "a"), "moved", || names.kill(), move_back);
    });
}

#[test]
fn regression_store_logs_the_name_server_that_it_cannot_reach() {
    world::run(LIMIT, |w| {
        let absent = free_address().to_string();
        let builder = w.server_builder().data(&w.dir().join("store"));
        let store = builder.args(["--role=store", "--name-server", &absent, "--log=warn"]).start();
        until_logged(w, "store", &absent);
        let builder = w.server_builder().data(&w.dir().join("second")).arg("--log=warn");
        let _second = builder.args(["--role=store", "--name-server", &store.source()]).start();
        until_logged(w, "second", &store.source());
    });
}
