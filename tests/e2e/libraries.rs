//! Programs that use the client libraries alongside a mount.

use crate::cluster::store;
use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::world::World;
use dfs_tests::{programs, shell, wait, world};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
const STEP: Duration = Duration::from_secs(60);

/// Compiles a C program with `libdfs_pfs`.
pub fn compile(w: &World, source: &Path) -> PathBuf {
    dfs_fixtures::require_program("cc");
    let (library, program) = (programs::ours("libdfs_pfs.so"), w.dir().join("program"));
    let directory = library.parent().expect("a library has a parent directory").display();
    let line = format!(
        "cc -Wall -Wextra -Werror -I '{}' -o '{}' '{}' -L '{directory}' -ldfs_pfs -Wl,-rpath,'{directory}'",
        programs::workspace().join("dfs-pfs/include").display(),
        program.display(),
        source.display(),
    );
    shell::script(STEP, w.dir(), &line);
    program
}

/// Returns a command that connects to `server` and keeps its caches in the test's directory.
pub fn command(w: &World, program: &Path, server: &Server) -> Command {
    let mut command = Command::new(program);
    command.env("DFS_SERVER", server.source()).env("DFS_CACHE", w.dir().join("caches"));
    command
}

pub fn run(mut command: Command, arguments: &[&str]) -> String {
    command.args(arguments);
    let output = shell::output_within(STEP, command);
    let good = output.status.success() && output.stderr.is_empty();
    assert!(good, "{arguments:?}: {}", shell::describe(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn with_mount(w: &World) -> (Server, Mount) {
    let server = w.server();
    let mount = w.mount(&server, "a");
    (server, mount)
}

#[test]
fn c_program_behaves_as_the_header_documents() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().long_session().start();
        let mount = w.mount(&server, "a");
        let program = compile(w, &programs::workspace().join("tests/e2e/libraries/pfs.c"));
        let directory = mount.path().to_str().expect("a plain path");
        run(command(w, &program, &server), &["all", directory]);
        // The program closed its session, so it left no lease that a reader would have to wait for.
        let metrics = server.metrics();
        assert!(metrics.lines().any(|line| line == "dfs_sessions 1"), "{metrics}");
        assert_eq!(fs::read(mount.at("left")).unwrap(), b"by C");
    });
}

#[test]
fn c_program_gets_an_error_when_the_server_is_down() {
    world::run(LIMIT, |w| {
        let (server, _mount) = with_mount(w);
        let program = compile(w, &programs::workspace().join("tests/e2e/libraries/pfs.c"));
        let ready = w.dir().join("ready");
        let mut command = command(w, &program, &server);
        command.args(["gone", ready.to_str().expect("a plain path")]);
        let running = std::thread::spawn(move || shell::output_within(STEP * 2, command));
        wait::until_true(STEP, "the program has a file open", || ready.exists());
        server.kill();
        fs::remove_file(&ready).unwrap();
        let output = running.join().unwrap();
        assert!(output.status.success(), "{}", shell::describe(&output));
    });
}

#[test]
fn c_program_initializes_only_when_all_file_stores_are_up() {
    world::run(LIMIT, |w| {
        let names = w.server_builder().arg("--role=name").arg("--num-file-servers=3").start();
        let program = compile(w, &programs::workspace().join("tests/e2e/libraries/pfs.c"));
        let mut stores: Vec<_> = (0..2).map(|i| store(w, &names, &format!("store{i}"))).collect();
        run(command(w, &program, &names), &["stores", "0"]);
        stores.push(store(w, &names, "store2"));
        run(command(w, &program, &names), &["stores", "3"]);
        stores[1].kill();
        run(command(w, &program, &names), &["stores", "0"]);
    });
}

#[test]
fn example_in_c_adds_a_line_to_what_a_mount_wrote() {
    world::run(LIMIT, |w| {
        let (server, mount) = with_mount(w);
        fs::write(mount.at("notes"), "by hand\n").unwrap();
        let program = compile(w, &programs::workspace().join("examples/notes.c"));
        let both = "by hand\nby a program\n";
        assert_eq!(run(command(w, &program, &server), &["notes", "by a program"]), both);
        assert_eq!(fs::read(mount.at("notes")).unwrap(), both.as_bytes());
    });
}

#[test]
fn rust_program_is_notified_of_changes_by_a_mount() {
    world::run(LIMIT, |w| {
        let (server, mount) = with_mount(w);
        fs::write(mount.at("notes"), "by hand\n").unwrap();
        let command = command(w, &programs::ours("examples/notes"), &server);
        let source = server.source();
        let running =
            std::thread::spawn(move || run(command, &[source.as_str(), "notes", "by a program"]));
        let both = "by hand\nby a program\n";
        wait::until_true(STEP, "the line is there", || {
            fs::read(mount.at("notes")).is_ok_and(|now| now == both.as_bytes())
        });
        // The program starts watching slightly later, so keep appending until it notices.
        wait::until_true(STEP, "the program has ended", || {
            let mut notes = fs::OpenOptions::new().append(true).open(mount.at("notes")).unwrap();
            std::io::Write::write_all(&mut notes, b"+").unwrap();
            running.is_finished()
        });
        let printed = running.join().unwrap();
        assert!(printed.contains(both), "{printed}");
    });
}

#[test]
fn c_program_reads_a_snapshot_but_cannot_write_it() {
    const SOURCE: &str = r#"
        #include <errno.h>
        #include <pfs.h>
        #include <stdio.h>
        int main(void) {
            char data[8] = "";
            if (pfs_initialize() == -1) return 1;
            int fd = pfs_open(".snapshots/s/f", PFS_READ_WRITE);
            if (pfs_write(fd, "x", 1, 0) != -1 || errno != EROFS) return 2;
            if (pfs_read(fd, data, 7, 0) == -1) return 3;
            return fputs(data, stdout) == EOF;
        }"#;
    world::run(LIMIT, |w| {
        let (server, _mount) = with_mount(w);
        crate::history::sh(w, &server, "echo old > a/f; dfs snapshot create / s; echo new > a/f");
        fs::write(w.dir().join("read.c"), SOURCE).unwrap();
        let program = compile(w, &w.dir().join("read.c"));
        assert_eq!(run(command(w, &program, &server), &[]), "old\n");
    });
}
