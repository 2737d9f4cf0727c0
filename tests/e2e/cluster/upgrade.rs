//! Upgrades from the release `$DFS_PREVIOUS_COMMIT`, whose programs are in `$DFS_PREVIOUS_RELEASE`.
//! `scripts/test upgrade` builds each earlier release and runs these tests for it.

use super::services::{STEP, content, write_synced};
use super::{Engines, objects};
use dfs_tests::mount::Mount;
use dfs_tests::secured::administer;
use dfs_tests::server::{Server, ServerBuilder};
use dfs_tests::world::{self, World};
use dfs_tests::{programs, shell, wait};
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub const LIMIT: Duration = Duration::from_secs(900);
/// Garbage waits 9 s, and so does each audit.
pub const TIMERS: (&str, &str) = ("DFS_TEST_TIMERS", "collection=300ms,repair=3s");

pub fn previous_release() -> PathBuf {
    let directory = std::env::var_os("DFS_PREVIOUS_RELEASE");
    dfs_fixtures::require(directory.is_some(), "the previous release in DFS_PREVIOUS_RELEASE");
    directory.unwrap_or_default().into()
}

/// The arguments with which the previous release creates a file system without history.
fn without_history() -> &'static [&'static str] {
    let commit = std::env::var("DFS_PREVIOUS_COMMIT");
    dfs_fixtures::require(commit.is_ok(), "the previous release's commit in DFS_PREVIOUS_COMMIT");
    if commit.unwrap_or_default() == "6834e99" { &[] } else { &["--no-history"] }
}

fn current_release() -> PathBuf {
    programs::ours("dfs-server").parent().unwrap().to_owned()
}

/// Runs a program of a release and requires success.
fn run(w: &World, program: &Path, arguments: &str) -> String {
    let mut command = Command::new(program);
    command.args(arguments.split(' ')).current_dir(w.dir());
    command.env("DFS_IDENTITIES", w.dir().join("identities-old"));
    let output = shell::output_within(STEP, command);
    assert!(output.status.success(), "{arguments}: {}", shell::describe(&output));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// The files that were written so far, by the seed of their content.
#[derive(Default)]
struct Files(Vec<u8>);

impl Files {
    /// Adds a large file, a clone of it and a small file, and deletes the last large original.
    /// The clone's objects then survive only if the reference counts are right.
    fn change(&mut self, mount: &Mount) {
        let seed = self.0.len() as u8;
        write_synced(&mount.at(format!("large{seed}")), seed).unwrap();
        shell::script(STEP, mount.path(), &format!("cp large{seed} clone{seed}; sync clone{seed}"));
        fs::write(mount.at(format!("small{seed}")), [seed; 100]).unwrap();
        fs::File::open(mount.at(format!("small{seed}"))).unwrap().sync_all().unwrap();
        if let Some(last) = self.0.last() {
            fs::remove_file(mount.at(format!("large{last}"))).unwrap();
        }
        self.0.push(seed);
    }

    fn check(&self, mut mount: Mount) {
        for &seed in &self.0 {
            assert!(fs::read(mount.at(format!("clone{seed}"))).unwrap() == content(seed), "{seed}");
            assert_eq!(fs::read(mount.at(format!("small{seed}"))).unwrap(), [seed; 100]);
        }
        mount.unmount();
    }
}

/// A cluster under a mount of the previous release, which stays mounted throughout.
pub struct Cluster<'w> {
    w: &'w World,
    engines: Engines,
    /// The leader, then the standby.
    pub names: [Server; 2],
    pub stores: [Server; 3],
    pub mount: Mount,
    files: Files,
    /// Runs after each stage, with the leader and a mount that has an empty cache.
    check: fn(&World, &Server, &Mount),
}

fn name_server<'w>(w: &'w World, engines: &Engines, name: &str, from: &Path) -> ServerBuilder<'w> {
    let settings = w.dir().join("zookeeper");
    let builder = engines.name_server(w, name).programs(from).env(TIMERS);
    match settings.exists() {
        true => builder.env(("DFS_ZOOKEEPER_DIR", settings.to_str().unwrap())),
        false => builder,
    }
}

fn store<'w>(w: &'w World, engines: &Engines, n: usize, from: &Path) -> ServerBuilder<'w> {
    let builder = w.server_builder().data(&w.dir().join(format!("store{n}")));
    builder.arg("--role=store").arg(engines.oracle()).programs(from).env(TIMERS)
}

