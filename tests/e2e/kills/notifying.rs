//! A daemon that is killed while its notifier waits for its own mount.

use dfs_tests::{wait, world};
use nix::sys::signal::Signal;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(30);

/// Whether a thread of the daemon is looking up a moved directory.
fn is_looking_up(pid: i32) -> bool {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let read = |task: &fs::DirEntry, file| fs::read_to_string(task.path().join(file));
    tasks.into_iter().any(|task| {
        let statx = format!("{} ", nix::libc::SYS_statx);
        read(&task, "comm").is_ok_and(|name| name.starts_with("dfs-look-up"))
            && read(&task, "syscall").is_ok_and(|call| call.starts_with(&statx))
    })
}

#[test]
fn regression_daemon_killed_while_it_follows_a_move_exits() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        let (daemon, done) = (a.daemon(), AtomicBool::new(false));
        fs::create_dir(b.at("0")).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for n in (0..).take_while(|_| !done.load(Ordering::Relaxed)) {
                    // It fails once the daemon is gone.
                    let _ = a.at(n.to_string()).metadata();
                    fs::rename(b.at(n.to_string()), b.at((n + 1).to_string())).unwrap();
                }
            });
            wait::until_true(LIMIT / 2, "a lookup that waits for the server", || {
                server.process().stop();
                let waits = (0..20).all(|_| is_looking_up(daemon.pid()));
                (!waits).then(|| server.process().resume());
                waits
            });
            done.store(true, Ordering::Relaxed);
            daemon.signal(Signal::SIGKILL);
            server.process().resume();
            wait::until_true(SOON, "the exit of all threads", || {
                let tasks = fs::read_dir(format!("/proc/{}/task", daemon.pid()));
                tasks.map_or(0, Iterator::count) <= 1
            });
        });
        assert!(fs::read_dir(a.path()).is_err());
    });
}
