//! Programs that lock one file and write others in its directory.

use super::LIMIT;
use crate::history::sh;
use dfs_client::recovered::RecoveryArea;
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::process::Process;
use dfs_tests::relay::Relay;
use dfs_tests::restarts::Keeper;
use dfs_tests::world::World;
use dfs_tests::{sys, wait, world};
use nix::libc::{EIO, O_RDWR};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;

/// A program that answers each line of its input with one line.
pub(crate) struct Program(Child, BufReader<ChildStdout>);

impl Program {
    pub(crate) fn start(w: &World, command: &mut Command) -> Program {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Process::running(child.id() as i32).into_iter().for_each(|it| w.left().process(it));
        let output = BufReader::new(child.stdout.take().unwrap());
        Program(child, output)
    }

    /// Writes `new` to a file, and saves that at the next line of its input.
    pub(crate) fn editor(w: &World, path: &Path) -> Program {
        let script = "import os, sys; file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)\n\
            os.fsync(file); os.write(file, b'new'); input('written\\n')\n\
            os.fsync(file); print('saved')";
        // Not as a descendant, because the test may hold the lock.
        let command = ["--fork", "python3", "-c", script];
        let mut editor = Program::start(w, Command::new("setsid").args(command).arg(path));
        assert_eq!(editor.answer(), "written");
        editor
    }

    /// The answer of a program that has ended is empty.
    pub(crate) fn send(&mut self, line: &str) {
        let _ = writeln!(self.0.stdin.as_ref().unwrap(), "{line}");
    }

    pub(crate) fn answer(&mut self) -> String {
        let mut line = String::new();
        self.1.read_line(&mut line).unwrap();
        line.trim().to_owned()
    }

    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.answer()
    }

    /// Closes its input, and waits until it has exited and its output has ended.
    pub(crate) fn end(mut self) {
        self.0.wait().unwrap();
        std::io::copy(&mut self.1, &mut std::io::sink()).unwrap();
    }

    /// Whether a command of this shell succeeds.
    pub(crate) fn succeeds(&mut self, command: &str) -> bool {
        self.ask(&format!("{{ {command}; }} 2>/dev/null; echo $?")) == "0"
    }
}

const CHANGES: [&str; 13] = [
    "echo x > new",
    "echo x > state",
    "echo x >> sub/log",
    "echo x >&7",
    "sh -c 'exec 3>&- 9>&-; echo x >> state'",
    "mv other state",
    "rm state",
    "ln state link",
    "ln -s state symlink",
    "mkdir sub/dir",
    "rmdir empty",
    "chmod 600 state",
    "sync state",
];

/// Shells under flock(1), each in a directory of its own.
const HOLDERS: [(&str, &str); 3] = [
    ("child", "exec flock LOCK sh"),
    ("closed", "exec flock --close LOCK sh"),
    ("descriptor", "exec 9<LOCK; flock 9; exec sh"),
];

#[test]
fn regression_lost_flock_stops_its_script_and_no_other_program() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let a = w.mount_builder(&server, "a").option("restart").start();
        let b = w.mount(&server, "b");
        let holders = HOLDERS.map(|(dir, start)| {
            let files = "touch LOCK other state sub/log";
            sh(w, &server, &format!("mkdir -p a/{dir}/sub a/{dir}/empty; cd a/{dir}; {files}"));
            let script = format!("cd {:?}; {start}", a.at(dir));
            let mut shell = Program::start(w, Command::new("sh").args(["-c", &script]));
            assert!(shell.succeeds("exec 7>>sub/log; echo first > state"));
            (dir, shell)
        });
        let daemon = Keeper::of(&a).daemon();
        daemon.stop();
        for (dir, _) in HOLDERS {
            sh(w, &server, &format!("flock b/{dir}/LOCK sh -c 'echo next > b/{dir}/state'"));
        }
        daemon.resume();
        for (dir, mut shell) in holders {
            let before = sh(w, &server, &format!("describe b/{dir}"));
            for change in CHANGES {
                assert!(!shell.succeeds(change), "{dir}: {change}");
            }
            assert_eq!(sh(w, &server, &format!("describe b/{dir}")), before);
            assert!(shell.succeeds(&format!("grep -q next state && echo x > ../{dir}.log")));
            // An editor, and the next holder on the same mount.
            fs::write(a.at(dir).join("notes.new"), "notes").unwrap();
            fs::rename(a.at(dir).join("notes.new"), a.at(dir).join("notes")).unwrap();
            sh(w, &server, &format!("cd a/{dir}; flock LOCK sh -c 'echo third | tee -a state'"));
            assert!(!shell.succeeds("rm state"), "{dir}");
            if dir == "descriptor" {
                assert!(shell.succeeds("exec 9<&-; rm other"), "after the release");
            }
            shell.end();
            assert_eq!(fs::read_to_string(b.at(dir).join("state")).unwrap(), "next\nthird\n");
            // The remaining holders meet a successor.
            Keeper::of(&a).kill();
        }
    });
}

