//! A process's writes are visible to all clients once it has exited, however it exited.

use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::{shell, world};
use nix::sys::signal::Signal;
use std::fs::File;
use std::process::{Command, Stdio};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);

/// Linkers write their output this way.
#[test]
fn regression_stores_after_close_are_visible_after_munmap() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        for length in [5_000, 300_000, 3_000_000] {
            for name in ["renamed", "in place"] {
                let path = a.at(if name == "renamed" { "temporary" } else { name });
                let file = File::options().read(true).write(true).create_new(true).open(&path);
                let file = file.unwrap();
                file.set_len(length as u64).unwrap();
                let mut mapping = Mapping::new(&file, length, Sharing::Shared, false).unwrap();
                drop(file);
                mapping.put(0, &vec![b'x'; length]);
                drop(mapping);
                if name == "renamed" {
                    std::fs::rename(&path, a.at(name)).unwrap();
                }
                let found = std::fs::read(b.at(name)).unwrap();
                let stored = found.iter().filter(|byte| **byte == b'x').count();
                assert_eq!((found.len(), stored), (length, length), "{name}");
                std::fs::remove_file(a.at(name)).unwrap();
            }
        }
    });
}

#[test]
fn regression_writes_of_a_killed_process_are_visible_after_its_exit() {
    const MIB: u64 = 40;
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("python3");
        let (_server, a, b) = w.two_mounts();
        let script = "import sys, time\n\
            file = open(sys.argv[1], 'wb', buffering=0)\n\
            for _ in range(int(sys.argv[2])): file.write(b'x' * (1 << 20))\n\
            open(sys.argv[3], 'w').close()\n\
            time.sleep(1000)";
        for round in 0..5 {
            let (name, written) = (format!("f{round}"), w.dir().join(format!("written{round}")));
            let mut command = Command::new("python3");
            command.args(["-c", script]).arg(a.at(&name)).arg(MIB.to_string()).arg(&written);
            let mut program = shell::Running::start(command);
            dfs_tests::wait::until_true(LIMIT, "the program to write", || written.exists());
            program.signal(Signal::SIGKILL);
            program.end_within(Duration::from_secs(60));
            assert_eq!(std::fs::metadata(b.at(&name)).unwrap().len(), MIB << 20);
        }
    });
}

#[test]
fn regression_fallocate_beyond_free_space_fails() {
    world::run(LIMIT, |w| {
        let (_server, a, _b) = w.two_mounts();
        let mut command = Command::new("fallocate");
        command.args(["-l", "1P"]).arg(a.at("f")).stdout(Stdio::null());
        let output = shell::output_within(Duration::from_secs(20), command);
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && error.contains("No space left"), "{error}");
        assert_eq!(std::fs::metadata(a.at("f")).unwrap().len(), 0);
    });
}
