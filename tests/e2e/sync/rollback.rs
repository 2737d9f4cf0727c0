//! The server or the synced directory is rolled back or replaced.

use super::machine::{LIMIT, Machine};
use dfs_tests::server::Server;
use dfs_tests::shell;
use dfs_tests::world::{self, World};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TEST_LIMIT: Duration = Duration::from_secs(400);

/// Successive servers of one release at the same address.
pub struct Servers<'w> {
    w: &'w World,
    programs: PathBuf,
    pub address: SocketAddr,
    current: Server,
}

impl<'w> Servers<'w> {
    pub fn new(w: &'w World) -> Servers<'w> {
        Servers::of_release(w, dfs_tests::programs::ours("dfs").parent().unwrap())
    }

    fn of_release(w: &'w World, programs: &Path) -> Servers<'w> {
        w.disable_authentication();
        let current = w.server_builder().programs(programs).args(["--root-mode", "777"]).start();
        Servers { w, programs: programs.to_owned(), address: current.address(), current }
    }

    fn dfs(&self, line: &str) {
        let (dfs, address) = (self.programs.join("dfs"), self.address);
        shell::script(LIMIT, self.w.dir(), &format!("{} --server {address} {line}", dfs.display()));
    }

    pub fn backup(&self, name: &str) {
        self.dfs(&format!("backup {name}"));
    }

    /// Replaces the server by one with the data directory `data`.
    fn switch_to(&mut self, data: &str) {
        self.current.kill();
        let builder = self.w.server_builder().programs(&self.programs).at(self.address);
        self.current = builder.data(&self.w.dir().join(data)).args(["--root-mode", "777"]).start();
    }

    pub fn restore(&mut self, name: &str) {
        self.dfs(&format!("restore {name} {name}-restored"));
        self.switch_to(&format!("{name}-restored"));
    }

    fn machine(&self, name: &str) -> Machine<'w> {
        Machine::new(self.w, name, &self.address.to_string())
    }
}

const FIRST_DAY: &str = "cd dir; echo old >edited; echo same >stays; echo same >gone";
const SECOND_DAY: &str = "cd dir; echo new >edited; mkdir d; echo new >d/added";

fn assert_has_second_day(machine: &Machine<'_>) {
    assert_eq!(machine.sh("cat dir/edited* | sort; cat dir/d/added"), "new\nold\nnew\n");
}

fn restored_server(mut servers: Servers<'_>) {
    let (a, mut b) = (servers.machine("a"), servers.machine("b"));
    a.sh(FIRST_DAY);
    a.once();
    servers.backup("backup");
    a.sh(SECOND_DAY);
    a.once();
    b.start("");
    b.until_status("in step");
    servers.restore("backup");
    // The running daemon alone has to save the newer files.
    a.until("$DFS cat /tree/d/added && $DFS ls /tree | grep edited.conflict-");
    b.until_status("in step");
    assert_has_second_day(&b);
    assert!(a.once_with(0).contains("paths differ"));
    assert_eq!(a.sh("cat dir/edited* | sort -u; cat dir/d/added"), "new\nold\nnew\n");
}

fn replaced_server(mut servers: Servers<'_>) {
    let a = servers.machine("a");
    a.sh(FIRST_DAY);
    a.sh("$DFS sync dir --once");
    servers.switch_to("other");
    a.sh("echo other >other; $DFS put other /other");
    let refusal = a.sh("! $DFS sync dir --once 2>&1");
    assert!(refusal.contains("not the directory that was synced"), "{refusal}");
    a.sh("$DFS sync dir --once --confirm");
    assert_eq!(a.files(), "edited gone other stays");
}

#[test]
fn regression_restored_server_deletes_and_reverts_nothing() {
    world::run(TEST_LIMIT, |w| restored_server(Servers::new(w)));
}

#[test]
fn regression_replaced_server_is_refused_until_confirmed() {
    world::run(TEST_LIMIT, |w| replaced_server(Servers::new(w)));
}

fn previous_release() -> PathBuf {
    let directory = std::env::var_os("DFS_PREVIOUS_RELEASE");
    dfs_fixtures::require(directory.is_some(), "the previous release in DFS_PREVIOUS_RELEASE");
    directory.unwrap_or_default().into()
}

#[test]
#[ignore = "needs the previous release: scripts/test upgrade"]
fn previous_release_restored_server_deletes_nothing() {
    world::run(TEST_LIMIT, |w| restored_server(Servers::of_release(w, &previous_release())));
}

#[test]
#[ignore = "needs the previous release: scripts/test upgrade"]
fn previous_release_replaced_server_is_refused() {
    world::run(TEST_LIMIT, |w| replaced_server(Servers::of_release(w, &previous_release())));
}

#[test]
#[ignore = "needs the previous release: scripts/test upgrade"]
fn previous_release_journal_is_continued() {
    world::run(TEST_LIMIT, |w| {
        let servers = Servers::of_release(w, &previous_release());
        let mut a = servers.machine("a");
        let current = std::mem::replace(&mut a.program, w.dir().join("dfs-old"));
        std::fs::copy(previous_release().join("dfs"), &a.program).unwrap();
        a.sh(FIRST_DAY);
        a.once();
        a.sh(SECOND_DAY);
        a.once();
        a.sh("$DFS rm /tree/gone; echo newest >dir/edited");
        a.program = current;
        a.once();
        assert_eq!(a.files(), "d/added edited stays");
        assert_eq!(a.sh("$DFS cat /tree/edited; $DFS rm -r /tree/d"), "newest\n");
        a.once();
        assert_eq!(a.files(), "edited stays");
    });
}

#[test]
fn restart_of_the_server_is_not_a_rollback() {
    world::run(TEST_LIMIT, |w| {
        let servers = Servers::new(w);
        let a = servers.machine("a");
        a.sh(FIRST_DAY);
        a.once();
        a.sh(SECOND_DAY);
        a.once();
        servers.current.kill_and_restart();
        a.sh("$DFS rm -r /tree/d; echo newest >newest; $DFS put newest /tree/edited");
        a.once();
        assert_eq!((a.files(), a.read("edited")), ("edited gone stays".into(), "newest\n".into()));
    });
}

#[test]
fn regression_restored_directory_deletes_and_reverts_nothing() {
    world::run(TEST_LIMIT, |w| {
        let servers = Servers::new(w);
        let restores =
            ["rm -r dir; cp -a backup dir", "find dir -mindepth 1 -delete; cp -r backup/* dir"];
        for (number, restore) in restores.into_iter().enumerate() {
            let a = servers.machine(&format!("a{number}"));
            a.sh(FIRST_DAY);
            a.once();
            a.sh("cp -a dir backup");
            a.sh(SECOND_DAY);
            a.once();
            a.sh(restore);
            assert!(a.once_with(0).contains("missing files are copied again"));
            assert_has_second_day(&a);
            assert_eq!(a.sh("$DFS cat /tree/edited /tree/d/added; $DFS rm -r /tree"), "new\nnew\n");
        }
    });
}

#[test]
fn restore_that_leaves_the_work_directory_deletes_nothing() {
    world::run(TEST_LIMIT, |w| {
        let servers = Servers::new(w);
        let restores = [
            "rm -r dir/*; cp -a backup/* dir",
            // The effect of `rsync -a --delete --exclude .dfs-sync`.
            "rm -r dir/d dir/top; cp -p backup/edited dir; touch -r backup dir",
        ];
        for (number, restore) in restores.into_iter().enumerate() {
            let a = servers.machine(&format!("a{number}"));
            a.sh(&format!("{FIRST_DAY}; touch 1 2"));
            a.once();
            a.sh("cp -a dir backup");
            a.sh(&format!("{SECOND_DAY}; echo new >top"));
            a.once();
            a.sh(restore);
            assert!(a.once_with(0).contains("restore"));
            assert_eq!(a.sh("$DFS cat /tree/top /tree/d/added"), "new\nnew\n");
            a.sh("grep -qs new dir/edited || $DFS sync dir --restore edited; grep new dir/edited*");
            a.sh("$DFS rm -r /tree");
        }
    });
}

#[test]
fn upload_of_an_older_file_keeps_the_version_of_the_server() {
    world::run(TEST_LIMIT, |w| {
        let servers = Servers::new(w);
        let a = servers.machine("a");
        a.sh("echo old >backup; touch -d 2020-01-01 backup; echo new >dir/f");
        a.once();
        a.sh("cp -p backup dir/f");
        a.once();
        assert_eq!(
            a.sh("$DFS cat /tree/f; $DFS sync dir --restore f >&2; cat dir/f.*"),
            "old\nnew\n"
        );
    });
}

#[test]
fn regression_lost_work_directory_is_created_again() {
    world::run(TEST_LIMIT, |w| {
        let servers = Servers::new(w);
        let mut a = servers.machine("a");
        a.sh(FIRST_DAY);
        a.once();
        assert_eq!(
            a.sh("cd dir; git init -q ..; git status -s -uall ."),
            "?? edited\n?? gone\n?? stays\n"
        );
        a.sh("rm -r dir/.dfs-sync; echo new >dir/edited");
        assert!(a.once_with(0).contains(".dfs-sync was lost"));
        assert_eq!(
            (a.files(), a.sh("$DFS cat /tree/edited")),
            ("edited gone stays".into(), "new\n".into())
        );
        a.start("");
        a.until_status("in step");
        a.sh("rm -r dir/.dfs-sync; echo remote >remote; $DFS put remote /tree/stays");
        a.until("grep remote dir/stays");
        a.sh("rm dir/gone");
        a.until("! $DFS stat /tree/gone");
    });
}

#[test]
fn regression_starting_daemon_does_not_show_the_status_of_the_previous_run() {
    world::run(TEST_LIMIT, |w| {
        let servers = Servers::new(w);
        let mut a = servers.machine("a");
        a.once();
        // The daemon blocks at the first file that it reads after taking its lock.
        a.sh("echo new >dir/new; cd .local/state/dfs/sync/*; rm pair; mkfifo pair");
        a.start("");
        a.until_status("");
        assert!(!a.status().contains("in step"), "{}", a.status());
        a.kill();
    });
}