fn mount(w: &World, engines: &Engines, server: &Server, name: &str, from: &Path) -> Mount {
    let builder = w.mount_builder(server, name).source(format!("{}:/", engines.zookeeper.address));
    let builder = builder.option("oracle=zookeeper/dfs").programs(from);
    match is_secured(server) {
        true => builder.option(format!(
            "invite={}",
            manage(w, server, &format!("invite {name} --root --admin"))
        )),
        false => builder,
    }
    .start()
}

fn is_secured(server: &Server) -> bool {
    server.data().join("security").exists()
}

/// Runs an administrative command of the server's own release.
fn manage(w: &World, server: &Server, command: &str) -> String {
    let arguments = format!("{command} --data {}", server.data().display());
    run(w, &server.programs().join("dfs-server"), &arguments)
}

impl<'w> Cluster<'w> {
    /// Starts the previous release. `arguments` are for the server that creates the file system.
    pub fn start(w: &'w World, arguments: &[&str], check: fn(&World, &Server, &Mount)) -> Self {
        let (old, engines) = (previous_release(), Engines::start());
        let first = name_server(w, &engines, "first", &old);
        let first = arguments.iter().fold(first, |builder, argument| builder.arg(*argument));
        let names = [first.start(), name_server(w, &engines, "second", &old).start_standby()];
        let stores = [0, 1, 2].map(|n| {
            if is_secured(&names[0]) {
                let line = manage(w, &names[0], &format!("invite store{n} --store"));
                run(w, &old.join("dfs-server"), &format!("join {line} --data store{n}"));
            }
            store(w, &engines, n, &old).start()
        });
        let mount = mount(w, &engines, &names[0], "old", &old);
        Cluster { w, engines, names, stores, mount, files: Files::default(), check }
    }

    /// Follows docs/admin/upgrade.md, with a failover at every stage.
    pub fn upgrade(&mut self) {
        self.verify("previous release");
        for n in 0..self.stores.len() {
            self.stores[n].stop();
            let upgraded = store(self.w, &self.engines, n, &current_release());
            self.stores[n] = upgraded.at(self.stores[n].address()).start();
            self.verify("a store is upgraded");
            if n == 0 {
                self.fail_over("failover with old and new stores");
            }
        }
        self.fail_over("failover with new stores");
        self.upgrade_standby();
        // With authentication, a leader of this release closes the ZooKeeper path to earlier ones,
        // unless they have a password.
        if !is_secured(&self.names[0]) || self.w.dir().join("zookeeper/auth").exists() {
            self.fail_over("failover to the new release");
            self.fail_over("failover back to the previous release");
        }
        self.replace_leader(Some(&current_release()));
        self.verify("the leader is upgraded");
        self.fail_over("failover within the new release");
    }

    /// Writes through the old mount, and reads everything through a new one with an empty cache.
    fn verify(&mut self, stage: &str) {
        self.files.change(&self.mount);
        let name = format!("cold{}", self.files.0.len());
        let cold = mount(self.w, &self.engines, &self.names[0], &name, &current_release());
        (self.check)(self.w, &self.names[0], &cold);
        self.files.check(cold);
        if is_secured(&self.names[0]) {
            // All earlier ones have been revoked, by leaders of both releases.
            manage(self.w, &self.names[0], &format!("revoke {name}"));
            let members = manage(self.w, &self.names[0], "clients");
            let members = Vec::from_iter(members.lines().filter_map(|line| line.split(' ').next()));
            assert_eq!(members, ["old", "store0", "store1", "store2"], "{stage}");
            // A standby of the previous release takes over with its copy.
            let compare = "diff -r -x '*.merged*' first/security/members second/security/members";
            wait::until_true(STEP, "the standby's copy", || {
                wait::pause(Duration::from_millis(100));
                shell::try_script(STEP, self.w.dir(), compare).status.success()
            });
        }
        self.w.say(stage);
    }

    /// Kills the leader and starts it again as the standby.
    fn fail_over(&mut self, stage: &str) {
        self.replace_leader(None);
        self.verify(stage);
    }

    fn replace_leader(&mut self, release: Option<&Path>) {
        self.names[0].kill();
        self.names.swap(0, 1);
        wait::until_true(STEP, "a leader", || TcpStream::connect(self.names[0].address()).is_ok());
        self.restart_standby(release);
    }

