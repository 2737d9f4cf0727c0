//! The server and the mount daemon as long-running processes: log rotation, exit and idle cost.

use dfs_tests::process::Process;
use dfs_tests::{admin, fusectl, shell, wait, world};
use nix::sys::signal::Signal;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(120);
/// The limits on wake-ups per second of an idle server and mount. With TLS, renewals, pings and
/// their timers cause 2.2 and 2.8. Just after this test's queries, the server has up to 3.5.
const WAKES_MAX: [f64; 2] = [4.0, 3.5];

#[test]
fn daemons_reopen_their_logs_on_sighup() {
    world::run(LIMIT, |w| {
        let log = w.dir().join("server-log/dfs.log");
        let server = w.server_builder().arg("--log-file").arg(log.display().to_string()).start();
        let a = w.mount(&server, "a");
        let mount_log = w.dir().canonicalize().unwrap().join("fuse-a.log");
        let moved = |log: &Path, process: Process| {
            let aside = log.with_extension("1");
            std::fs::rename(log, &aside).unwrap();
            process.signal(Signal::SIGHUP);
            wait::until_true(LIMIT, "a new log", || {
                std::fs::read_to_string(log)
                    .is_ok_and(|text| text.contains("reopened the log file"))
            });
            assert!(std::fs::metadata(aside).unwrap().len() > 0);
        };
        moved(&log, server.process());
        moved(&mount_log, a.daemon());
        std::fs::write(a.at("f"), "x").unwrap();
        assert!(fusectl::mounted(a.path()).is_some() && server.stop().success());
        w.say("both logs continue in a new file");
    });
}

#[test]
fn exiting_daemon_does_not_unmount_other_mounts() {
    world::run(LIMIT, |w| {
        let (server, place) = (w.server(), w.subdirectory("mnt-a"));
        let tmpfs = |name: &str| {
            shell::script(
                LIMIT,
                w.dir(),
                &format!("mount -t tmpfs dfs-test mnt-a; touch mnt-a/{name}"),
            );
        };
        tmpfs("below");
        let mut a = w.mount(&server, "a");
        std::fs::write(a.at("f"), "x").unwrap();
        a.unmount();
        assert!(place.join("below").exists(), "the underlying mount was removed");
        a.again();
        let (held, daemon) = (File::open(a.at("f")).unwrap(), a.daemon());
        // Without `-i`, umount(8) would run the helper of an installed dfs.
        shell::script(LIMIT, w.dir(), "umount -i -l mnt-a");
        tmpfs("above");
        drop(held);
        wait::until_true(LIMIT, "the old daemon to exit", || !daemon.is_alive());
        assert!(place.join("above").exists(), "the replacement mount was removed");
        shell::script(LIMIT, w.dir(), "umount mnt-a");
        // A new mount usually reuses the device number of the previous one.
        a.again();
        let daemon = a.daemon();
        server.process().stop();
        shell::script(LIMIT, w.dir(), "umount -i mnt-a");
        tmpfs("next");
        assert!(daemon.is_alive(), "the daemon should be waiting for the hung server");
        server.process().resume();
        wait::until_true(LIMIT, "the old daemon to exit", || !daemon.is_alive());
        assert!(place.join("next").exists(), "the replacement mount was removed");
        shell::script(LIMIT, w.dir(), "umount mnt-a; umount mnt-a");
        w.say("a mount below and one above outlived it");
    });
}

#[test]
fn regression_terminated_daemon_saves_every_write_that_it_has_acknowledged() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let writers = ["rw", "restart"].map(|option| {
            let mount = w.mount_builder(&server, option).option(option).start();
            let mut file = File::create(mount.at(option)).unwrap();
            file.write_all(b"x").unwrap();
            let writer = wait::start("the writer", move || {
                let mut written = 1;
                while file.write_all(b"x").is_ok() {
                    written += 1;
                    // A pace that leaves the processors to other tests.
                    std::thread::sleep(Duration::from_micros(100));
                }
                written
            });
            mount.daemon().signal(Signal::SIGTERM);
            (option, mount, writer)
        });
        let written = writers.map(|(name, mount, writer)| {
            wait::until_true(LIMIT, "the daemon to exit", || !mount.daemon().is_alive());
            assert!(!mount.log().contains("not everything is saved"), "{}", mount.log());
            (name, writer.within(LIMIT))
        });
        let other = w.mount(&server, "other");
        for (name, written) in written {
            assert_eq!(other.at(name).metadata().unwrap().len(), written, "{name}");
        }
    });
}

#[test]
fn idle_daemons_rarely_wake_up() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        std::fs::create_dir(a.at("d")).unwrap();
        std::fs::write(a.at("d/f"), "x").unwrap();
        let both = [server.process(), a.daemon()];
        wait::until_true(LIMIT, "the release of idle leases", || !admin::has_leases(&server));
        let (since, before) = (Instant::now(), both.map(Process::sleeps));
        // The interval of the measurement.
        std::thread::sleep(Duration::from_secs(20));
        let (after, seconds) = (both.map(Process::sleeps), since.elapsed().as_secs_f64());
        let rates = [0, 1].map(|n| {
            let added = |(thread, count): (_, &u64)| count - before[n].get(thread).unwrap_or(&0);
            after[n].iter().map(added).sum::<u64>() as f64 / seconds
        });
        assert!(both.iter().all(|process| process.is_alive()));
        assert!([0, 1].into_iter().all(|n| rates[n] < WAKES_MAX[n]), "server and mount: {rates:?}");
        w.say(format!("wake-ups per second: server {:.1}, mount {:.1}", rates[0], rates[1]));
    });
}
