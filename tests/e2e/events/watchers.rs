//! What the usual watchers print for the changes of another mount.

use super::{LIMIT, STEP, watcher};
use dfs_tests::shell::{self, Running};
use dfs_tests::{wait, world};
use std::fs::{self, File};
use std::process::Command;

/// Each script ends before the next one starts.
const CHANGES: [&str; 7] = [
    "echo 1 >f; sync f",
    "chmod 600 f; sync f",
    "echo 2 >new; sync new; mv new f",
    "mv d e",
    "echo 3 >e/in; sync e/in",
    "mv f e",
    "rm e/f",
];

/// Runs a watcher, which must print the given lines for each of [`CHANGES`].
fn prints(program: &'static str, args: &'static [&str], lines: [&'static [&str]; CHANGES.len()]) {
    world::run(LIMIT, move |w| {
        let mut command = Command::new(dfs_fixtures::require_program(program));
        let (server, log) = (w.server(), w.dir().join("printed"));
        let b = w.mount(&server, "b");
        shell::script(STEP, b.path(), "mkdir d; sync .");
        let a = watcher(w, &server);
        command.args(args).current_dir(a.path()).env("PYTHONUNBUFFERED", "1");
        command.stdout(File::create(&log).unwrap());
        let (_running, printed) = (Running::start(command), || fs::read_to_string(&log).unwrap());
        wait::until_true(STEP, "the watcher starts", || {
            fs::write(a.at("probe"), "").unwrap();
            printed().contains("probe")
        });
        for (script, lines) in CHANGES.into_iter().zip(lines) {
            let before = printed().len();
            shell::script(STEP, b.path(), script);
            for line in lines {
                wait::until_true(STEP, line, || printed()[before..].lines().any(|it| it == *line));
            }
        }
    });
}

#[test]
fn inotifywait_follows_a_tree() {
    let lines: [&[&str]; _] = [
        &["CREATE ./f", "MODIFY ./f", "CLOSE_WRITE,CLOSE ./f"],
        &["ATTRIB ./f"],
        &["MOVED_FROM ./new", "MOVED_TO ./f"],
        &["MOVED_FROM,ISDIR ./d", "MOVED_TO,ISDIR ./e"],
        &["CLOSE_WRITE,CLOSE ./e/in"],
        &["MOVED_FROM ./f", "MOVED_TO ./e/f"],
        &["DELETE ./e/f"],
    ];
    prints("inotifywait", &["-qmr", "--format", "%e %w%f", "."], lines);
}

#[test]
fn node_watches_a_directory() {
    const SCRIPT: &str = "require('fs').watch('.', (kind, name) => console.log(kind, name))";
    let lines: [&[&str]; _] = [
        &["rename f", "change f"],
        &["change f"],
        &["rename new", "rename f"],
        &["rename d", "rename e"],
        &[],
        &["rename f"],
        &[],
    ];
    prints("node", &["-e", SCRIPT], lines);
}

#[test]
fn watchdog_follows_a_tree() {
    const REPORT: &str = "--command=echo $watch_event_type $watch_src_path $watch_dest_path";
    let lines: [&[&str]; _] = [
        &["created ./f", "modified ./f", "closed ./f"],
        &["modified ./f"],
        &["moved ./new ./f"],
        &["moved ./d ./e"],
        &["closed ./e/in"],
        &["moved ./f ./e/f"],
        &["deleted ./e/f"],
    ];
    prints("watchmedo", &["shell-command", "--recursive", "--wait", REPORT, "."], lines);
}