    /// Starts the stopped standby, from another release if one is given.
    fn restart_standby(&mut self, release: Option<&Path>) {
        let old = &self.names[1];
        let name = old.data().file_name().unwrap().to_str().unwrap();
        let builder = name_server(self.w, &self.engines, name, release.unwrap_or(old.programs()));
        self.names[1] = builder.at(old.address()).start_standby();
    }

    fn upgrade_standby(&mut self) {
        self.names[1].stop();
        self.restart_standby(Some(&current_release()));
    }
}

#[test]
#[ignore = "long: run by `scripts/test upgrade`"]
fn upgrade_of_a_cluster_one_process_at_a_time_loses_nothing() {
    world::run(LIMIT, |w| {
        let (old, new) = (previous_release(), current_release());
        // The trash would retain the removed files, and hide wrong reference counts.
        let mut cluster = Cluster::start(w, without_history(), |_, _, _| {});
        cluster.upgrade();

        write_synced(&cluster.mount.at("garbage"), 0).unwrap();
        let inode =
            std::os::unix::fs::MetadataExt::ino(&cluster.mount.at("garbage").metadata().unwrap());
        fs::remove_file(cluster.mount.at("garbage")).unwrap();
        let find = format!("find store*/objects -name '{inode}.*'");
        wait::until_true(STEP * 3, "garbage collection", || {
            shell::try_script(STEP, w.dir(), &find).stdout.is_empty()
        });
        assert!(cluster.stores.iter().all(|store| objects(store) > 0));
        cluster.verify("garbage was collected");
        cluster.files.check(mount(w, &cluster.engines, &cluster.names[0], "cold-old", &old));
        for command in ["fsck", "health"] {
            run(w, &new.join("dfs"), &format!("--server {} {command}", cluster.names[0].source()));
        }
    });
}

#[test]
#[ignore = "long: run by `scripts/test upgrade`"]
fn upgrade_of_an_authenticated_cluster_keeps_its_members_and_revocations() {
    upgrade_with_authentication("");
}

#[test]
#[ignore = "long: run by `scripts/test upgrade`"]
fn upgrade_of_an_authenticated_cluster_with_a_zookeeper_password_can_fail_back() {
    upgrade_with_authentication("mkdir zookeeper; echo dfs:sesame >zookeeper/auth");
}

fn upgrade_with_authentication(setup: &'static str) {
    world::run(LIMIT, move |w| {
        run(w, &previous_release().join("dfs-server"), "secure --data first");
        shell::script(
            STEP,
            w.dir(),
            &format!("mkdir second; cp -a first/security second/; {setup}"),
        );
        Cluster::start(w, &[], |_, _, _| {}).upgrade();
    });
}

#[test]
#[ignore = "long: run by `scripts/test upgrade`"]
fn upgrade_keeps_a_secured_directory_closed_and_its_backup_usable() {
    world::run(LIMIT, |w| {
        let (old, new, mut files) = (previous_release(), current_release(), Files::default());
        run(w, &old.join("dfs-server"), "secure --data data");
        let server = w.server_builder().programs(&old).start();
        let line = run(w, &old.join("dfs-server"), "invite old --root --admin --data data");
        let builder = w.mount_builder(&server, "old").programs(&old);
        let mounted = builder.option(format!("invite={line}")).start();
        files.change(&mounted);
        let backup = format!("--server {} backup backup", server.source());
        run(w, &old.join("dfs"), &backup);
        // No backup holds the keys, so the restored server gets a new CA.
        let restore = |files: &Files, name: &str| {
            run(w, &new.join("dfs-server"), &format!("--restore backup --data {name}"));
            let data = w.dir().join(name);
            administer(&data, "secure");
            let restored = w.server_builder().data(&data).start();
            let line = administer(&data, &format!("invite {name} --root"));
            files.check(w.mount_builder(&restored, name).option(format!("invite={line}")).start());
        };
        restore(&files, "from-old-backup");

        server.kill();
        let server = w.server_builder().at(server.address()).start();
        assert!(!w.mount_builder(&server, "uninvited").attempt().1.status.success());
        files.change(&mounted);
        let line = administer(server.data(), "invite new --root");
        files.check(w.mount_builder(&server, "new").option(format!("invite={line}")).start());
        run(w, &new.join("dfs"), &backup);
        restore(&files, "from-updated-backup");
    });
}