#[test]
fn regression_lost_lock_stops_children_that_lack_its_descriptor() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts_with_short_sessions();
        let holders = ["flock", "lockf"].map(|call| {
            fs::create_dir(a.at(call)).unwrap();
            let script = format!(
                "import fcntl, os, subprocess, sys; os.chdir(sys.argv[1]); file = open('LOCK', 'w')\n\
                 fcntl.{call}(file, fcntl.LOCK_EX); subprocess.run('sh', start_new_session=True)"
            );
            let mut python = Command::new("python3");
            let mut shell = Program::start(w, python.args(["-c", &script]).arg(a.at(call)));
            assert!(shell.succeeds("echo first > state"));
            (call, shell)
        });
        a.daemon().stop();
        let files = ["flock", "lockf"].map(|dir| File::create(b.at(dir).join("LOCK")).unwrap());
        files[0].lock().unwrap();
        sys::wait_record_lock(&files[1]).unwrap();
        sh(w, &server, "echo next | tee b/flock/state b/lockf/state");
        drop(files);
        a.daemon().resume();
        for (dir, mut shell) in holders {
            assert!(!shell.succeeds("echo stale | tee state >&2"), "{dir}");
            assert_eq!(fs::read_to_string(b.at(dir).join("state")).unwrap(), "next\n");
            let in_terminal = "import pty; pty.spawn(['sh', '-c', 'echo x > notes'])";
            assert!(shell.succeeds(&format!("python3 -c \"{in_terminal}\" </dev/null >&2")));
            assert_eq!(fs::read_to_string(a.at(dir).join("notes")).unwrap(), "x\n");
            shell.end();
        }
    });
}

fn recovered(mount: &Mount) -> Vec<String> {
    let entries = RecoveryArea::of(&mount.cache().join("recovered")).list().unwrap();
    let mut paths =
        Vec::from_iter(entries.iter().map(|it| it.meta.path.escape_ascii().to_string()));
    paths.sort();
    paths.dedup();
    paths
}

#[test]
fn regression_unsaved_data_of_a_former_holder_moves_to_the_recovery_area() {
    for option in ["hard", "restart", "mode=strict,write_back=on"] {
        world::run(LIMIT, move |w| {
            let server = w.server_builder().short_session().start();
            let relay = Relay::to(server.address());
            let builder = w.mount_builder(&server, "a").source(relay.address().to_string());
            let (a, b) = (builder.option(option).start(), w.mount(&server, "b"));
            sh(w, &server, "mkdir b/db; printf old | tee b/db/LOCK b/db/log b/db/map b/db/notes");
            let [lock, log, map] =
                ["db/LOCK", "db/log", "db/map"].map(|it| sys::open(&a.at(it), O_RDWR).unwrap());
            sys::wait_record_lock(&lock).unwrap();
            let mut mapping = Mapping::new(&map, 3, Sharing::Shared, false).unwrap();
            let mut editor = Program::editor(w, &a.at("db/notes"));
            mapping.put(0, b"new");
            log.write_all_at(b"new", 0).unwrap();
            relay.cut();
            let next = sys::open(&b.at("db/LOCK"), O_RDWR).unwrap();
            sys::wait_record_lock(&next).unwrap();
            if option == "restart" {
                Keeper::of(&a).kill();
            }
            relay.silence();
            wait::until_true(LIMIT, "the loss is reported", || lock.sync_all().is_err());
            let in_thread = thread::scope(|it| it.spawn(|| fs::create_dir(a.at("db/x"))).join());
            assert_eq!(in_thread.unwrap().unwrap_err().raw_os_error(), Some(EIO));
            assert_eq!(editor.ask("save"), "saved");
            drop(lock);
            assert_eq!(mapping.sync().unwrap_err().raw_os_error(), Some(EIO));
            // A periodic commit may have saved the write before the outage.
            let (saved, on_server) = (log.sync_all(), fs::read(b.at("db/log")).unwrap());
            assert_eq!(on_server, if saved.is_ok() { b"new" } else { b"old" });
            let expected = &["/db/log", "/db/map"][usize::from(saved.is_ok())..];
            wait::until_true(LIMIT, "the data is recovered", || recovered(&a) == expected);
            w.say(format!("{option}: recovered {expected:?}"));
            drop((mapping, map, log));
            editor.end();
            sh(w, &server, "test $(cat b/db/map b/db/notes) = oldnew");
            fs::write(a.at("db/map"), "later").unwrap();
        });
    }
}

