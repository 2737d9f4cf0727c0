//! The member list across failovers and restores, and certificates across renewals.

use super::secured::with_standby;
use super::services::{STEP, until_metric};
use super::{Engines, LIMIT, check, objects, write};
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use dfs_tests::{programs, shell, wait};
use nix::mount::{MsFlags, mount};
use std::fs;
use std::process::{Command, Output};

/// Runs `dfs` with the logins of `client`.
fn dfs(w: &World, client: &str, line: &str) -> Output {
    let mut command = Command::new(programs::ours("dfs"));
    command.args(line.split(' ')).env("DFS_IDENTITIES", w.dir().join(client)).current_dir(w.dir());
    shell::output_within(STEP, command)
}

fn succeeds(w: &World, client: &str, line: &str) {
    let output = dfs(w, client, line);
    assert!(output.status.success(), "{line}: {}", shell::describe(&output));
}

fn log_in(w: &World, names: &Server, client: &str) {
    let invitation = administer(names.data(), &format!("invite {client} --root --admin"));
    succeeds(w, client, &format!("login {invitation}"));
}

fn assert_revoked(w: &World, client: &str, names: &Server) {
    let output = dfs(w, client, &format!("ls / --server {}", names.source()));
    let is_revoked = String::from_utf8_lossy(&output.stderr).contains("was revoked");
    assert!(is_revoked, "{}", shell::describe(&output));
}

#[test]
fn standby_name_server_knows_the_members_that_the_leader_admitted() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let (first, second, _stores) = with_standby(w, &engines);
        // Both commands run on the standby.
        log_in(w, &second, "kept");
        log_in(w, &second, "lost");
        administer(second.data(), "revoke lost");
        assert_revoked(w, "lost", &first);
        let record = |server: &Server| fs::read(server.data().join("security/members/kept")).ok();
        wait::until_true(STEP, "the copy is current", || record(&second) == record(&first));
        for line in ["token --as root", "token --admin", "invite ann --as root --home /ann"] {
            let mut command = Command::new(programs::ours("dfs-server"));
            command.args(line.split(' ')).arg("--data").arg(second.data());
            let output = shell::describe(&shell::output_within(STEP, command));
            assert!(output.contains(&format!("run this on {}", first.source())), "{output}");
        }
        first.kill();
        // The command waits for the takeover, at an address that the login does not list.
        let mut command = Command::new(programs::ours("dfs"));
        let zookeeper = &engines.zookeeper.address;
        command.args(["ls", "/", "--server", &format!("zookeeper://{zookeeper},{zookeeper}/dfs")]);
        command.env("DFS_IDENTITIES", w.dir().join("kept")).env("DFS_SERVER_WAIT", "100");
        let output = shell::output_within(LIMIT, command);
        assert!(output.status.success(), "{}", shell::describe(&output));
        // A command on a mere copy of the keys must not reach the cluster.
        shell::script(STEP, w.dir(), "mkdir copy; cp -a second/security copy/");
        administer(&w.dir().join("copy"), "revoke kept");
        // The login has named only the first name server.
        succeeds(w, "kept", &format!("ls / --server {}", second.source()));
        succeeds(
            w,
            "kept",
            &format!("ls / --server zookeeper://{}/dfs", engines.zookeeper.address),
        );
        assert_revoked(w, "lost", &second);
    });
}

#[test]
fn regression_standby_that_was_down_knows_later_members_and_revocations() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let (first, second, _stores) = with_standby(w, &engines);
        log_in(w, &second, "lost");
        second.kill();
        administer(first.data(), "revoke lost");
        let both = format!("{},{}", first.source(), second.source());
        let line = administer(first.data(), "invite laptop --root");
        let a = w.mount_builder(&first, "a").source(both).option(format!("invite={line}")).start();
        write(&a, "first", 1);
        first.kill();
        second.start();
        write(&a, "second", 2);
        check(&a, "first", 1);
        assert_revoked(w, "lost", &second);
    });
}

