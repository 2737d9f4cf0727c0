//! Sync with ten times as many directories as inotify watches.

use super::run;
use dfs_tests::shell::Running;
use dfs_tests::{programs, wait, world};
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(600);
const WATCHES: usize = 10;
const DIRS: usize = 10 * WATCHES;

#[test]
#[ignore = "waits for the periodic scan: scripts/test large"]
fn changes_in_unwatched_directories_arrive_with_the_next_scan() {
    world::run(3 * LIMIT, |w| {
        let (server, home) = (w.server(), w.subdirectory("home"));
        let dfs = format!("DFS_SERVER={} HOME=$PWD {:?}", server.source(), programs::ours("dfs"));
        let write_all = |name: &str| {
            run(
                &home,
                &format!("for n in $(seq {DIRS}); do mkdir -p dir/$n; : >dir/$n/{name}; done"),
            )
        };
        let await_all = |name: &str| {
            let list = format!("{dfs} ls -R / | grep -c {name} || true");
            wait::until_true(LIMIT, name, || run(&home, &list).trim().parse() == Ok(DIRS));
        };
        write_all("first");

        // A user namespace has a limit of its own.
        let script = format!(
            "echo {WATCHES} >/proc/sys/user/max_inotify_watches
             exec env {dfs} sync dir --remote /tree >output 2>&1"
        );
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "sh", "-ec", &script]).current_dir(&home);
        let _sync = Running::start(command);
        await_all("first");
        write_all("second");
        await_all("second");
        assert!(run(&home, "cat output").contains("raise fs.inotify.max_user_watches"));
    });
}