#[test]
fn regression_data_of_a_former_holder_is_saved_unless_that_can_harm_the_next() {
    type Work = fn(&Path) -> std::io::Result<()>;
    // What the next holder does in each directory. It keeps the lock of `held`.
    const NEXT: [(&str, Work); 5] = [
        ("idle", |dir| fs::copy(dir.join("sub/state"), dir.with_file_name("outside")).map(drop)),
        ("held", |_| Ok(())),
        ("written", |dir| fs::write(dir.join("sub/state"), "next")),
        ("created", |dir| fs::create_dir(dir.join("sub/new"))),
        ("removed", |dir| fs::remove_file(dir.join("sub/state"))),
    ];
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts_with_short_sessions();
        let lock = |mount: &Mount, dir: &str| {
            let file = sys::open(&mount.at(dir).join("LOCK"), O_RDWR).unwrap();
            sys::wait_record_lock(&file).map(|()| file).unwrap()
        };
        let former = NEXT.map(|(dir, _)| {
            let files = "printf old | tee LOCK log sub/state";
            sh(w, &server, &format!("mkdir -p b/{dir}/sub; cd b/{dir}; {files}"));
            (lock(&a, dir), sys::open(&a.at(dir).join("log"), O_RDWR).unwrap())
        });
        former.iter().for_each(|(_, log)| log.write_all_at(b"new", 0).unwrap());
        a.daemon().stop();
        let mut next = Vec::new();
        for (dir, work) in NEXT {
            let file = lock(&b, dir);
            work(&b.at(dir)).unwrap();
            next.extend((dir == "held").then_some(file));
        }
        // A periodic commit may have saved a write before the outage.
        let is_saved = |dir: &&str| fs::read(b.at(dir).join("log")).unwrap() == b"new";
        let unsaved =
            ["created", "held", "removed", "written"].into_iter().filter(|it| !is_saved(it));
        let unsaved = Vec::from_iter(unsaved);
        a.daemon().resume();
        let expected = Vec::from_iter(unsaved.iter().map(|dir| format!("/{dir}/log")));
        wait::until_true(LIMIT, "the data is recovered", || recovered(&a) == expected);
        wait::until_true(LIMIT, "the harmless data is saved", || is_saved(&"idle"));
        assert!(!unsaved.iter().any(is_saved));
        assert_eq!(fs::create_dir(a.at("idle/x")).unwrap_err().raw_os_error(), Some(EIO));
        w.say(format!("recovered {expected:?}"));
    });
}

#[test]
fn regression_next_mount_saves_the_data_of_a_holder_only_if_nobody_has_taken_its_lock() {
    world::run(LIMIT, |w| {
        let (server, mut a, b) = w.two_mounts_with_short_sessions();
        sh(w, &server, "mkdir b/kept b/lost; printf old | tee b/kept/log b/lost/log b/notes");
        let _files = ["kept", "lost"].map(|dir| {
            let lock = File::create(a.at(dir).join("LOCK")).unwrap();
            sys::wait_record_lock(&lock).unwrap();
            lock
        });
        let _written = ["kept/log", "lost/log", "notes"].map(|name| {
            let file = sys::open(&a.at(name), O_RDWR).unwrap();
            file.write_all_at(b"new", 0).map(|()| file).unwrap()
        });
        a.kill_and_detach();
        sys::wait_record_lock(&sys::open(&b.at("lost/LOCK"), O_RDWR).unwrap()).unwrap();
        // A periodic commit may have saved the write before the kill.
        let before = fs::read(b.at("lost/log")).unwrap();
        let expected = &["/lost/log"][usize::from(before == b"new")..];
        a.again();
        wait::until_true(LIMIT, "the data is recovered", || recovered(&a) == expected);
        sh(w, &server, "eventually grep new b/kept/log; eventually grep new b/notes");
        assert_eq!(fs::read(b.at("lost/log")).unwrap(), before);
        // The holder has outlived its mount.
        assert_eq!(fs::write(a.at("lost/log"), "x").unwrap_err().raw_os_error(), Some(EIO));
        let mut editor = Program::editor(w, &a.at("lost/notes"));
        assert_eq!(editor.ask("save"), "saved");
        editor.end();
    });
}