#[test]
fn regression_standby_takes_over_without_its_copy_but_not_with_another_ca() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let (first, second, _stores) = with_standby(w, &engines);
        log_in(w, &first, "kept");
        administer(&w.dir().join("third"), "secure");
        let third = engines.name_server(w, "third").spawn();
        wait::until_true(STEP, "it exits", || !third.is_alive());
        shell::script(STEP, w.dir(), "rm first/security/members/*");
        succeeds(w, "kept", &format!("ls / --server {}", first.source()));
        let is_back = || first.data().join("security/members/kept").exists();
        wait::until_true(STEP, "the copy returns", is_back);
        second.process().stop();
        fs::remove_dir_all(second.data().join("security/members")).unwrap();
        first.kill();
        second.process().resume();
        until_metric(&second, &format!("dfs_leads{{leader=\"{}\"}} 1", second.source()));
        succeeds(w, "kept", &format!("ls / --server {}", second.source()));
    });
}

#[test]
fn revocation_wins_whether_the_backup_or_the_keys_are_older() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().arg("--secure").start();
        ["admin", "early", "late"].into_iter().for_each(|client| log_in(w, &server, client));
        shell::script(STEP, w.dir(), "cp -a data/security older");
        // The next start merges a change that was made while the server was stopped.
        server.stop();
        administer(server.data(), "revoke early");
        server.start();
        succeeds(w, "admin", &format!("backup backup --server {}", server.source()));
        administer(server.data(), "revoke late");
        server.stop();
        for (keys, revoked) in [("older", "early"), ("data/security", "late")] {
            let data = w.dir().join(format!("restored-{revoked}"));
            administer(&data, &format!("--restore {}", w.dir().join("backup").display()));
            shell::script(STEP, w.dir(), &format!("cp -a {keys} {}/security", data.display()));
            let restored = w.server_builder().data(&data).at(server.address()).start();
            administer(&data, "readmit --all");
            succeeds(w, "admin", &format!("ls / --server {}", restored.source()));
            assert_revoked(w, revoked, &restored);
        }
    });
}

#[test]
fn regression_restore_admits_nobody_who_was_revoked_after_the_backup() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().arg("--secure").start();
        ["kept", "lost"].into_iter().for_each(|client| log_in(w, &server, client));
        succeeds(w, "kept", &format!("backup backup --server {}", server.source()));
        shell::script(STEP, w.dir(), "cp -a data/security older; cp -a backup served");
        administer(server.data(), "revoke lost");
        server.stop();
        let backup = w.dir().join("backup");
        administer(&w.dir().join("restored"), &format!("--restore {}", backup.display()));
        for name in ["restored", "served"] {
            let data = w.dir().join(name);
            shell::script(STEP, w.dir(), &format!("cp -aT older {name}/security"));
            let invitation = administer(&data, "invite new --root");
            let restored = w.server_builder().data(&data).at(server.address()).start();
            let list = format!("ls / --server {}", restored.source());
            assert_eq!(administer(&data, "readmit"), "kept\nlost");
            assert!(!dfs(w, "kept", &list).status.success());
            succeeds(w, name, &format!("login {invitation}"));
            shell::script(STEP, w.dir(), &format!("! cmp -s older/token {name}/security/token"));
            administer(&data, "readmit kept");
            restored.kill_and_restart();
            succeeds(w, "kept", &list);
            assert!(
                String::from_utf8_lossy(&dfs(w, "lost", &list).stderr).contains("is suspended")
            );
            restored.stop();
        }
    });
}

#[test]
fn regression_rebuild_has_the_revocations_of_leaders_that_did_not_last() {
    world::run(LIMIT, |w| {
        // Only the first pass of a leader copies the metadata within this test.
        let names = w.server_builder().env(("DFS_TEST_TIMERS", "repair=3600s"));
        let names = names.args(["--secure", "--role=name"]).start();
        let store = super::store(w, &names, "store");
        ["kept", "lost"].into_iter().for_each(|client| log_in(w, &names, client));
        shell::script(STEP, w.dir(), "cp -a data/security older");
        administer(names.data(), "revoke lost");
        names.kill_and_restart();
        // It returns when the store has all metadata.
        fs::write(w.dir().join("empty"), "").unwrap();
        let (file, server) = (w.dir().join("empty"), names.source());
        succeeds(w, "kept", &format!("put {} /empty --server {server}", file.display()));
        names.kill();
        let (data, keys) = (w.dir().join("rebuilt"), w.dir().join("older"));
        administer(
            &data,
            &format!("rebuild --from-stores {} --security {}", store.source(), keys.display()),
        );
        let rebuilt = w.server_builder().data(&data).at(names.address()).arg("--role=name").start();
        succeeds(w, "kept", &format!("ls / --server {}", rebuilt.source()));
        assert_revoked(w, "lost", &rebuilt);
    });
}

/// Certificates last 90 days and are renewed after 30, so each step needs the previous renewal.
#[test]
fn regression_cluster_replicates_across_two_renewals_of_every_certificate() {
    world::run(LIMIT, |w| {
        // libfaketime leaves a file for each process ID there, and fails if it finds one.
        mount(Some("none"), "/dev/shm", Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        let faketime = dfs_fixtures::require_program("faketime");
        let script = format!("{} -m -f +0 printenv LD_PRELOAD", faketime.display());
        let (library, date) = (shell::script(STEP, w.dir(), &script), w.dir().join("date"));
        let set_day = |day: u32| {
            fs::write(date.with_extension("new"), format!("+{day}d\n")).unwrap();
            fs::rename(date.with_extension("new"), &date).unwrap();
        };
        set_day(0);
        let environment = [
            ("LD_PRELOAD", library.trim()),
            ("FAKETIME_TIMESTAMP_FILE", date.to_str().unwrap()),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("NO_FAKE_STAT", "1"),
            ("DFS_TEST_TIMERS", "repair=300ms"),
        ];
        let server = || environment.into_iter().fold(w.server_builder(), |it, pair| it.env(pair));
        let names = server().args(["--secure", "--role=name", "--num-file-servers=3"]).start();
        let stores = ["store0", "store1", "store2"].map(|name| {
            let invitation = administer(names.data(), &format!("invite {name} --store"));
            server().data(&w.dir().join(name)).arg(format!("--join={invitation}")).start()
        });
        log_in(w, &names, "client");
        fs::write(w.dir().join("file"), vec![7; 200_000]).unwrap();
        let certificates =
            || stores.each_ref().map(|it| fs::read(it.data().join("security/client.crt")).unwrap());
        for day in [0, 60, 120] {
            let before = certificates();
            set_day(day);
            wait::until_true(STEP, "the stores renew", || {
                day == 0 || certificates().iter().zip(&before).all(|(new, old)| new != old)
            });
            stores.iter().for_each(|store| until_metric(store, "dfs_filestore_registered 1"));
            let dfs = |line: String| {
                let mut command = Command::new(programs::ours("dfs"));
                command.args(line.split(' ')).args(["--server", &names.source()]).envs(environment);
                command.env("DFS_IDENTITIES", w.dir().join("client")).current_dir(w.dir());
                shell::output_within(STEP, command)
            };
            let put = dfs(format!("put file /{day}"));
            assert!(put.status.success(), "day {day}: {}", shell::describe(&put));
            wait::until_true(STEP, "three replicas", || dfs("health".into()).status.success());
        }
        assert!(stores.iter().all(|store| objects(store) >= 3));
        fs::write(stores[0].data().join("security/client.crt"), "corrupt").unwrap();
        wait::until_true(STEP, "health reports the failed renewal", || {
            wait::pause(std::time::Duration::from_millis(100));
            names.metrics().contains(r#"dfs_health_status{check="certificates"} 2"#)
        });
    });
}
